//! Nodes are emptied, removed, and gone for good; what ran on them runs elsewhere.

use mill_api::daemon::DaemonState;
use mill_api::nodes::RemoveQuery;
use mill_api::{ClientError, Code};
use mill_model::{NodeName, Timings};

use super::machine::{TestNode, WEB};
use super::test_cluster::TestCluster;
use super::{pass, secs, until};

const FORCE: RemoveQuery = RemoveQuery { force: true };

fn name(number: usize) -> NodeName {
    format!("node-{}", number + 1).parse().unwrap()
}

async fn running(count: usize, seed: u64) -> TestCluster {
    let town = TestCluster::with_cluster(count, seed).await;
    let begun = town.machines[0].begin(&WEB.replace("replicas 2", "replicas 3")).await;
    assert_eq!(town.machines[0].end_of(begun.id).await.state.as_str(), "succeeded");
    town.settles().await;
    town
}

/// Waits until a machine belongs to no cluster and runs nothing. Returns the machine's report about it.
pub(super) async fn is_nobody(machine: &TestNode) -> String {
    until("it belongs to no cluster", async || {
        let daemon = machine.api().daemon().await.map_err(|error| error.to_string())?;
        match daemon.state == DaemonState::Idle && machine.fakes.containers.running().is_empty() {
            true => Ok(()),
            false => Err(format!("{:?} {:?}", daemon.state, machine.fakes.containers.running())),
        }
    })
    .await;
    assert!(!machine.is_marked_as_member());
    match machine.api().status().await {
        Err(ClientError::Refused(refused)) => refused.reason.unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_deploy_succeeds_while_one_of_three_is_away_and_nothing_is_doubled_when_it_is_back() {
    let mut town = running(3, 30).await;
    for round in 0..3 {
        let away = (town.leader().await + round) % 3;
        town.machines[away].kill().await;
        let by = town.leader().await;
        let tag = format!("r{round}");
        let begun =
            town.machines[by].begin(&WEB.replace("replicas 2", "replicas 3").replace("v1", &tag)).await;
        let ended = town.machines[by].end_of(begun.id).await;
        assert_eq!(ended.state.as_str(), "succeeded", "{ended:#?}");
        town.machines[away].start().await;
        town.settles().await;
        let tags: Vec<String> = town.machines.iter().flat_map(TestNode::tags).collect();
        assert_eq!(tags, [tag.clone(), tag.clone(), tag]);
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_stay_behind_a_silent_daemon_for_minutes_and_then_move() {
    let mut town = running(3, 35).await;
    let leader = town.leader().await;
    let silent = (leader + 1) % 3;
    let node = town.machines[leader].cluster().node_named(&name(silent)).unwrap().facts.id;
    town.machines[silent].kill().await;
    let wanted_there =
        || town.machines[leader].cluster().allocs_on(node).filter(|alloc| alloc.is_wanted()).count();
    pass(Timings::default().unsupervised_deadline.saturating_sub(secs(10))).await;
    assert_eq!(wanted_there(), 1);
    pass(secs(60)).await;
    assert_eq!(wanted_there(), 0);
    assert_eq!(town.machines.iter().flat_map(TestNode::tags).count(), 4, "the old replica still runs");
}

#[tokio::test(start_paused = true)]
async fn a_node_is_emptied_removed_and_joins_again_as_a_new_one() {
    let town = running(3, 31).await;
    let first = town.leader().await;
    for (round, leaves) in (first..first + 3).map(|number| number % 3).enumerate() {
        let (by, node) = ((leaves + 1) % 3, name(leaves));
        let api = town.machines[by].api();
        let refused = api.remove_node(&node, RemoveQuery::default()).await;
        let runs = !town.machines[leaves].fakes.containers.running().is_empty();
        assert_eq!(matches!(refused, Err(ClientError::Refused(why)) if why.code == Code::Conflict), runs);
        if runs {
            api.drain_node(&node).await.unwrap();
            until("it is empty", async || {
                let allocs = api.nodes().await.unwrap()[leaves].allocs;
                if allocs == 0 { Ok(()) } else { Err(allocs.to_string()) }
            })
            .await;
            api.remove_node(&node, RemoveQuery::default()).await.unwrap();
        }
        let was = is_nobody(&town.machines[leaves]).await;
        assert!(was.starts_with(&format!("it was {node} of cluster")), "{was}");
        assert_eq!(town.machines[by].cluster().nodes.len(), 2, "{round}");
        let events = serde_json::to_string(&api.events(None).await.unwrap()).unwrap();
        assert!(!events.contains("unknown-node"), "{events}");
        town.join(leaves, by).await.unwrap();
        town.agrees().await;
        town.settles().await;
    }
    let ids: Vec<u64> = town.machines[0].cluster().nodes.keys().map(|id| id.0).collect();
    assert_eq!(ids, [4, 5, 6], "no number is given twice");
}

#[tokio::test(start_paused = true)]
async fn removal_is_refused_if_another_voter_has_just_died() {
    let mut town = running(3, 34).await;
    let leader = town.leader().await;
    let dead = (leader + 1) % 3;
    let living = (leader + 2) % 3;
    town.machines[dead].kill().await;
    let api = town.machines[leader].api();
    let refused = api.remove_node(&name(living), FORCE).await;
    assert!(matches!(&refused, Err(ClientError::Refused(why)) if why.code == Code::Conflict), "{refused:?}");
    api.remove_node(&name(dead), FORCE).await.unwrap();
    assert_eq!(town.machines[leader].cluster().nodes.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn one_that_was_removed_while_it_was_away_is_told_so_when_it_is_back() {
    for seed in [32, 33] {
        let mut town = running(3, seed).await;
        let away = (town.leader().await + 1 + usize::from(seed == 33)) % 3;
        let by = (0..3).find(|number| *number != away).unwrap();
        town.machines[away].kill().await;
        // Its next daemon doesn't know one of its containers.
        let fakes = &town.machines[away].fakes;
        if let Some(container) = fakes.containers.running().first() {
            fakes.records.forget(&container.alloc);
        }
        town.machines[by].api().remove_node(&name(away), FORCE).await.unwrap();
        until("others run it", async || {
            let healthy = town.machines[by].cluster().allocs.values().filter(|alloc| alloc.is_live()).count();
            if healthy == 3 { Ok(()) } else { Err(healthy.to_string()) }
        })
        .await;
        town.machines[away].start().await;
        is_nobody(&town.machines[away]).await;
        town.join(away, by).await.unwrap();
        town.agrees().await;
        town.settles().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_killed_while_it_leaves_is_nobody_all_the_same() {
    for steps in (0..60).step_by(6) {
        let mut town = running(3, 40 + steps).await;
        let leaves = town.leader().await;
        let by = (leaves + 1) % 3;
        town.machines[by].api().remove_node(&name(leaves), FORCE).await.unwrap();
        for _ in 0..steps {
            pass(super::ms(10)).await;
        }
        town.machines[leaves].kill().await;
        town.machines[leaves].start().await;
        is_nobody(&town.machines[leaves]).await;
    }
}
