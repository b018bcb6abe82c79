//! A replica is told to stop only when no node leads connections to it any more.

use mill_model::NodeId;
use mill_model::ports::ServiceTable;
use mill_model::spec::defaults;
use tokio::time::Instant;

use super::test_cluster::TestCluster;
use super::{ms, pass, secs, until};

const SHOP: &str = r#"project "shop"
service "web" { image "registry.test/web:v1"; port 80; route "shop.test"; }
"#;

fn replicas(table: &ServiceTable) -> usize {
    table.values().map(std::collections::BTreeSet::len).sum()
}

#[tokio::test(start_paused = true)]
async fn replica_stops_after_every_node_has_forgotten_it() {
    let town = TestCluster::with_cluster(3, 77).await;
    town.machines.iter().for_each(|machine| machine.fakes.datapath.be_able());
    town.machines[0].deploy(SHOP).await;
    town.settles().await;
    let known =
        || town.machines.iter().map(|machine| replicas(&machine.fakes.datapath.services())).sum::<usize>();
    until(
        "all nodes know the replica",
        async || if known() == 3 { Ok(()) } else { Err(known().to_string()) },
    )
    .await;
    for machine in &town.machines {
        machine.fakes.datapath.slow_down(ms(700));
    }
    town.machines[0].api().undeploy(&"shop".parse().unwrap()).await.unwrap();
    let running = || town.machines.iter().any(|machine| !machine.fakes.containers.running().is_empty());
    until("the replica has stopped", async || {
        let knows = known();
        match running() {
            true => Err(format!("{knows} nodes know it")),
            false => {
                assert_eq!(knows, 0, "nodes still lead connections to it");
                Ok(())
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn replica_stops_when_its_visitors_have_their_answers_or_its_drain_is_over() {
    let town = TestCluster::with_cluster(2, 78).await;
    town.machines.iter().for_each(|machine| machine.fakes.datapath.be_able());
    let running = || town.machines.iter().any(|machine| !machine.fakes.containers.running().is_empty());
    for is_answered in [true, false] {
        town.machines[0].deploy(SHOP).await;
        town.settles().await;
        // The visitor came by the other node.
        let ingress = &town.machines[1].planes.ingress;
        ingress.hold_requests(1);
        let begun = Instant::now();
        town.machines[0].api().undeploy(&"shop".parse().unwrap()).await.unwrap();
        if is_answered {
            pass(secs(4)).await;
            assert!(running(), "a visitor waits for an answer");
            ingress.hold_requests(0);
        }
        until("the replica has stopped", async || if running() { Err(String::new()) } else { Ok(()) }).await;
        let drain = defaults::STOP_DRAIN;
        assert_eq!(begun.elapsed() >= drain, !is_answered, "{:?}", begun.elapsed());
        ingress.hold_requests(0);
        town.settles().await;
    }
}

#[tokio::test(start_paused = true)]
async fn connections_to_a_lost_node_end_on_the_others() {
    let mut town = TestCluster::with_cluster(3, 79).await;
    town.machines.iter().for_each(|machine| machine.fakes.datapath.be_able());
    let begun = town.machines[0].begin(&SHOP.replace("port 80;", "port 80; replicas 3;")).await;
    town.machines[0].end_of(begun.id).await;
    town.settles().await;
    let lost = (town.leader().await + 1) % 3;
    let id = NodeId(u64::try_from(lost).unwrap() + 1);
    let address = town.machines[lost].cluster().nodes[&id].address();
    town.machines[lost].kill().await;
    pass(secs(10)).await;
    assert!(town.machines.iter().all(|machine| machine.fakes.sockets.lost().is_empty()), "its machine is up");
    town.machines[lost].planes.kill();
    for other in (0..3).filter(|other| *other != lost) {
        let ended = || town.machines[other].fakes.sockets.lost();
        until("connections to the lost node end", async || {
            if ended().is_empty() { Err("connections go on".to_owned()) } else { Ok(()) }
        })
        .await;
        assert_eq!(ended(), [address].into());
    }
}
