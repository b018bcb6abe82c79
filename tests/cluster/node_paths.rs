//! Tests the guards of the paths that a project mounts from its node.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;

use super::client::{Client, only_node, run_test};
use super::{pass, secs};

fn compose(volume: &str) -> String {
    format!("services: {{web: {{image: registry.test/web:v1, volumes: ['{volume}']}}}}")
}

#[test]
fn release_directory_may_replace_a_file_that_no_container_has_changed() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        for (project, volume, text, is_written, exit) in [
            ("config", "./app:/app.conf", "port 80", false, Exit::Ok),
            ("written", "./app:/app.json", "{}", true, Exit::Refused),
            ("database", "./app:/app.db", "SQLite\0", false, Exit::Refused),
            ("directory", ".:/data", "port 80", false, Exit::Refused),
        ] {
            for release in [1, 2] {
                root.write(&format!("{project}/{release}/compose.yaml"), &compose(volume));
                root.write(&format!("{project}/{release}/app"), text);
            }
            // The node's paused clock must be ahead of the files' real times.
            pass(secs(30)).await;
            let up = |release: u8| format!("up -p {project} -f {project}/{release}/compose.yaml");
            root.expect(&up(1), Exit::Ok).await;
            if is_written {
                let later = SystemTime::now() + Duration::from_hours(1);
                File::open(root.path(&format!("{project}/1/app"))).unwrap().set_modified(later).unwrap();
            }

            root.expect(&up(2), exit).await;
            if exit == Exit::Ok {
                root.expect(&format!("rollback {project}"), Exit::Ok).await;
                fs::remove_dir_all(root.path(&format!("{project}/2"))).unwrap();
                root.expect(&format!("rollback {project}"), Exit::Refused).await;
            }
        }
    });
}

#[test]
fn plan_names_the_reset_for_a_data_directory_that_was_moved_away() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", &compose("./data:/data"));
        root.write("data/rows", "old format");
        root.expect("up", Exit::Ok).await;
        pass(secs(10)).await;
        fs::rename(root.path("data"), root.path("data.old")).unwrap();
        assert!(root.expect("restart web", Exit::Refused).await.contains("couldn't start again"));
        root.expect("stop", Exit::Ok).await;
        fs::create_dir(root.path("data")).unwrap();

        for line in ["plan", "up --yes"] {
            let text = root.expect(line, Exit::Refused).await;
            assert!(
                text.contains("is missing") && text.contains("`mill volume reset notes/dir-data`"),
                "{text}"
            );
        }
        root.expect("volume reset notes/dir-data --yes", Exit::Ok).await;
        root.expect("up", Exit::Ok).await;
        assert_eq!(node.fakes.containers.running().len(), 1);
        assert_eq!(fs::read_to_string(root.path("data.old/rows")).unwrap(), "old format");
    });
}

#[test]
fn deleted_directory_is_refused_before_its_service_stops_and_an_emptied_one_is_a_warning() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", &compose("./dist:/site:ro"));
        root.write("dist/index.html", "hello");
        root.expect("up", Exit::Ok).await;
        let running = node.fakes.containers.running();

        fs::remove_dir_all(root.path("dist")).unwrap();
        for line in ["plan", "up --yes --force-recreate", "restart web"] {
            assert!(root.expect(line, Exit::Refused).await.contains("dist doesn't exist"));
        }
        assert_eq!(node.fakes.containers.running(), running);

        fs::create_dir(root.path("dist")).unwrap();
        File::open(root.path("dist"))
            .unwrap()
            .set_modified(SystemTime::now() + Duration::from_hours(1))
            .unwrap();
        assert!(root.expect("up", Exit::Ok).await.contains("dist is empty now"));
    });
}

#[test]
fn directory_moves_into_the_volume_that_replaces_it() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let write = |web: &str, proxy: &str| {
            let service = |volume: &str| format!("{{image: registry.test/web:v1, volumes: ['{volume}']}}");
            let services = format!("{{web: {}, proxy: {}}}", service(web), service(proxy));
            root.write("compose.yaml", &format!("services: {services}\nvolumes: {{uploads: {{}}}}"));
        };
        write("./uploads:/uploads", "./uploads:/www:ro");
        root.write("uploads/photo", "pixels");
        root.expect("up", Exit::Ok).await;

        write("uploads:/uploads", "./uploads:/www:ro");
        assert!(root.expect("up --move-data", Exit::Refused).await.contains("proxy still mounts"));
        write("uploads:/uploads", "uploads:/www:ro");
        assert!(root.expect("up", Exit::Refused).await.contains("`mill up --move-data`"));

        root.expect(&format!("volume import notes/uploads {}", root.path("uploads").display()), Exit::Ok)
            .await;
        assert!(root.expect("plan", Exit::Ok).await.contains("lacks what web has written"));
        assert!(root.expect("up --move-data", Exit::Refused).await.contains("which exists"));
        root.expect("volume delete notes/uploads --yes", Exit::Ok).await;

        root.write("uploads/later", "more pixels");
        node.fakes
            .containers
            .script("proxy", Script { ends: Some((Duration::ZERO, 1)), ..Script::default() });
        let file = fs::read_to_string(root.path("compose.yaml")).unwrap();
        root.write(
            "compose.yaml",
            &file.replace("proxy: {image: registry.test/web", "proxy: {image: registry.test/proxy"),
        );
        assert_ne!(root.run("up --move-data").await.exit, Exit::Ok);
        let deployed = node.cluster().projects.values().next().unwrap().spec();
        assert!(
            deployed.containers().all(|it| it.options.mounts.is_empty()),
            "none returns to the directory"
        );

        root.write("compose.yaml", &file);
        root.expect("up", Exit::Ok).await;
        let volume = node.fakes.volumes.directories(&"notes/uploads".parse().unwrap()).pop().unwrap();
        for directory in [volume, root.path("uploads")] {
            assert_eq!(fs::read_to_string(directory.join("later")).unwrap(), "more pixels");
        }
        assert_eq!(node.fakes.containers.running().len(), 2);
    });
}

#[test]
fn staging_may_read_but_not_write_the_path_of_production() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("live/rows", "customers");
        let deploy = |path: &str| {
            let volume = root.path(path).display().to_string();
            root.write(
                "compose.yaml",
                &format!("x-mill: {{environments: {{staging: {{}}}}}}\n{}", compose(&volume)),
            );
        };
        deploy("live:/data");
        root.expect("up", Exit::Ok).await;

        for path in ["live:/data", "live/staging:/data"] {
            deploy(path);
            for (line, exit) in [
                ("plan --env staging", Exit::Refused),
                ("up --env staging --yes", Exit::Refused),
                ("compose --env staging run -d web", Exit::Failed),
            ] {
                assert!(root.expect(line, exit).await.contains("production project notes has files"));
            }
        }
        for path in ["live:/live:ro", "other:/data"] {
            deploy(path);
            root.expect("up --env staging", Exit::Ok).await;
        }
    });
}
