//! The leader judges a new version by the requests at all nodes, also after a change of leaders.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mill_api::deploys::{Deploy, DeployRequest, DeployState, ServiceOutcome};
use mill_model::DeployId;

use super::test_cluster::TestCluster;
use super::{ms, pass, secs, until};

const SHOP: &str = r#"service "web" {
    image "r.test/web:VERSION"
    port 8080
    replicas 2
    route "shop.test"
    update UPDATE
}"#;

/// The status and the duration of a version's responses.
type Responses = (u16, Duration);

const GOOD: Responses = (200, ms(3));

async fn running(seed: u64) -> TestCluster {
    let town = TestCluster::with_cluster(3, seed).await;
    town.machines.iter().for_each(|machine| machine.fakes.datapath.be_able());
    let id = begin(&town, "v1", "parallel=1", None).await;
    town.machines[0].end_of(id).await;
    town
}

async fn begin(town: &TestCluster, version: &str, update: &str, watch: Option<Duration>) -> DeployId {
    let config = SHOP.replace("VERSION", version).replace("UPDATE", update);
    let request = DeployRequest { watch, ..DeployRequest::new(config, "mill.kdl", "shop".parse().unwrap()) };
    town.machines[0].api().deploy(&request).await.unwrap().id
}

/// Has visitors come in at one node until the deploy is over.
async fn visit(town: &TestCluster, node: usize, id: DeployId, new: Responses, old: Responses) -> Deploy {
    let machine = &town.machines[node];
    for _ in 0..300 {
        let cluster = machine.cluster();
        for alloc in cluster.allocs.values().filter(|alloc| alloc.is_wanted()) {
            let (status, took) = if alloc.deploy == id { new } else { old };
            for address in mill_control::ingress::addresses(&cluster, alloc).unwrap() {
                machine.planes.ingress.answer(address, status, took, 5);
            }
        }
        match machine.api().deploy_status(id).await {
            Ok(deploy) if deploy.state.is_over() => return deploy,
            _ => pass(secs(1)).await,
        }
    }
    panic!("deploy #{id} never ends");
}

fn reason(deploy: &Deploy) -> &str {
    match &deploy.services[0].outcome {
        ServiceOutcome::RolledBack { reason } => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn canary_is_promoted_unless_it_is_worse_than_the_old_replicas() {
    let town = running(91).await;
    let (follower, update) = ((town.leader().await + 1) % 3, "canary=1 promote-after=\"20s\"");
    for (version, new, word) in
        [("v2", (500, ms(3)), "failed, and 0 of"), ("v3", (200, secs(1)), "more than 50 ms")]
    {
        let id = begin(&town, version, update, None).await;
        let deploy = visit(&town, follower, id, new, GOOD).await;
        assert!(reason(&deploy).contains(word), "{deploy:?}");
    }
    let (id, outage) = (begin(&town, "v4", update, None).await, (503, secs(1)));
    assert_eq!(visit(&town, follower, id, outage, outage).await.state, DeployState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn canary_waits_while_a_node_reports_no_requests() {
    let town = running(94).await;
    let id = begin(&town, "v2", "canary=1 promote-after=\"20s\"", None).await;
    let is_on_trial = async || {
        let deploy = town.machines[0].api().deploy_status(id).await.unwrap();
        if deploy.trials.is_empty() { Err(format!("{deploy:?}")) } else { Ok(()) }
    };
    until("the canary is on trial", is_on_trial).await;
    let planes = &town.machines[(town.leader().await + 1) % 3].planes;
    planes.is_broken.store(true, Ordering::Relaxed);
    planes.kill();
    pass(secs(60)).await;
    is_on_trial().await.unwrap();
    planes.is_broken.store(false, Ordering::Relaxed);
    assert_eq!(visit(&town, 0, id, GOOD, GOOD).await.state, DeployState::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn new_leader_goes_on_with_a_watch() {
    let mut town = running(92).await;
    let id = begin(&town, "v2", "parallel=1", Some(secs(120))).await;
    let is_watched = async || {
        let deploy = town.machines[0].api().deploy_status(id).await.unwrap();
        if deploy.trials.is_empty() { Err(format!("{deploy:?}")) } else { Ok(()) }
    };
    until("the deploy is watched", is_watched).await;
    let leader = town.leader().await;
    town.machines[leader].kill().await;
    let deploy = visit(&town, (leader + 1) % 3, id, (500, ms(3)), GOOD).await;
    assert!(reason(&deploy).ends_with("requests to the new version failed"), "{deploy:?}");
}
