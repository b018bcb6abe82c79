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

        let changed = DB.replace("db:v1", "db:v2");
        let worker = "worker: {image: registry.test/worker:v1, volumes: ['data:/data']}";
        write(&root, &format!("{changed}, {worker}"), "volumes: {data: {}}");
        let output = root.expect("compose up -d worker", Exit::Ok).await;
        assert!(output.contains("db") && output.contains("to share the volume"), "{output}");
        assert_eq!(node.fakes.containers.running().len(), 2);
        assert!(node.fakes.containers.started().iter().all(|it| it.image.tag.as_deref() != Some("v2")));
    });
}
