use std::net::SocketAddr;
use std::sync::Mutex;

use futures::stream;
use mill_drivers_network::net::{Credentials, FakeNet, FakeNetwork, ListenAddress, Net as _};
use mill_rpc::v1::log_client::LogClient;
use tonic::Code;
use tonic::service::Routes;
use tonic::transport::Channel;

use super::*;
use crate::kit::{Actor, ActorContext, ActorTree, Crash};
use crate::rpc::{self, PORT, Rpc};

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

/// Stands where the log does, and keeps what states it is told of.
struct Ear(ReceivedStates);

type ReceivedStates = Arc<Mutex<Vec<Vec<u8>>>>;

impl Actor for Ear {
    type Msg = Msg;
    type Args = ReceivedStates;

    async fn start(_: &ActorContext<Self>, args: ReceivedStates) -> Result<Self, Crash> {
        Ok(Self(args))
    }

    async fn handle(&mut self, _: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        if let Msg::HeardState { state, reply, .. } = msg {
            self.0.lock().unwrap().push(state);
            reply.send(());
        }
        Ok(())
    }

    fn observe(&self) -> serde_json::Value {
        serde_json::Value::Null
    }
}

fn machine(network: &FakeNetwork, node: u64) -> FakeNet {
    let net = network.machine();
    let (certificate, key, authorities) = <(String, String, String)>::default();
    net.set_credentials(&Credentials { node: NodeId(node), certificate, key, authorities }).unwrap();
    net
}

/// Offers a state to the node and returns how much of it the node has.
async fn offer(client: &mut LogClient<Channel>, state: &[u8]) -> u64 {
    let (message, digest) = (Bytes::from_static(b"announced"), Sha256::digest(state).to_vec().into());
    let offer = OfferStateRequest { message, length: state.len() as u64, digest };
    client.offer_state(offer).await.unwrap().into_inner().held
}

async fn send(client: &mut LogClient<Channel>, parts: &[&[u8]]) -> Result<(), Code> {
    let parts: Vec<_> =
        parts.iter().map(|part| SendStateRequest { part: Bytes::copy_from_slice(part) }).collect();
    client.send_state(stream::iter(parts)).await.map(drop).map_err(|status| status.code())
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_line_breaks_is_sent_on_from_there() {
    let network = FakeNetwork::default();
    let (one, two) = (machine(&network, 1), machine(&network, 2));
    let cluster = watch::Sender::new(Arc::<Cluster>::default());
    let heard = ReceivedStates::default();
    let log = ActorTree::start::<Ear>("raft", Arc::clone(&heard), Arc::default()).await.unwrap();
    let peers =
        Peers::new(Arc::new(two.clone()), THERE, cluster.subscribe(), watch::channel(1).1, Arc::default());
    let service = Service::server(log.root(), peers, cluster.subscribe(), Arc::default());
    let at = ListenAddress::Advertised(SocketAddr::new(THERE, PORT));
    let args = rpc::Args {
        net: Arc::new(two),
        at,
        routes: Routes::new(service),
        cluster: cluster.subscribe(),
        congestion_factor: watch::channel(1).1,
    };
    let _rpc = ActorTree::start::<Rpc>("rpc", args, Arc::default()).await.unwrap();
    let peers = Peers::new(Arc::new(one), HERE, cluster.subscribe(), watch::channel(1).1, Arc::default());
    peers.heard(NodeId(2), THERE);
    let client = &mut LogClient::new(peers.to(NodeId(2)).unwrap());

    assert_eq!(send(client, &[b"what?"]).await, Err(Code::FailedPrecondition), "nothing was offered");
    assert_eq!(offer(client, b"one state").await, 0);
    assert_eq!(send(client, &[b"one", b" "]).await, Err(Code::Aborted), "the rest never came");
    assert_eq!(offer(client, b"one state").await, 4);
    assert_eq!(send(client, &[b"state"]).await, Ok(()));
    assert_eq!(*heard.lock().unwrap(), [b"one state"]);

    assert_eq!(offer(client, b"another").await, 0, "of that one nothing is here");
    assert_eq!(send(client, &[b"anothe?"]).await, Err(Code::DataLoss));
    assert_eq!(offer(client, b"another").await, 0);
    assert_eq!(send(client, &[b"another", b"!"]).await, Err(Code::OutOfRange));
    assert_eq!(heard.lock().unwrap().len(), 1);
}
