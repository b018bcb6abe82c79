use std::net::IpAddr;
use std::time::Duration;

use mill_drivers_network::net::{Credentials, FakeNet, FakeNetwork};
use mill_fsm::Cluster;
use tokio::sync::watch;

use super::*;
use crate::introspect;
use crate::kit::ActorTree;

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

fn machine(network: &FakeNetwork, node: u64) -> FakeNet {
    let net = network.machine();
    let (certificate, key, authorities) = <(String, String, String)>::default();
    net.set_credentials(&Credentials { node: NodeId(node), certificate, key, authorities }).unwrap();
    net
}

async fn listen(net: &FakeNet) -> ActorTree<Msg> {
    listen_knowing(net, Cluster::default()).await
}

async fn listen_knowing(net: &FakeNet, cluster: Cluster) -> ActorTree<Msg> {
    let routes = Routes::new(introspect::Service::server(|| None));
    let cluster = watch::Sender::new(Arc::new(cluster)).subscribe();
    let args = Args {
        net: Arc::new(net.clone()),
        at: ListenAddress::Advertised(SocketAddr::new(THERE, PORT)),
        routes,
        cluster,
        congestion_factor: watch::channel(1).1,
    };
    ActorTree::start::<Rpc>("rpc", args, Arc::default()).await.unwrap()
}

/// Returns node 2's answer to node 1, or the reason that there is none.
async fn ask(peers: &Peers) -> String {
    let client = introspect::Client::new(peers.to(NodeId(2)).unwrap(), Duration::from_secs(3));
    let error = client.tree().await.unwrap_err();
    std::error::Error::source(&error).unwrap().to_string()
}

#[tokio::test(start_paused = true)]
async fn a_node_answers_over_every_cut_and_restart_by_the_same_way() {
    let network = FakeNetwork::default();
    let (one, two) = (machine(&network, 1), machine(&network, 2));
    let answers = listen(&two).await;
    let cluster = watch::Sender::new(Arc::<Cluster>::default());
    let peers = Peers::new(Arc::new(one), HERE, cluster.subscribe(), watch::channel(1).1, Arc::default());
    assert_eq!(peers.to(NodeId(2)).unwrap_err(), Unknown { node: NodeId(2) });
    peers.heard(NodeId(2), THERE);
    let answer = "the process is starting";
    assert!(ask(&peers).await.contains(answer));
    network.split([NodeId(2)]);
    assert!(!ask(&peers).await.contains(answer));
    network.heal();
    assert!(ask(&peers).await.contains(answer));
    drop(answers);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!ask(&peers).await.contains(answer));
    let _again = listen(&two).await;
    assert!(ask(&peers).await.contains(answer));
}
