//! Tests that an environment starts from production's backups, and serves them only after its `clean-task`.

use std::fs;

use mill_api::tokens::CreateToken;
use mill_api::transfers::BEGIN;
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_model::RoleName;

use super::backups::{back_up, set_store};
use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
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

/// Deploys production with a backup, and returns that backup's id.
async fn back_up_production(node: &TestNode, root: &Client) -> String {
    root.write("compose.yaml", COMPOSE);
    root.expect("up", Exit::Ok).await;
    fs::write(node.fakes.containers.started().pop().unwrap().mounts[0].source.join("rows"), "customers")
        .unwrap();
    back_up(&node.api(), &"notes/data".parse().unwrap()).await.last.unwrap()
}

#[test]
fn restore_of_productions_backup_waits_for_the_task_too() {
    for is_deployed in [false, true] {
        run_test(async || {
            let node = only_node().await;
            let store = tempfile::tempdir().unwrap();
            set_store(&node.api(), &store).await;
            let root = Client::on_node(&node);
            let restore = format!(
                "volume restore notes-staging/data --yes --from {}",
                back_up_production(&node, &root).await
            );
            let scrub = |code| {
                node.fakes
                    .containers
                    .script("scrub", Script { ends: Some((secs(1), code)), ..Script::default() });
            };
            if is_deployed {
                scrub(0);
                root.expect("up --env staging", Exit::Ok).await;
                assert!(root.expect(&restore, Exit::Refused).await.contains("before it is cleaned"));
                root.expect("down --env staging", Exit::Ok).await;
            }

            root.expect(&restore, Exit::Ok).await;
            scrub(1);
            assert_ne!(root.run("up --env staging").await.exit, Exit::Ok);
            root.write("compose.yaml", &COMPOSE.replace(", clean-task: scrub", ""));
            for undo in
                [&[][..], &["down --env staging --volumes --yes", "volume revert notes-staging/data --yes"]]
            {
                for line in undo {
                    root.expect(line, Exit::Ok).await;
                }
                assert!(root.expect("up --env staging --yes", Exit::Refused).await.contains("isn't cleaned"));
            }
        });
    }
}

#[test]
fn only_a_deployer_of_the_source_can_use_a_copy_until_it_is_cleaned() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let root = Client::on_node(&node);
        back_up_production(&node, &root).await;
        let token = serde_json::json!({"role": "deployer", "project_patterns": ["notes-st*"]});
        let ci = Client::remote(&node, &serde_json::from_value(token).unwrap()).await;
        ci.write("compose.yaml", COMPOSE);

        node.fakes.containers.script("scrub", Script { ends: Some((secs(1), 1)), ..Script::default() });
        assert_ne!(root.run(COPY).await.exit, Exit::Ok);
        for line in [
            "up --env staging",
            "compose --env staging run -d --no-deps web",
            "volume backup notes-staging/data",
        ] {
            let output = ci.run(line).await;
            assert!(output.exit != Exit::Ok && output.text.contains("isn't cleaned"), "{line}: {output:?}");
        }

        node.fakes.containers.script("scrub", Script { ends: Some((secs(1), 0)), ..Script::default() });
        root.expect("up --env staging", Exit::Ok).await;
        ci.expect("compose --env staging run -d --no-deps web", Exit::Ok).await;
    });
}
