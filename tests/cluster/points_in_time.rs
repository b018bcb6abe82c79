//! Tests that a project returns to one time with its settings, and that the cluster backs it up before a new image.

use std::fs;
use std::path::PathBuf;

use mill_api::backups::LIST;
use mill_cli::Exit;
use mill_drivers::clock::Clock as _;
use mill_model::VolumeId;
use tempfile::TempDir;

use super::backups::set_store;
use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::{pass, secs, until};

const TWO_VOLUMES: &str = "services:
  db: {image: registry.test/db:v1, restart: always, ports: ['5432:5432'], volumes: ['data:/data', 'old:/old']}
volumes: {data: {}, old: {}}";

async fn deployed(line: &str) -> (TestNode, Client, TempDir) {
    let node = only_node().await;
    let store = tempfile::tempdir().unwrap();
    set_store(&node.api(), &store).await;
    let client = Client::on_node(&node);
    client.write("compose.yaml", TWO_VOLUMES);
    client.expect(line, Exit::Ok).await;
    (node, client, store)
}

pub(super) fn rows(node: &TestNode, volume: &str) -> PathBuf {
    node.fakes.volumes.directories(&volume.parse().unwrap()).remove(0).join("rows")
}

pub(super) async fn has_rows(node: &TestNode, volume: &str, expected: &str) {
    until("the volume has its rows", async || {
        let directories = node.fakes.volumes.directories(&volume.parse().unwrap());
        let found: Vec<_> = directories.iter().map(|it| fs::read_to_string(it.join("rows")).ok()).collect();
        if found == [Some(expected.to_owned())] { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

#[test]
fn restore_takes_each_volume_of_that_time_once() {
    run_test(async || {
        let (node, client, _store) = deployed("up").await;
        let save = async |text: &str| {
            fs::write(rows(&node, "notes/data"), text).unwrap();
            client.expect("volume backup data", Exit::Ok).await;
            pass(secs(10)).await;
            node.fakes.clock.now()
        };
        fs::write(rows(&node, "notes/old"), "saved").unwrap();
        let january = save("january").await;
        fs::write(rows(&node, "notes/old"), "unsaved").unwrap();
        client.write("compose.yaml", &TWO_VOLUMES.replace(", 'old:/old'", ""));
        client.expect("up --yes", Exit::Ok).await;
        save("yesterday").await;
        fs::write(rows(&node, "notes/data"), "today").unwrap();

        let text = client.expect("volume restore --all --yes", Exit::Ok).await;
        assert!(text.contains(", 9B") && text.contains("notes/old is left out"), "{text}");
        has_rows(&node, "notes/data", "yesterday").await;
        has_rows(&node, "notes/old", "unsaved").await;
        client.expect("volume revert data --yes", Exit::Ok).await;
        has_rows(&node, "notes/data", "today").await;

        client.expect(&format!("volume restore --all --at {january} --yes"), Exit::Ok).await;
        has_rows(&node, "notes/data", "january").await;
        has_rows(&node, "notes/old", "saved").await;
        client.expect("volume restore --all --at 1999-01-01 --yes", Exit::Failed).await;
    });
}

#[test]
fn revert_after_two_deletions_names_the_way_to_the_first_data() {
    run_test(async || {
        let (node, client, _store) = deployed("up").await;
        for text in ["real", "fresh"] {
            client.expect("up", Exit::Ok).await;
            ["notes/data", "notes/old"].iter().for_each(|it| fs::write(rows(&node, it), text).unwrap());
            pass(secs(60)).await;
            client.expect("down --volumes --yes", Exit::Ok).await;
        }
        let text = client.expect("volume revert --all --yes", Exit::Ok).await;
        let (_, rest) = text.split_once("add `").unwrap_or_else(|| panic!("{text}"));
        let option = rest.split('`').next().unwrap();

        client.expect(&format!("volume revert --all {option} --yes"), Exit::Ok).await;
        has_rows(&node, "notes/data", "real").await;
        has_rows(&node, "notes/old", "real").await;
    });
}

#[test]
fn closed_port_stays_closed_after_a_purge_and_each_way_back() {
    for way_back in ["volume revert --all --yes", "volume restore --all --yes"] {
        run_test(async || {
            let (node, client, _store) = deployed("up --close-port db:5432").await;
            ["notes/data", "notes/old"].iter().for_each(|it| fs::write(rows(&node, it), "real").unwrap());
            for line in ["backup now", "down --purge --yes", way_back, "up"] {
                client.expect(line, Exit::Ok).await;
            }
            let cluster = node.cluster();
            assert!(cluster.claimed_services().all(|(_, spec)| spec.listen.is_empty()), "{way_back}");
        });
    }
}

#[test]
fn cluster_backs_up_before_a_new_image_also_for_a_renamed_service_and_the_raw_api() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let id: VolumeId = "shop/data".parse().unwrap();
        for (service, image, is_saved) in
            [("db", "db:1", false), ("pg", "db:1", false), ("pg", "db:2", true), ("main", "db:3", true)]
        {
            let config = format!(
                r#"project "shop"
                service "{service}" {{ image "{image}"; volume "data" path="/data" {{ backup schedule="0 3 * * *" keep=1; }} }}"#
            );
            let deploy = node.begin(&config).await.id;
            node.end_of(deploy).await;

            let ended = node.cluster().deploys[&deploy].clone();
            assert_eq!(ended.backups.contains_key(&id.name), is_saved, "{service} with {image}");
        }
        let stored = node.api().call(LIST, &(), &()).await.unwrap();
        for named in node.cluster().deploys.values().flat_map(|deploy| deploy.backups.values()) {
            assert!(stored.iter().any(|backup| backup.id == *named), "the history names {named}");
        }
    });
}
