//! Tests that a purge leaves a project's backups usable.

use std::fs;

use mill_cli::Exit;

use super::backups::set_store;
use super::client::{Client, only_node, run_test};

const COMPOSE: &str = "services:
  db: {image: registry.test/db:v1, environment: {APP_KEY: '${APP_KEY}'}, volumes: ['data:/data']}
volumes: {data: {}}";

#[test]
fn purge_keeps_the_secrets_for_as_long_as_backups_may_exist() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", COMPOSE);
        root.write(".env", "APP_KEY=original");
        root.expect("up", Exit::Ok).await;
        let database = || node.fakes.containers.started().pop().unwrap();
        fs::write(database().mounts[0].source.join("rows"), "encrypted").unwrap();
        root.expect("volume backup notes/data", Exit::Ok).await;
        fs::remove_file(root.path(".env")).unwrap();

        for line in ["down --volumes --yes", "down --purge --yes", "volume restore notes/data --yes", "up"] {
            root.expect(line, Exit::Ok).await;
        }
        assert_eq!(fs::read_to_string(database().mounts[0].source.join("rows")).unwrap(), "encrypted");
        assert!(database().env.contains(&("APP_KEY".to_owned(), "original".to_owned())));

        // The store is unreachable at first, and then empty.
        fs::remove_dir_all(store.path()).unwrap();
        root.expect("down --purge --yes", Exit::Ok).await;
        assert_eq!(node.cluster().secrets().count(), 1);
        fs::create_dir(store.path()).unwrap();
        root.expect("down --purge --yes", Exit::Ok).await;
        assert_eq!(node.cluster().secrets().count(), 0);
    });
}
