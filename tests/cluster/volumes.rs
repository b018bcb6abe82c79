//! A volume is seen from each node, and its service finds a way on when the volume's node is lost.

use std::fs;

use mill_api::nodes::RemoveQuery;
use mill_api::transfers::{BEGIN, TransferKind, TransferRequest};
use mill_api::volumes::{DELETE, GET, RESET};
use mill_api::{ClientError, Code};
use mill_drivers_runtime::containers::Containers as _;
use mill_drivers_system::cgroups::Freezer as _;
use mill_model::{VolumeId, Workload};

use super::leaving::is_nobody;
use super::machine::timings;
use super::test_cluster::TestCluster;
use super::until;

const DB: &str = r#"project "shop"; service "db" { image "db:1"; volume "data" path="/data" size="1G" }"#;

pub(super) fn id() -> VolumeId {
    "shop/data".parse().unwrap()
}

/// Three nodes with the database. Returns the machine that has its volume, and another.
pub(super) async fn with_database(seed: u64) -> (TestCluster, usize, usize) {
    let town = TestCluster::with_cluster(3, seed).await;
    let begun = town.machines[0].begin(DB).await;
    town.machines[0].end_of(begun.id).await;
    town.settles().await;
    town.agrees().await;
    let home = town.machines.iter().position(|machine| !machine.tags().is_empty()).unwrap();
    (town, home, (home + 1) % 3)
}

/// Waits until `mill why` advises this command.
pub(super) async fn advises(town: &TestCluster, by: usize, command: &str) {
    let db = Workload { project: id().project, name: "db".parse().unwrap() };
    until("it names the way out", async || {
        let reasons = town.machines[by].api().why(&db).await.map_err(|error| error.to_string())?.reasons;
        let found =
            reasons.iter().filter_map(|reason| reason.hint.as_ref()).any(|hint| hint.contains(command));
        found.then_some(()).ok_or_else(|| format!("{reasons:?}"))
    })
    .await;
}

pub(super) fn hint<T: std::fmt::Debug>(answer: Result<T, ClientError>) -> String {
    let Err(ClientError::Refused(refused)) = answer else { panic!("{answer:?}") };
    refused.hint.unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_node_shows_a_volume_with_its_use() {
    let (town, ..) = with_database(31).await;
    for machine in &town.machines {
        let get = async |id: &str| machine.api().call(GET, &id.parse().unwrap(), &()).await;
        // The fake's volumes are nine tenths full.
        assert_eq!(get("shop/data").await.unwrap().percent(), Some(90));
        assert!(
            matches!(get("shop/other").await, Err(ClientError::Refused(error)) if error.code == Code::NotFound)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn each_refusal_leads_on_until_a_service_whose_node_is_lost_runs_again() {
    let (mut town, home, by) = with_database(32).await;
    let (api, node) = (town.machines[by].api(), format!("node-{}", home + 1));
    assert!(hint(api.call(RESET, &id(), &()).await).contains("`mill stop shop/db`"));
    town.machines[home].lose_power().await;
    advises(&town, by, &format!("`mill remove {node}`, then `mill volume restore shop/data`")).await;
    let problems = api.call(mill_api::status::PROBLEMS, &(), &()).await.unwrap().problems;
    let down = problems.iter().find(|problem| problem.kind == "node_down").unwrap();
    assert!(down.hint.contains("only copy") && !down.hint.contains("mill remove"), "{down:?}");
    assert!(hint(api.call(RESET, &id(), &()).await).contains(&format!("`mill remove {node}`")));
    api.remove_node(&node.parse().unwrap(), RemoveQuery::default()).await.unwrap();
    advises(&town, by, "or `mill volume reset shop/data`").await;
    assert!(hint(api.call(DELETE, &id(), &()).await).contains("`mill volume reset shop/data`"));
    api.call(RESET, &id(), &()).await.unwrap();
    town.settles().await;
}

#[tokio::test(start_paused = true)]
async fn removed_machine_that_joins_again_gets_its_volume_back() {
    let (town, home, by) = with_database(33).await;
    let before = town.machines[by].cluster().volumes[&id()].clone();
    town.machines[by].api().remove_node(&before.node_name, RemoveQuery { force: true }).await.unwrap();
    is_nobody(&town.machines[home]).await;
    town.join(home, by).await.unwrap();
    town.agrees().await;
    town.settles().await;
    let after = town.machines[home].cluster().volumes[&id()].clone();
    assert_eq!((after.stamp(), town.machines[home].tags().len()), (before.stamp(), 1));
}

#[tokio::test(start_paused = true)]
async fn each_node_says_which_nodes_wait_for_a_file_server_until_it_is_back() {
    let town = TestCluster::with_cluster(3, 34).await;
    let web = r#"service "web" { image "web:1"; replicas 3; volume "media" path="/media" nfs="nas:/media" }"#;
    town.machines[0].end_of(town.machines[0].begin(web).await.id).await;
    town.settles().await;
    for (is_silent, expected) in [
        (
            true,
            &["a file server doesn't answer: nas; on node-2 reads and writes are blocked in shop/web"][..],
        ),
        (false, &[]),
    ] {
        town.machines[1].fakes.scratch.silence_servers(is_silent);
        super::pass(timings().file_server_look * 4).await;
        for machine in &town.machines {
            let mut warnings = machine.api().status().await.unwrap().warnings;
            warnings.retain(|warning| warning.contains("file server"));
            assert_eq!(warnings, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn volume_that_cannot_be_removed_blocks_no_other_and_names_the_cause() {
    let cluster = TestCluster::with_cluster(1, 34).await;
    let machine = &cluster.machines[0];
    let config = r#"project "shop"; service "db" { image "db:1"; volume "data" path="/data"; volume "wal" path="/wal"; }"#;
    machine.end_of(machine.begin(config).await.id).await;
    machine.undeploy().await;
    machine.fakes.volumes.refuse_removal(Some(id()));
    let api = machine.api();
    for volume in api.volumes().await.unwrap() {
        api.delete_volume(&volume.id()).await.unwrap();
    }
    until("only the broken volume is left", async || match &api.volumes().await.unwrap()[..] {
        [only] if only.stuck.as_ref().is_some_and(|reason| reason.contains("read-only")) => Ok(()),
        all => Err(format!("{all:?}")),
    })
    .await;
    let request = TransferRequest {
        kind: TransferKind::Move,
        node: None,
        size: None,
        backup: None,
        together: false,
        except: vec![],
        displaces: false,
        only_new: false,
        clean_task: None,
    };
    let moved = api.call(BEGIN, &id(), &request).await;
    assert!(matches!(moved, Err(ClientError::Refused(error)) if error.code == Code::NotFound));
    machine.fakes.volumes.refuse_removal(None);
    until("it is gone", async || {
        api.volumes().await.unwrap().pop().map_or(Ok(()), |it| Err(format!("{it:?}")))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn service_waits_for_missing_data_until_it_returns_or_is_reset() {
    let (mut town, home, by) = with_database(35).await;
    let directory = town.machines[home].fakes.volumes.directories(&id()).pop().unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let api = town.machines[by].api();
    for returns in [true, false] {
        town.machines[home].lose_power().await;
        fs::rename(&directory, elsewhere.path().join("data")).unwrap();
        town.machines[home].revive().await;
        advises(&town, by, "mount its disk").await;
        super::pass(timings().restart_delay(3)).await;
        assert!(api.call(GET, &id(), &()).await.unwrap().missing);
        assert!(town.machines[home].tags().is_empty());

        let stamp = town.machines[by].cluster().volumes[&id()].stamp();
        if returns {
            fs::rename(elsewhere.path().join("data"), &directory).unwrap();
        } else {
            api.call(RESET, &id(), &()).await.unwrap();
        }
        town.settles().await;
        town.agrees().await;
        assert_eq!(town.machines[by].cluster().volumes[&id()].stamp() == stamp, returns);
    }
}

#[tokio::test(start_paused = true)]
async fn plane_ends_the_pause_of_a_dead_daemon_only_after_its_limit() {
    let (mut town, home, _) = with_database(36).await;
    let containers = town.machines[home].fakes.containers.clone();
    let database = containers.running().pop_first().unwrap();
    containers.pause(&database).await.unwrap();
    town.machines[home].kill().await;

    super::pass(timings().backup_pause_max).await;
    assert!(containers.paused("").unwrap().contains(&database));
    until("it is resumed", async || {
        containers.paused("").unwrap().pop_first().map_or(Ok(()), |name| Err(name.to_string()))
    })
    .await;
}
