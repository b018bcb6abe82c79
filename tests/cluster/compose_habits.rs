//! Tests what users of Compose do with several projects, and with files that change between their commands.

use mill_cli::Exit;

use super::client::{Client, only_node, run_test};

const DB: &str = "db: {image: registry.test/db:v1, volumes: ['data:/data']}";

fn write(client: &Client, services: &str, rest: &str) {
    client.write("compose.yaml", &format!("services: {{{services}}}\n{rest}"));
}

#[test]
fn new_service_can_share_the_volume_of_one_that_is_not_named() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        write(&root, DB, "volumes: {data: {}}");
        root.expect("compose up -d", Exit::Ok).await;

        // The worker would write beside a database that the file has taken off the volume.
        let worker = "worker: {image: registry.test/worker:v1, volumes: ['data:/data'], scale: 2}";
        write(
            &root,
            &format!("{}, {worker}", DB.replace("data:", "fresh:")),
            "volumes: {data: {}, fresh: {}}",
        );
        root.expect("compose up -d worker", Exit::Failed).await;

        let changed = DB.replace("db:v1", "db:v2");
        write(&root, &format!("{changed}, {worker}"), "volumes: {data: {}}");
        let output = root.expect("compose up -d worker", Exit::Ok).await;
        assert!(output.contains("db") && output.contains("to share the volume"), "{output}");
        assert_eq!(node.fakes.containers.running().len(), 3);
        assert!(node.fakes.containers.started().iter().all(|it| it.image.tag.as_deref() != Some("v2")));

        let running = node.fakes.containers.running();
        write(&root, DB, "volumes: {data: {}}");
        root.expect("compose up -d", Exit::Ok).await;
        assert_eq!(node.fakes.containers.running(), running);
    });
}

#[test]
fn port_of_a_stopped_project_is_free_and_its_start_waits_for_it() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        write(&root, "web: {image: registry.test/web:v1, ports: ['80:80', '8443:443']}", "");
        root.expect("compose -p blue up -d", Exit::Ok).await;
        for (line, succeeds) in [
            ("green up -d", false),
            ("blue stop", true),
            ("green up -d", true),
            ("blue start", false),
            ("blue up -d", false),
            ("blue stop", true),
            ("green restart", true),
            ("green stop", true),
            ("blue start", true),
            ("green down", true),
        ] {
            let outcome = root.run(&format!("compose -p {line}")).await;
            assert_eq!(outcome.exit == Exit::Ok, succeeds, "{line}: {}", outcome.text);
        }
    });
}

#[test]
fn empty_volume_in_place_of_a_filled_one_is_announced() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        write(&root, DB, "volumes: {data: {}}");
        root.expect("compose up -d", Exit::Ok).await;

        write(&root, &DB.replace("data:", "other:"), "volumes: {other: {}}");
        let output = root.expect("compose run -d db", Exit::Ok).await;
        assert!(output.contains("gets the new, empty volume notes/other"), "{output}");

        for (rest, line, expected) in [
            ("volumes: {data: {name: notes_data}}", "compose -p blog up -d", "aren't shared: blog/"),
            (
                "name: shop\nvolumes: {data: {}}",
                "compose up -d",
                "shop starts without the data of notes/data",
            ),
        ] {
            write(&root, DB, rest);
            let output = root.expect(line, Exit::Ok).await;
            assert!(output.contains(expected), "{line}: {output}");
        }
    });
}

#[test]
fn renamed_project_is_told_that_its_old_self_writes_the_same_directory() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        let db = DB.replace("data:", "./data:");
        write(&root, &db, "");
        root.expect("up", Exit::Ok).await;
        write(&root, &db, "name: shop");
        let output = root.expect("plan", Exit::Ok).await;
        assert!(output.contains("both would write to") && output.contains("mill down -p notes"), "{output}");
    });
}

#[test]
fn plan_reports_what_the_deploy_would_refuse_or_ignore() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        write(&root, &DB.replace("]}", "], x-mill: {disposable: /dat}}"), "volumes: {data: {}}");
        assert!(root.expect("plan", Exit::Ok).await.contains("no effect on /dat"));
        write(&root, DB, "volumes: {data: {x-mill: {size: 10}}}");
        assert!(root.expect("plan", Exit::Usage).await.contains("too small"));

        write(
            &root,
            &DB.replace("'data:/data'", r#""./a\nforged:/b\nforged""#)
                .replace("]}", r#"], x-mill: {disposable: "/c\nforged"}}"#),
            "",
        );
        for line in ["plan", "up", "status --availability", "volume list", "why db"] {
            let output = root.expect(line, Exit::Ok).await;
            assert!(!output.contains("\nforged"), "{line}: {output}");
        }
    });
}
