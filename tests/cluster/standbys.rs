//! A volume with a standby copy survives its node, and moves without losing a write.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use mill_api::standbys::{CONFIRM, FAIL_OVER, PREVIEW, StandbyStatus};
use mill_api::status::PROBLEMS;
use mill_api::transfers::{
    BEGIN, DELETE_REPLACED, REPLACED, REVERT, RevertRequest, TransferKind, TransferRequest, TransferState,
};
use mill_api::{Api, ClientError, volumes};
use mill_drivers_runtime::images::Images as _;
use mill_drivers_storage::volumes::StandbyCopies as _;
use mill_model::NodeName;

use super::test_cluster::TestCluster;
use super::transfers::ended;
use super::until;
use super::volumes::{advises, hint, id};

const DB: &str = r#"
project "shop"
service "db" {
    image "db:1"
    volume "data" path="/data" { standby every="30s"; }
    volume "wal" path="/wal"
}
"#;

/// Returns the machine with the volumes, the one with their copies, and the third.
async fn with_standby(seed: u64) -> (TestCluster, [usize; 3]) {
    deploy(TestCluster::with_cluster(3, seed).await, DB).await
}

async fn deploy(town: TestCluster, config: &str) -> (TestCluster, [usize; 3]) {
    let begun = town.machines[0].begin(config).await;
    town.machines[0].end_of(begun.id).await;
    town.settles().await;
    let home = town.machines.iter().position(|machine| !machine.tags().is_empty()).unwrap();
    fs::write(rows(&town, home), "synced").unwrap();
    let api = town.machines[home].api();
    let first = next_sync(&api, None).await;
    let standby = index(&next_sync(&api, Some(&first)).await.node.unwrap());
    let third = (0..3).find(|other| ![home, standby].contains(other)).unwrap();
    (town, [home, standby, third])
}

fn index(node: &NodeName) -> usize {
    node.as_str().trim_start_matches("node-").parse::<usize>().unwrap() - 1
}

fn rows(town: &TestCluster, machine: usize) -> PathBuf {
    town.machines[machine].fakes.volumes.directories(&id()).pop().unwrap().join("rows")
}

async fn next_sync(api: &Api, after: Option<&StandbyStatus>) -> StandbyStatus {
    until("a sync is committed", async || {
        let standby = api.call(volumes::GET, &id(), &()).await.map_err(|error| error.to_string())?.standby;
        let is_new = |it: &StandbyStatus| it.synced_at > after.and_then(|before| before.synced_at);
        standby.clone().filter(is_new).ok_or_else(|| format!("{standby:?}"))
    })
    .await
}

pub(super) async fn problem(api: &Api, kind: &str) -> String {
    until("the problem is reported", async || {
        let all = api.call(PROBLEMS, &(), &()).await.map_err(|error| error.to_string())?.problems;
        all.iter().find(|it| it.kind == kind).map(|it| it.what.clone()).ok_or_else(|| format!("{all:?}"))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn failover_starts_the_service_on_the_copy_and_the_old_node_keeps_its_data() {
    let (mut town, [home, standby, third]) = with_standby(61).await;
    for (machine, images) in [(standby, 1), (third, 0)] {
        assert_eq!(town.machines[machine].fakes.images.list().await.unwrap().len(), images);
    }
    let api = town.machines[third].api();
    let refused = api.call(FAIL_OVER, &id(), &()).await;
    assert!(
        matches!(&refused, Err(ClientError::Refused(it)) if it.hint.as_ref().unwrap().contains("mill volume move")),
        "{refused:?}"
    );
    let old = rows(&town, home);
    fs::write(&old, "not synced").unwrap();
    town.machines[home].lose_power().await;
    advises(&town, third, "`mill volume failover shop/").await;
    let preview = api.call(PREVIEW, &id(), &()).await.unwrap();
    assert_eq!((preview.volumes.len(), index(&preview.to), preview.may_still_run), (2, standby, false));
    assert!((1..60_000).contains(&preview.lost_ms), "{preview:?}");
    let begun = api.call(FAIL_OVER, &id(), &()).await.unwrap();
    assert_eq!(ended(&api, &begun).await.state, TransferState::Done);
    assert_eq!(fs::read_to_string(rows(&town, standby)).unwrap(), "synced");
    assert_eq!(index(&next_sync(&api, None).await.node.unwrap()), third);

    town.machines[home].revive().await;
    assert!(problem(&api, "volume_diverged").await.contains(&format!("node-{}:", home + 1)));
    town.settles().await;
    assert_eq!([home, standby].map(|machine| town.machines[machine].tags().len()), [0, 1]);
    assert_eq!(fs::read_to_string(old).unwrap(), "not synced");
}

#[tokio::test(start_paused = true)]
async fn move_sends_only_the_changes_to_the_standby_node() {
    let (town, [home, standby, third]) = with_standby(62).await;
    let api = town.machines[third].api();
    fs::write(rows(&town, home).with_file_name("large"), vec![1; 1 << 20]).unwrap();
    next_sync(&api, Some(&next_sync(&api, None).await)).await;
    fs::write(rows(&town, home), "latest").unwrap();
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
    let done = ended(&api, &api.call(BEGIN, &id(), &request).await.unwrap()).await;
    assert_eq!((done.state, index(&done.to)), (TransferState::Done, standby));
    assert!(done.bytes.0 < 10_000, "{done:?}");
    assert_eq!(fs::read_to_string(rows(&town, standby)).unwrap(), "latest");
}

#[tokio::test(start_paused = true)]
async fn stale_copy_is_a_problem_until_its_node_is_back() {
    let (mut town, [_, standby, third]) = with_standby(63).await;
    let api = town.machines[third].api();
    let before = next_sync(&api, None).await;
    town.machines[standby].lose_power().await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(problem(&api, "standby").await.ends_with(&format!("node-{} is down", standby + 1)));
    town.machines[standby].revive().await;
    assert_eq!(next_sync(&api, Some(&before)).await.problem, None);
}

#[tokio::test(start_paused = true)]
async fn missing_volume_keeps_its_copy_and_fails_over_while_its_node_is_up() {
    let (town, [home, standby, third]) = with_standby(64).await;
    let directory = rows(&town, home).parent().unwrap().to_owned();
    fs::remove_dir_all(&directory).unwrap();
    fs::create_dir(&directory).unwrap();
    let api = town.machines[third].api();
    problem(&api, "volume_missing").await;
    assert!(problem(&api, "standby").await.contains("its data is missing"));

    for kind in [TransferKind::Move, TransferKind::Import] {
        let request = TransferRequest {
            kind,
            node: None,
            size: None,
            backup: None,
            together: false,
            except: vec![],
            displaces: false,
            only_new: false,
            clean_task: None,
        };
        assert!(hint(api.call(BEGIN, &id(), &request).await).contains("`mill volume failover shop/data`"));
    }
    let begun = api.call(FAIL_OVER, &id(), &()).await.unwrap();
    assert_eq!(ended(&api, &begun).await.state, TransferState::Done);
    town.settles().await;
    assert_eq!([home, standby].map(|machine| town.machines[machine].tags().len()), [0, 1]);
    assert_eq!(fs::read_to_string(rows(&town, standby)).unwrap(), "synced");
}

#[tokio::test(start_paused = true)]
async fn data_from_before_the_last_sync_overwrites_the_copy_only_after_a_confirmation() {
    let (mut town, [home, standby, third]) = with_standby(70).await;
    let api = town.machines[third].api();
    let state = town.machines[home].cluster();
    let (stamp, old_sync) = (state.volumes[&id()].stamp(), state.last_sync(&id()).unwrap());
    fs::write(rows(&town, home), "newer").unwrap();
    next_sync(&api, Some(&next_sync(&api, Some(&next_sync(&api, None).await)).await)).await;

    town.machines[home].lose_power().await;
    fs::write(rows(&town, home), "synced").unwrap();
    town.machines[home].fakes.volumes.mark_sync(&id(), stamp, old_sync).await.unwrap();
    town.machines[home].revive().await;
    assert!(problem(&api, "volume_missing").await.contains("whose disk was restored"));
    super::pass(Duration::from_secs(120)).await;
    assert!(town.machines[home].tags().is_empty());
    assert_eq!(fs::read_to_string(rows(&town, standby)).unwrap(), "newer");

    let last = next_sync(&api, None).await;
    town.machines[home].api().call(CONFIRM, &id(), &()).await.unwrap();
    town.settles().await;
    next_sync(&api, Some(&next_sync(&api, Some(&last)).await)).await;
    assert_eq!(fs::read_to_string(rows(&town, standby)).unwrap(), "synced");
}

/// Cuts the power of all machines, and boots these. Returns the number of containers that the first runs a minute later.
async fn boot_only(town: &mut TestCluster, machines: &[usize]) -> usize {
    for machine in town.machines.iter_mut().filter(|machine| machine.is_on()) {
        machine.lose_power().await;
    }
    for machine in machines {
        town.machines[*machine].revive().await;
    }
    super::pass(Duration::from_secs(60)).await;
    town.machines[machines[0]].tags().len()
}

#[tokio::test(start_paused = true)]
async fn node_that_boots_without_a_leader_needs_the_standby_node_or_an_operator() {
    // A service with shared volumes is updated start-first, so nothing else makes it wait for a leader.
    for config in [DB.replace("path=", "shared=#true path="), DB.to_owned()] {
        let (mut town, [home, standby, third]) =
            deploy(TestCluster::with_cluster(5, 65).await, &config).await;
        assert_eq!(boot_only(&mut town, &[home, standby]).await, 1);
        assert_eq!(boot_only(&mut town, &[home, third]).await, 0);
        let api = town.machines[home].api();
        problem(&api, "volume_unconfirmed").await;
        api.call(CONFIRM, &id(), &()).await.unwrap();
        until("it runs", async || town.machines[home].tags().pop().ok_or_else(String::new)).await;

        boot_only(&mut town, &(0..5).filter(|other| *other != home).collect::<Vec<_>>()).await;
        let api = town.machines[third].api();
        let begun = api.call(FAIL_OVER, &id(), &()).await.unwrap();
        assert_eq!(ended(&api, &begun).await.state, TransferState::Done);
        assert_eq!(boot_only(&mut town, &[home, standby]).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_volume_returns_from_its_own_data_or_from_its_standby_copy() {
    let (town, [home, standby, third]) = with_standby(69).await;
    let api = town.machines[third].api();
    town.machines[third].end_of(api.undeploy(&id().project).await.unwrap().id).await;
    api.delete_volume(&id()).await.unwrap();
    let kept = api.call(REPLACED, &id(), &()).await.unwrap();
    let places: Vec<_> = kept.iter().map(|data| (index(data.node.as_ref().unwrap()), data.standby)).collect();
    assert_eq!(places, [(standby, true), (home, false)]);

    let revert = async |index: usize| {
        api.call(REVERT, &id(), &RevertRequest { to: kept[index].id, with: [].into() }).await
    };
    assert_eq!(ended(&api, &revert(0).await.unwrap()).await.state, TransferState::Done);
    assert_eq!(fs::read_to_string(rows(&town, standby)).unwrap(), "synced");
    assert!(hint(revert(1).await).contains(&format!("mill volume move shop/data node-{}", home + 1)));

    assert_eq!(api.call(DELETE_REPLACED, &id(), &()).await.unwrap(), kept[1..]);
    assert_eq!(api.call(REPLACED, &id(), &()).await.unwrap(), []);
}
