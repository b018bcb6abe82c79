//! Tests that deleted volumes, and the secrets of a purged project, can be brought back for a day.

use std::fs;
use std::path::PathBuf;

use mill_api::transfers::ALL_REPLACED;
use mill_cli::Exit;
use mill_drivers_storage::volumes::ReplacedCopies as _;
use mill_model::VolumeId;
use mill_model::limits::REPLACED_KEPT_FOR;

use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::until;

const COMPOSE: &str = "x-mill: {environments: {staging: {}}}
services:
  db: {image: registry.test/db:v1, environment: {APP_KEY: '${APP_KEY:-}'}, volumes: ['data:/data', /cache]}
volumes: {data: {}}";

const VOLUMES: [&str; 2] = ["notes/data", "notes/anon-db-cache-1"];

/// Deploys the project and fills its volumes. Only the cluster keeps its key.
async fn deployed(options: &str) -> (TestNode, Client) {
    let node = only_node().await;
    let root = Client::on_node(&node);
    root.write("compose.yaml", COMPOSE);
    root.write(".env", "APP_KEY=original");
    root.expect(&format!("up {options}"), Exit::Ok).await;
    fs::remove_file(root.path(".env")).unwrap();
    for file in rows_files(&node) {
        fs::write(file, "rows").unwrap();
    }
    (node, root)
}

fn rows_files(node: &TestNode) -> Vec<PathBuf> {
    let database = node.fakes.containers.started().pop().unwrap();
    database.mounts.iter().map(|mount| mount.source.join("rows")).collect()
}

fn volumes_with_rows(node: &TestNode) -> usize {
    rows_files(node).iter().filter(|file| file.exists()).count()
}

fn has_key(node: &TestNode) -> bool {
    node.fakes
        .containers
        .started()
        .pop()
        .unwrap()
        .env
        .contains(&("APP_KEY".to_owned(), "original".to_owned()))
}

async fn revert(client: &Client) {
    for volume in VOLUMES {
        client.expect(&format!("volume revert {volume} --yes"), Exit::Ok).await;
    }
}

async fn nothing_is_kept(node: &TestNode) {
    until("the data and the secrets are gone", async || {
        let copies = node.fakes.volumes.replaced().await.unwrap();
        let cluster = node.cluster();
        let left =
            [copies.len(), cluster.volumes.len(), cluster.deletions.len(), cluster.stored_versions().count()];
        if left == [0; 4] { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
}

#[test]
fn deleted_volumes_return_after_the_project_has_started_empty() {
    run_test(async || {
        let (node, root) = deployed("").await;
        root.expect("compose down --volumes", Exit::Ok).await;
        root.expect("up", Exit::Ok).await;
        assert_eq!(volumes_with_rows(&node), 0);

        revert(&root).await;
        root.expect("up", Exit::Ok).await;
        assert_eq!(volumes_with_rows(&node), 2);
    });
}

#[test]
fn purged_project_returns_with_its_data_and_its_key() {
    run_test(async || {
        let (node, root) = deployed("").await;
        root.expect("down --purge --yes", Exit::Ok).await;
        assert_eq!(node.cluster().secrets().count(), 0);

        revert(&root).await;
        root.expect("up", Exit::Ok).await;
        assert_eq!((volumes_with_rows(&node), has_key(&node)), (2, true));
    });
}

#[test]
fn purged_project_is_gone_after_a_day() {
    run_test(async || {
        let (mut node, root) = deployed("").await;
        root.expect("down --purge --yes", Exit::Ok).await;
        for volume in VOLUMES {
            assert!(root.expect(&format!("volume replaced {volume}"), Exit::Ok).await.contains("deleted"));
        }

        node.kill().await;
        node.fakes.clock.jump_forward(REPLACED_KEPT_FOR);
        node.start().await;
        nothing_is_kept(&node).await;
    });
}

#[test]
fn freeing_the_data_drops_the_purged_key_and_keeps_a_new_one() {
    run_test(async || {
        let (node, root) = deployed("").await;
        root.expect("down --purge --yes", Exit::Ok).await;
        root.write(".env", "APP_KEY=new");
        root.expect("up", Exit::Ok).await;

        for (volume, versions) in VOLUMES.into_iter().zip([vec![1, 2], vec![2]]) {
            root.expect(&format!("volume replaced {volume} --delete --yes"), Exit::Ok).await;
            root.expect(&format!("volume revert {volume} --yes"), Exit::Failed).await;
            let cluster = node.cluster();
            let (_, key) = cluster.secrets().next().unwrap();
            assert_eq!(key.versions.keys().copied().collect::<Vec<_>>(), versions);
        }
    });
}

#[test]
fn preview_that_would_expire_leaves_nothing() {
    run_test(async || {
        let (node, root) = deployed("--env pr-1 --like staging --expires 7d").await;
        root.expect("down --env pr-1 --purge --yes", Exit::Ok).await;
        nothing_is_kept(&node).await;
    });
}

#[test]
fn token_of_another_project_cannot_see_or_change_deleted_data() {
    run_test(async || {
        let (node, root) = deployed("").await;
        root.expect("down --purge --yes", Exit::Ok).await;
        let token = serde_json::json!({"role": "deployer", "project_patterns": ["notes-pr-*"]});
        let other = Client::remote(&node, &serde_json::from_value(token).unwrap()).await;

        for line in ["replaced notes/data", "revert notes/data --yes", "replaced notes/data --delete --yes"] {
            assert_ne!(other.run(&format!("volume {line}")).await.exit, Exit::Ok, "{line}");
        }
        assert_eq!(node.api().call(ALL_REPLACED, &(), &()).await.unwrap().len(), 2);
        assert!(!other.expect("volume replaced", Exit::Ok).await.contains("notes/"));
    });
}

#[test]
fn later_token_gets_no_purged_key_with_its_own_deleted_volume() {
    run_test(async || {
        let (node, root) = deployed("").await;
        root.expect("down --purge --yes", Exit::Ok).await;
        let token = serde_json::json!({"role": "deployer", "projects": ["notes"]});
        let tenant = Client::remote(&node, &serde_json::from_value(token).unwrap()).await;
        tenant.write("compose.yaml", COMPOSE);

        for line in ["up", "compose down --volumes", "volume revert --all --yes", "up"] {
            tenant.expect(line, Exit::Ok).await;
        }
        assert_eq!((volumes_with_rows(&node), has_key(&node)), (0, false));
    });
}

#[test]
fn volume_is_created_again_only_after_its_deletion_has_ended() {
    run_test(async || {
        let (node, root) = deployed("").await;
        let id: VolumeId = VOLUMES[0].parse().unwrap();
        node.fakes.volumes.refuse_removal(VOLUMES[0].parse().ok());
        root.expect("down --volumes --yes", Exit::Ok).await;
        root.expect("volume create data", Exit::Failed).await;

        node.fakes.volumes.refuse_removal(None);
        root.expect("volume create data", Exit::Ok).await;
        assert!(!node.cluster().volumes[&id].is_deleted);
    });
}
