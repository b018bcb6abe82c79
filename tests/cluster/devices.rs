//! A node advertises changes of its CDI devices without a restart.

use super::test_cluster::TestCluster;
use super::{pass, secs};

#[tokio::test(start_paused = true)]
async fn device_that_appears_later_is_scheduled_and_its_removal_stops_nothing() {
    let cluster = TestCluster::of(2, 94).form().await;
    let leader = &cluster.machines[0];
    let devices = &cluster.machines[1].fakes.devices;
    pass(secs(10)).await;
    devices.set(vec!["a.org/gpu=0".to_owned()]);
    pass(secs(2)).await;
    let deploy = leader.begin(r#"service "train" { image "r.test/train:1"; device "a.org/gpu" 1; }"#).await;
    leader.end_of(deploy.id).await;
    cluster.settles().await;

    devices.set(vec![]);
    pass(secs(10)).await;
    let state = leader.cluster();
    assert!(state.nodes.values().all(|node| node.facts.offer.devices.is_empty()));
    let alloc = state.allocs.values().find(|alloc| alloc.is_live()).unwrap();
    assert_eq!(alloc.devices, ["a.org/gpu=0"]);
}
