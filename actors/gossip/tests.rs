use std::time::Duration;

use mill_drivers_network::net::{Credentials, FakeNetwork};
use mill_drivers_pki::seal::ClusterKey;
use mill_drivers_system::random::SeededRandom;
use mill_model::{Networks, Timings};

use super::*;
use crate::channels::pairs_apart;
use crate::examples::{cluster, facts};
use crate::kit::ActorTree;

struct Node {
    tree: Option<ActorTree<Msg>>,
    args: Args,
}

impl Node {
    async fn start(&mut self) {
        let tree = ActorTree::start::<Gossip>("gossip", self.args.clone(), Arc::default());
        self.tree = Some(tree.await.unwrap());
    }
}

fn seal(key: &ClusterKey) -> watch::Receiver<DatagramSeal> {
    watch::Sender::new(DatagramSeal::of(key)).subscribe()
}

async fn nodes(network: &FakeNetwork, count: u64, key: &ClusterKey) -> Vec<Node> {
    let mut nodes = vec![];
    for id in 1..=count {
        let net = network.machine();
        let (certificate, key_pem, authorities) = <(String, String, String)>::default();
        net.set_credentials(&Credentials { node: NodeId(id), certificate, key: key_pem, authorities })
            .unwrap();
        let published = PublishedState::default();
        published.known.send_replace(Arc::new(cluster(count, Networks::default())));
        let args = Args {
            net: Arc::new(net),
            at: ListenAddress::Advertised(SocketAddr::new(facts(id).advertise, PORT)),
            node: NodeId(id),
            seal: seal(key),
            random: Arc::new(SeededRandom::new(id)),
            published,
            seen: watch::Sender::default(),
        };
        let mut node = Node { tree: None, args };
        node.start().await;
        nodes.push(node);
    }
    nodes
}

fn standing(node: &Node, of: u64) -> Option<Liveness> {
    node.args.seen.borrow().get(&NodeId(of)).map(|peer| peer.standing)
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_gone_is_down_to_all_within_seconds_and_alive_when_it_is_back() {
    let network = FakeNetwork::default();
    let mut nodes = nodes(&network, 5, &ClusterKey::generate()).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let told = nodes[0].args.seen.borrow()[&NodeId(3)].told.clone();
    let mesh = nodes[0].args.published.known.borrow().mesh_digest();
    assert_eq!(told, Some(GossipFacts { level: LEVEL, mesh, unreached: vec![], is_runtime_silent: false }));
    assert!(nodes.iter().all(|node| node.args.published.down.borrow().is_empty()));
    nodes[2].tree = None;
    tokio::time::sleep(Duration::from_secs(3)).await;
    for other in [0, 1, 3, 4] {
        assert_eq!(standing(&nodes[other], 3), Some(Liveness::Down), "{other}");
        assert_eq!(nodes[other].args.published.down.borrow().keys().collect::<Vec<_>>(), [&NodeId(3)]);
    }
    nodes[2].start().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    for other in [0, 1, 3, 4] {
        assert_eq!(standing(&nodes[other], 3), Some(Liveness::Alive), "{other}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_a_container_runtime_is_known_to_the_others() {
    let network = FakeNetwork::default();
    let nodes = nodes(&network, 3, &ClusterKey::generate()).await;
    let known =
        |node: &Node| node.args.published.silent_runtimes.borrow().iter().copied().collect::<Vec<_>>();
    for (is_silent, expected) in [(true, vec![NodeId(3)]), (false, vec![])] {
        nodes[2].args.published.is_runtime_silent.send_replace(is_silent);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!((known(&nodes[0]), known(&nodes[1])), (expected.clone(), expected));
    }
}

#[test]
fn pairs_are_those_of_living_nodes_that_one_of_them_reports() {
    let peer = |node: u64, standing, facts: &str| {
        let told = Some(serde_json::from_str(facts).unwrap());
        (
            NodeId(node),
            PeerHealth { standing, since: Instant::now(), is_direct: true, round_trip: None, told },
        )
    };
    let seen = PeerMap::new(BTreeMap::from([
        peer(2, Liveness::Alive, r#"{"level":7,"unreached":[1,4,5]}"#),
        peer(3, Liveness::Alive, r#"{"level":7}"#),
        peer(4, Liveness::Alive, r#"{"level":7,"unreached":[2]}"#),
        peer(5, Liveness::Down, r#"{"level":7,"unreached":[3]}"#),
    ]));
    assert_eq!(pairs_apart(&seen), [(NodeId(1), NodeId(2)), (NodeId(2), NodeId(4))].into());
}

#[tokio::test(start_paused = true)]
async fn who_has_not_the_clusters_key_is_not_there() {
    let network = FakeNetwork::default();
    let mut ours = nodes(&network, 2, &ClusterKey::generate()).await;
    ours[1].args.seal = seal(&ClusterKey::generate());
    ours[1].tree = None;
    ours[1].start().await;
    tokio::time::sleep(Timings::default().gossip_suspicion * 5).await;
    assert_eq!(standing(&ours[0], 2), Some(Liveness::Down));
}
