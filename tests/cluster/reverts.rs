//! Tests nodes whose disks are reverted to a snapshot.

use mill_api::backups::REQUEST;
use mill_api::volumes;
use mill_drivers_runtime::containers::Script;
use mill_drivers_storage::disk::FakeDisk;

use super::backups::{back_up, deploy, set_store};
use super::machine::{TestNode, WEB};
use super::standbys::problem;
use super::test_cluster::TestCluster;
use super::volumes::id;
use super::{pass, secs, until};

async fn revert(machine: &mut TestNode, snapshot: &FakeDisk) {
    machine.lose_power().await;
    machine.disk.revert_to(snapshot);
    pass(secs(60)).await;
    machine.start().await;
}

#[tokio::test(start_paused = true)]
async fn reverted_follower_catches_up() {
    let mut cluster = TestCluster::with_cluster(3, 101).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let snapshot = cluster.machines[follower].disk.snapshot();
    let machine = &cluster.machines[leader];
    machine.end_of(machine.begin(WEB).await.id).await;
    cluster.agrees().await;

    revert(&mut cluster.machines[follower], &snapshot).await;
    cluster.agrees().await;
    cluster.settles().await;
}

#[tokio::test(start_paused = true)]
async fn reverted_sole_voter_stops_leading_until_a_state_is_chosen() {
    for (chosen, projects) in [(1, 1), (0, 0)] {
        let mut cluster = TestCluster::with_cluster(2, 102).await;
        let snapshot = cluster.machines[0].disk.snapshot();
        let machine = &cluster.machines[0];
        machine.end_of(machine.begin(WEB).await.id).await;
        cluster.agrees().await;

        revert(&mut cluster.machines[0], &snapshot).await;
        for machine in &cluster.machines {
            assert!(problem(&machine.api(), "restored").await.contains("run `mill recover` on node-2"));
        }
        let secret = "late".parse().unwrap();
        cluster.machines[0].api().set_secret(&secret, b"x".to_vec().into()).await.unwrap_err();
        assert_eq!(cluster.machines[0].cluster().projects.len(), 0);

        cluster.machines[chosen].api().recover().await.unwrap();
        cluster.agrees().await;
        assert_eq!(cluster.machines[0].cluster().projects.len(), projects);
        cluster.settles().await;
    }
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_single_server_writes_no_backups_until_it_is_given_the_store() {
    let mut cluster = TestCluster::with_cluster(1, 103).await;
    let machine = &mut cluster.machines[0];
    let store = deploy(machine, Script::default()).await;
    let api = machine.api();
    back_up(&api, &id()).await;
    let snapshot = machine.disk.snapshot();
    pass(secs(60)).await;
    back_up(&api, &id()).await;

    machine.lose_power().await;
    machine.start().await;
    machine.shown_first().await;
    pass(secs(10)).await;
    assert_eq!(back_up(&api, &id()).await.failure, None, "a reboot is no revert");

    revert(machine, &snapshot).await;
    until("a backup is refused", async || {
        api.call(REQUEST, &id(), &()).await.map_err(|error| error.to_string())?;
        pass(secs(10)).await;
        let status = api.call(volumes::GET, &id(), &()).await.unwrap().backup.unwrap_or_default();
        let is_refused = status.failure.as_ref().is_some_and(|it| it.contains("this server is a clone"));
        is_refused.then_some(()).ok_or_else(|| format!("{status:?}"))
    })
    .await;
    set_store(&api, &store).await;
    assert_eq!(back_up(&api, &id()).await.failure, None);
}
