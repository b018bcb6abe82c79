//! Tests that nodes keep each other as mesh peers while nodes join, leave or are offline.

use std::collections::BTreeMap;
use std::net::IpAddr;

use mill_api::certs::RotateCa;
use mill_api::daemon::InitRequest;
use mill_api::nodes::RemoveQuery;
use mill_drivers_network::mesh::MeshSpec;
use mill_drivers_network::net::FakeNet;
use mill_model::MeshPublicKey;

use super::leaving::is_nobody;
use super::machine::TestNode;
use super::test_cluster::TestCluster;
use super::{ms, pass, secs, until};

fn held(town: &TestCluster, number: usize) -> Option<MeshSpec> {
    town.machines[number].planes.mesh.held()
}

/// Waits until these machines have exactly each other as mesh peers, with their current addresses and keys.
async fn hold_each_other(town: &TestCluster, members: &[usize]) {
    until("they hold each other as peers", async || {
        for own in members {
            let mut others = BTreeMap::<IpAddr, MeshPublicKey>::new();
            for other in members.iter().filter(|other| *other != own) {
                let key = held(town, *other).ok_or("one has no mesh")?.interface.key;
                others.insert([10, 0, 0, u8::try_from(*other).unwrap() + 1].into(), key);
            }
            let peers = held(town, *own).ok_or("one has no mesh")?.peers;
            let peers: BTreeMap<_, _> =
                peers.into_iter().map(|(key, peer)| (peer.endpoint.ip(), key)).collect();
            if peers != others {
                return Err(format!("machine {own} has {peers:?} and not {others:?}"));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn who_joins_is_held_by_all_and_who_leaves_by_nobody() {
    let town = TestCluster::with_cluster(4, 60).await;
    hold_each_other(&town, &[0, 1, 2, 3]).await;
    let node = "node-4".parse().unwrap();
    town.machines[0].api().remove_node(&node, RemoveQuery { force: true }).await.unwrap();
    hold_each_other(&town, &[0, 1, 2]).await;
    is_nobody(&town.machines[3]).await;
    until("who has left has no mesh", async || match held(&town, 3) {
        None => Ok(()),
        Some(held) => Err(format!("{held:?}")),
    })
    .await;
    town.join(3, 1).await.unwrap();
    hold_each_other(&town, &[0, 1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn who_starts_alone_looks_for_the_others_though_it_shows_no_state_yet() {
    let mut town = TestCluster::with_cluster(3, 64).await;
    for machine in &mut town.machines {
        machine.kill().await;
    }
    town.machines[0].start().await;
    pass(ms(500)).await;
    assert_eq!(town.machines[0].known().nodes.len(), 3);
    assert_eq!(town.machines[0].cluster().nodes.len(), 0, "the last writes may be missing");
}

#[tokio::test(start_paused = true)]
async fn who_has_another_address_when_it_is_back_is_held_there() {
    let mut town = TestCluster::with_cluster(3, 63).await;
    town.machines[2].kill().await;
    town.machines[2].advertise = [10, 0, 7, 3].into();
    town.machines[2].start().await;
    until("the others hold it where it is", async || {
        for number in 0..2 {
            let peers = held(&town, number).ok_or("one has no mesh")?.peers;
            if !peers.values().any(|peer| peer.endpoint.ip() == town.machines[2].advertise) {
                return Err(format!("{peers:?}"));
            }
        }
        Ok(())
    })
    .await;
    town.agrees().await;
    let nodes = town.machines[0].api().nodes().await.unwrap();
    assert_eq!(nodes[2].advertise, town.machines[2].advertise);
}

#[tokio::test(start_paused = true)]
async fn an_address_that_was_given_stays_until_the_settings_say_another() {
    let [daemons, given, other] = [7, 8, 9].map(|last| IpAddr::from([10, 0, 7, last]));
    for (is_said, later, expected) in
        [(false, daemons, given), (false, other, given), (true, daemons, given), (true, other, other)]
    {
        let mut machine = TestNode::at("node-1", 66, FakeNet::default(), daemons);
        machine.advertise_said = is_said;
        machine.start().await;
        machine.api().init(&InitRequest { advertise: Some(given), ..InitRequest::default() }).await.unwrap();
        machine.kill().await;
        machine.advertise = later;
        machine.start().await;
        // It may say something else only after a while.
        pass(secs(5)).await;
        assert_eq!(machine.api().nodes().await.unwrap()[0].advertise, expected, "{is_said} {later}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mesh_stays_while_all_daemons_are_dead_and_they_find_each_other_by_it() {
    let mut town = TestCluster::with_cluster(3, 61).await;
    hold_each_other(&town, &[0, 1, 2]).await;
    for power in [false, true] {
        let before: Vec<_> = (0..3).map(|number| held(&town, number)).collect();
        for machine in &mut town.machines {
            match power {
                true => machine.lose_power().await,
                false => machine.kill().await,
            }
        }
        if !power {
            let now: Vec<_> = (0..3).map(|number| held(&town, number)).collect();
            assert_eq!(now, before, "no daemon is needed for it");
        }
        for machine in &mut town.machines {
            machine.start().await;
        }
        town.leader().await;
        town.agrees().await;
        hold_each_other(&town, &[0, 1, 2]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_replaced_with_certificates_one_after_the_other_once_all_are_there() {
    let mut town = TestCluster::with_cluster(3, 62).await;
    hold_each_other(&town, &[0, 1, 2]).await;
    let keys = |town: &TestCluster| -> Vec<MeshPublicKey> {
        (0..3).filter_map(|number| held(town, number)).map(|held| held.interface.key).collect()
    };
    let before = keys(&town);
    town.machines[2].kill().await;
    town.machines[0].api().rotate_ca(&RotateCa { keep_ms: None }).await.unwrap();
    until("a node has said what it will be known by", async || {
        let cluster = town.machines[0].cluster();
        let says = cluster.nodes.values().any(|node| node.facts.mesh_keys.len() > 1);
        says.then_some(()).ok_or_else(|| format!("{:?}", cluster.nodes))
    })
    .await;
    pass(secs(60)).await;
    assert_eq!(keys(&town), before, "one that is away couldn't be told");
    town.machines[2].start().await;
    until("all have other keys", async || match keys(&town) {
        now if now.iter().any(|key| before.contains(key)) => Err(format!("{now:?}")),
        _ => Ok(()),
    })
    .await;
    hold_each_other(&town, &[0, 1, 2]).await;
    town.agrees().await;
}
