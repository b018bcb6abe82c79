//! Tests that an environment starts from production's backups, and serves them only after its `clean-task`.

use std::fs;

use mill_api::tokens::CreateToken;
use mill_api::transfers::BEGIN;
use mill_cli::Exit;
use mill_drivers::containers::Script;
use mill_model::RoleName;

use super::backups::set_store;
use super::client::{Client, only_node, run_test};
use super::secs;

const COMPOSE: &str = "x-mill: {environments: {staging: {domain: staging.test, clean-task: scrub}, raw: {}}}
services:
  web: {image: registry.test/web:v1, expose: [80], healthcheck: {test: [CMD, 'true']}, volumes: ['data:/data']}
  scrub: {image: registry.test/scrub:v1, volumes: ['data:/data'], profiles: [never]}
volumes: {data: {}}";

const COPY: &str = "up --env staging --data-from production";

#[test]
fn copy_needs_a_backup_and_the_right_to_read_it_and_is_cleaned_first() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let containers = &node.fakes.containers;
        let rows = || containers.started().pop().unwrap().mounts[0].source.join("rows");
        let images =
            || -> Vec<_> { containers.started().into_iter().map(|launch| launch.image.repository).collect() };
        let root = Client::on_node(&node);
        root.write("compose.yaml", COMPOSE);
        root.expect("up", Exit::Ok).await;
        let original = rows();
        fs::write(&original, "customers").unwrap();

        assert!(root.expect(COPY, Exit::Refused).await.contains("mill backup now"));
        assert!(root.run("status").await.text.contains("not backed up"));
        root.expect("backup now", Exit::Ok).await;
        assert!(!root.run("status").await.text.contains("not backed up"));

        let token = CreateToken {
            project_patterns: ["notes-st*".parse().unwrap()].into(),
            ..CreateToken::new(RoleName::Deployer)
        };
        let ci = Client::remote(&node, &token).await;
        ci.write("compose.yaml", COMPOSE);
        ci.expect(COPY, Exit::Refused).await;
        assert!(root.run("up --env raw --data-from production").await.text.contains("no `clean-task`"));
        assert_eq!(node.cluster().volumes.len(), 1);

        containers.script("scrub", Script { ends: Some((secs(1), 1)), ..Script::default() });
        assert_ne!(root.run(COPY).await.exit, Exit::Ok);
        assert_eq!(images(), ["web", "scrub"]);

        containers.script("scrub", Script { ends: Some((secs(1), 0)), ..Script::default() });
        root.expect(COPY, Exit::Ok).await;
        assert_eq!(images(), ["web", "scrub", "scrub", "web"]);
        assert_eq!(fs::read_to_string(rows()).unwrap(), "customers");

        fs::write(rows(), "test users").unwrap();
        root.expect(COPY, Exit::Ok).await;
        assert_eq!(
            [original, rows()].map(|file| fs::read_to_string(file).unwrap()),
            ["customers", "test users"]
        );
        root.expect("restart --env staging web", Exit::Ok).await;

        root.expect("down --env staging --volumes --yes", Exit::Ok).await;
        containers.script("scrub", Script { ends: Some((secs(1), 1)), ..Script::default() });
        assert_ne!(root.run(COPY).await.exit, Exit::Ok);
        root.write("compose.yaml", &COMPOSE.replace(", clean-task: scrub", ""));
        for line in ["rollback --env staging --yes", "up --env staging --yes"] {
            assert!(root.expect(line, Exit::Refused).await.contains("isn't cleaned"));
        }
    });
}

#[test]
fn copy_and_deploy_exclude_each_other() {
    run_test(async || {
        let node = only_node().await;
        let root = Client::on_node(&node);
        root.write("compose.yaml", COMPOSE);
        let request =
            serde_json::from_value(serde_json::json!({"kind": "import", "clean_task": "scrub"})).unwrap();
        let begin = async |volume: &str| node.api().call(BEGIN, &volume.parse().unwrap(), &request).await;

        root.expect("up --env raw --domain raw.test", Exit::Ok).await;
        assert!(format!("{:?}", begin("notes-raw/data").await).contains("before it is cleaned"));
        begin("notes-staging/data").await.unwrap();
        assert!(root.expect("up --env staging", Exit::Refused).await.contains("still being copied"));
    });
}
