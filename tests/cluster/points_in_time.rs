//! Tests that a project returns to one time with its settings, and that the cluster backs it up before a new image.

use std::fs;
use std::path::PathBuf;

use mill_api::backups::LIST;
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use mill_drivers_system::clock::Clock as _;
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
fn service_gets_the_anonymous_volume_of_that_time_although_it_has_a_newer_one() {
    for (lost_by, way_back) in
        [(&["compose up -d -V"][..], "restore"), (&["compose up -d -V", "down -v --yes"], "revert")]
    {
        run_test(async || {
            let (node, client, _store) = deployed("up").await;
            client.write("compose.yaml", &TWO_VOLUMES.replace("'old:/old'", "'old:/old', /queue"));
            client.expect("up", Exit::Ok).await;
            let queue = || {
                let running = node.fakes.containers.running();
                let db =
                    node.fakes.containers.started().into_iter().rfind(|it| running.contains(&it.name))?;
                Some(db.mounts.iter().find(|it| it.path == "/queue")?.source.join("rows"))
            };
            fs::write(queue().unwrap(), "then").unwrap();
            client.expect("backup now", Exit::Ok).await;
            pass(secs(10)).await;
            let then = node.fakes.clock.now();
            for line in lost_by {
                pass(secs(60)).await;
                client.expect(line, Exit::Ok).await;
                queue().into_iter().for_each(|rows| fs::write(rows, "later").unwrap());
            }

            client.expect(&format!("volume {way_back} --all --at {then} --yes"), Exit::Ok).await;
            client.expect("up", Exit::Ok).await;
            until("the service has its earlier rows", async || {
                let found = queue().and_then(|rows| fs::read_to_string(rows).ok());
                if found.as_deref() == Some("then") { Ok(()) } else { Err(format!("{way_back}: {found:?}")) }
            })
            .await;
        });
    }
}

#[test]
fn no_service_runs_until_all_volumes_are_restored() {
    run_test(async || {
        let (node, client, _store) = deployed("up").await;
        let worker = "  worker: {image: registry.test/worker:v1, restart: always, volumes: ['queue:/queue']}\nvolumes: {queue: {}, ";
        client.write("compose.yaml", &TWO_VOLUMES.replace("volumes: {", worker));
        for line in ["up", "backup now"] {
            client.expect(line, Exit::Ok).await;
        }
        let before = node.fakes.clock.now();
        client.expect("volume restore --all --yes", Exit::Ok).await;

        let cluster = node.cluster();
        let stamps = || cluster.volumes.values().map(|it| it.stamp().unwrap());
        assert!(stamps().min().unwrap() >= before && stamps().min() < stamps().max());
        let mut replicas = cluster.allocs.values().filter(|it| it.is_wanted());
        assert!(replicas.all(|it| Some(it.placed_at) >= stamps().max()));
        assert_eq!(node.fakes.containers.running().len(), 2);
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
        let repeated = client.expect(&format!("volume revert --all {option} --yes"), Exit::Failed).await;
        assert!(repeated.contains("keeps its present data"), "{repeated}");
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
fn earlier_data_does_not_return_to_a_port_that_was_published_since_the_purge() {
    for (way_back, choice, published) in [("revert", "close", 0), ("restore", "open", 1)] {
        run_test(async || {
            let (node, client, _store) = deployed("up --close-port db:5432").await;
            ["notes/data", "notes/old"].iter().for_each(|it| fs::write(rows(&node, it), "real").unwrap());
            for line in ["backup now", "down --purge --yes", "up --yes"] {
                client.expect(line, Exit::Ok).await;
            }
            let way_back = format!("volume {way_back} --all --yes");
            let refused = client.expect(&way_back, Exit::Refused).await;
            assert!(refused.contains("--close-port db:5432"), "{refused}");
            assert!(!rows(&node, "notes/data").exists());

            for line in [&format!("up --{choice}-port db:5432"), &way_back, "up"] {
                client.expect(line, Exit::Ok).await;
            }
            has_rows(&node, "notes/data", "real").await;
            assert_eq!(node.cluster().claimed_services().flat_map(|(_, it)| &it.listen).count(), published);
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

#[test]
fn directory_is_backed_up_before_a_new_image_also_after_down_and_for_a_run() {
    run_test(async || {
        let (node, client, _store) = deployed("up").await;
        node.fakes.containers.script("tool", Script { ends: Some((secs(1), 0)), ..Script::default() });
        let file = |version: u32| {
            let mounts = "volumes: [{type: bind, source: ./pgdata, target: /data, x-mill: {backup: {schedule: '0 3 1 1 *'}}}]";
            format!(
                "services:
  db: {{image: registry.test/db:v{version}, restart: always, {mounts}}}
  tool: {{image: registry.test/tool:v1, profiles: [tools], volumes: ['./pgdata:/data']}}"
            )
        };
        client.write("pgdata/rows", "real");
        for (version, lines, expected) in [
            (1, &["up --yes", "compose run --rm tool"][..], 0),
            (2, &["down", "up"], 1),
            (2, &["down", "up"], 1),
            (3, &["compose run -d db"], 2),
        ] {
            client.write("compose.yaml", &file(version));
            for line in lines {
                client.expect(line, Exit::Ok).await;
            }
            let backups = node.api().call(LIST, &(), &()).await.unwrap();
            let own = backups
                .iter()
                .filter(|it| it.volume.as_ref().is_some_and(|id| id.name.as_str() == "dir-pgdata"));
            assert_eq!(own.count(), expected, "{lines:?}");
        }
    });
}

#[test]
fn deleted_secret_returns_from_the_newest_backup_and_its_other_values_are_named() {
    run_test(async || {
        let (_node, client, _store) = deployed("up").await;
        let web = "  web: {image: registry.test/web:v1, volumes: ['assets:/assets']}\nvolumes: {assets: {}, ";
        client.write("compose.yaml", &TWO_VOLUMES.replace("volumes: {", web));
        for line in [
            "up",
            "secret set notes/key first",
            "backup now",
            "secret set notes/key second",
            "volume backup data",
            "down --purge --yes",
            "secret delete notes/key --yes",
        ] {
            client.expect(line, Exit::Ok).await;
        }

        let text = client.expect("volume restore --all --yes", Exit::Ok).await;
        assert!(text.contains("notes/key has changed since the backup of notes/assets"), "{text}");
        assert!(client.expect("secret get notes/key", Exit::Ok).await.ends_with("second"));
    });
}
