//! Tests which files a container gets after real commands from a node and a laptop.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::time::SystemTime;

use mill_api::tokens::CreateToken;
use mill_cli::Exit;
use mill_drivers_runtime::containers::Launch;
use mill_model::RoleName;

use super::backups::set_store;
use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::secs;

async fn laptop(node: &TestNode) -> Client {
    Client::remote(node, &CreateToken::new(RoleName::Deployer)).await
}

fn mount(client: &Client, volumes: &str) {
    let web = format!("{{image: registry.test/web:v1, restart: always, volumes: [{volumes}]}}");
    let others = "idle: {image: registry.test/idle:v1}";
    client.write(
        "compose.yaml",
        &format!("services: {{web: {web}, {others}}}\nvolumes: {{old: {{}}, new: {{}}}}"),
    );
}

fn web(node: &TestNode) -> Launch {
    let running = node.fakes.containers.running();
    let mut started = node.fakes.containers.started().into_iter();
    started.find(|launch| running.contains(&launch.name) && launch.image.repository == "web").unwrap()
}

/// Reads a file of the web container's only mount. The name is empty for a mounted file.
fn read(node: &TestNode, name: &str) -> String {
    let Launch { options, mounts, subpaths, .. } = web(node);
    if let Some(upload) = options.files.first() {
        let entry = upload.entries.iter().find(|entry| entry.name == name).unwrap();
        return String::from_utf8(entry.content.0.to_vec()).unwrap();
    }
    let volume = mounts.iter().find(|mount| mount.path == "/x").map(|mount| mount.source.clone());
    let directory = volume.unwrap_or_else(|| PathBuf::from(&options.mounts[0].source));
    fs::read_to_string(directory.join(subpaths.get("/x").map_or(name, String::as_str))).unwrap()
}

#[test]
fn config_is_live_on_the_only_node_until_a_laptop_deploys_it() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let laptop = laptop(&node).await;
        for (client, text) in [(&root, "first"), (&laptop, "laptop")] {
            mount(client, "./conf:/x:ro");
            client.write("conf/site", text);
        }
        root.expect("up", Exit::Ok).await;
        root.write("conf/site", "edited");
        assert_eq!(read(&node, "site"), "edited");

        laptop.expect("up", Exit::Ok).await;
        assert_eq!(read(&node, "site"), "laptop");
        let plan = root.expect("plan", Exit::Ok).await;
        assert!(
            plan.contains("./conf  content  uploaded with each deploy, because it was deployed"),
            "{plan}"
        );
    });
}

#[test]
fn edit_of_a_file_that_was_empty_is_refused_and_arrives_with_ro() {
    run_test(async || {
        let node = only_node().await;
        let laptop = laptop(&node).await;
        mount(&laptop, "./b.conf:/x");
        laptop.write("b.conf", "");
        laptop.expect("up", Exit::Ok).await;

        laptop.write("b.conf", "edited");
        laptop.expect("up --yes", Exit::Usage).await;
        mount(&laptop, "./b.conf:/x:ro");
        laptop.expect("up --yes", Exit::Ok).await;
        assert_eq!(read(&node, ""), "edited");
    });
}

#[test]
fn each_deploy_names_an_edit_that_its_volume_lacks() {
    run_test(async || {
        let node = only_node().await;
        let laptop = laptop(&node).await;
        // Paused time runs ahead of the disk's clock.
        let write = |text, time| {
            laptop.write("data/rows", text);
            File::open(laptop.path("data/rows")).unwrap().set_modified(time).unwrap();
        };
        let warns =
            async || laptop.expect("up", Exit::Ok).await.contains("./data/rows is newer than its volume");
        mount(&laptop, "./data:/x");
        write("first", SystemTime::now() - secs(3600));
        assert_eq!([warns().await, warns().await], [false; 2]);

        write("edited", SystemTime::now() + secs(3600));
        assert_eq!([warns().await, warns().await], [true; 2]);
        assert_eq!(read(&node, "rows"), "first");
    });
}

#[test]
fn private_file_behind_a_link_is_delivered_only_with_consent() {
    run_test(async || {
        let node = only_node().await;
        let mut laptop = laptop(&node).await;
        mount(&laptop, "./conf:/x:ro");
        laptop.write("conf/site", "public");
        laptop.expect("up", Exit::Ok).await;
        laptop.write("../key", "private");
        fs::set_permissions(laptop.path("../key"), Permissions::from_mode(0o600)).unwrap();
        symlink("../../key", laptop.path("conf/key")).unwrap();
        laptop.write("other.kdl", r#"service "a" { image "registry.test/a:v1"; file "/x" from="conf"; }"#);

        for answer in [Some("n"), None] {
            laptop.answer = answer;
            for (line, exit) in [
                ("up", Exit::Refused),
                ("compose run --detach web", Exit::Failed),
                ("deploy --project other --file other.kdl", Exit::Refused),
            ] {
                let text = laptop.expect(line, exit).await;
                assert!(text.contains("conf/key links to"), "{text}");
            }
            laptop.expect("restart web", Exit::Ok).await;
            assert_eq!((node.cluster().secrets().count(), web(&node).options.files[0].entries.len()), (0, 1));
        }

        laptop.expect("up --yes", Exit::Ok).await;
        assert_eq!(web(&node).files[0].path, "/x/key");
        laptop.expect("up", Exit::Ok).await;

        // The consent covers a renewed key, but not another file.
        for (target, exit) in [("id_rsa", Exit::Refused), ("key2", Exit::Ok)] {
            let outside = format!("../{target}");
            laptop.write(&outside, target);
            fs::set_permissions(laptop.path(&outside), Permissions::from_mode(0o600)).unwrap();
            fs::remove_file(laptop.path("conf/key")).unwrap();
            symlink(laptop.path(&outside), laptop.path("conf/key")).unwrap();
            laptop.expect("up", exit).await;
        }

        // A file that isn't stored as a secret is recognized by its content.
        symlink("../../.hidden", laptop.path("conf/other")).unwrap();
        for text in ["first", "second"] {
            laptop.write("../.hidden", text);
            for (line, exit) in [("up", Exit::Refused), ("up --yes", Exit::Ok), ("up", Exit::Ok)] {
                laptop.expect(line, exit).await;
            }
        }
    });
}

#[test]
fn removed_service_gets_the_directory_of_the_node_back_from_a_laptop() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let laptop = laptop(&node).await;
        for (client, text) in [(&root, "production"), (&laptop, "development")] {
            mount(client, "./data:/x");
            client.write("data/rows", text);
        }
        root.expect("up", Exit::Ok).await;
        root.expect("down web", Exit::Ok).await;
        laptop.expect("up", Exit::Ok).await;
        assert_eq!(read(&node, "rows"), "production");
    });
}

#[test]
fn volume_that_the_user_has_created_needs_no_confirmation() {
    run_test(async || {
        let node = only_node().await;
        let laptop = laptop(&node).await;
        mount(&laptop, "old:/x");
        laptop.expect("up", Exit::Ok).await;
        mount(&laptop, "new:/x");
        laptop.expect("up", Exit::Refused).await;
        laptop.expect("volume create new", Exit::Ok).await;
        laptop.expect("up", Exit::Ok).await;
    });
}

#[test]
fn part_of_a_volume_is_detached_only_with_consent_but_an_unfilled_volume_needs_none() {
    run_test(async || {
        let node = only_node().await;
        let laptop = laptop(&node).await;
        mount(&laptop, "./data:/x, ./data/uploads:/y, ./conf:/z:ro");
        laptop.expect("up", Exit::Ok).await;
        laptop.write("conf/site", "text");
        laptop.expect("up", Exit::Ok).await;
        for rest in ["./data:/x", "./data/uploads:/y", "./data:/x, ./data/other:/y"] {
            mount(&laptop, rest);
            laptop.expect("up", Exit::Refused).await;
        }
    });
}

#[test]
fn host_path_becomes_data_only_on_its_node_and_after_its_writer_has_stopped() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let laptop = laptop(&node).await;
        mount(&root, "./data:/x");
        root.expect("up", Exit::Ok).await;
        for (client, exit) in [(&laptop, Exit::Usage), (&root, Exit::Refused)] {
            mount(client, "{type: bind, source: ./data, target: /x, x-mill: {kind: data}}");
            client.expect("up --yes", exit).await;
        }

        root.write("data/rows", "last write");
        root.expect("stop web", Exit::Ok).await;
        root.expect("up --yes", Exit::Ok).await;
        root.write("data/rows", "no longer mounted");
        assert_eq!(read(&node, "rows"), "last write");
    });
}

#[test]
fn directory_that_is_restored_after_its_deletion_reaches_its_service() {
    for down in ["down --volumes --yes", "down --purge --yes"] {
        run_test(async || {
            let node = only_node().await;
            let store = tempfile::tempdir().unwrap();
            set_store(&node.api(), &store).await;
            let root = Client::on_node(&node);
            mount(&root, "./data:/x");
            root.write("data/rows", "saved");
            for line in ["up", "volume backup notes/dir-data", down] {
                root.expect(line, Exit::Ok).await;
            }
            fs::remove_dir_all(root.path("data")).unwrap();

            for line in ["volume restore notes/dir-data --yes", "up", "up"] {
                root.expect(line, Exit::Ok).await;
            }
            assert_eq!(read(&node, "rows"), "saved", "{down}");
        });
    }
}

#[test]
fn directory_of_a_purged_project_reaches_no_other_environment_and_is_not_left_silently() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let mut laptop = laptop(&node).await;
        let file = "x-mill: {environments: {staging: {}}}
services: {web: {image: registry.test/web:v1, volumes: ['./data:/x']}}";
        root.write("compose.yaml", file);
        root.write("data/rows", "production");
        for line in ["up", "down --purge --yes", "up --env staging"] {
            root.expect(line, Exit::Ok).await;
        }
        assert!(!web(&node).mounts[0].source.join("rows").exists());

        laptop.write("compose.yaml", file);
        laptop.answer = Some("n");
        let text = laptop.expect("up", Exit::Refused).await;
        assert!(text.contains(root.path("data").to_str().unwrap()), "{text}");
    });
}

#[test]
fn link_brings_no_data_of_production_to_staging() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let write = |volumes: &str| {
            let web = format!("{{image: registry.test/web:v1, volumes: [{volumes}]}}");
            root.write(
                "compose.yaml",
                &format!("x-mill: {{environments: {{staging: {{}}}}}}\nservices: {{web: {web}}}"),
            );
        };
        write("./data:/x");
        root.write("data/rows", "production");
        root.write("public/index", "public");
        symlink("../data", root.path("public/storage")).unwrap();
        root.expect("up", Exit::Ok).await;
        root.expect("stop", Exit::Ok).await;

        write("./public/storage/rows:/x:ro");
        root.expect("up --env staging", Exit::Usage).await;
        write("./public/storage:/x");
        root.expect("up --env staging", Exit::Ok).await;
        assert!(!web(&node).mounts[0].source.join("rows").exists());

        write("./data:/x, ./public:/public:ro");
        let plan = root.expect("plan --env staging", Exit::Ok).await;
        assert!(plan.contains("in an image"), "an image keeps the link:\n{plan}");
    });
}
