use std::sync::Mutex;
use std::time::Duration;

use mill_drivers_network::mesh::FakeMesh;
use mill_fsm::Cluster;
use mill_model::networks::MESH;
use mill_model::{Networks, NodeId};

use super::*;
use crate::examples;
use crate::kit::ActorTree;

const SOON: Duration = Duration::from_millis(1);

fn cluster(nodes: u64) -> Arc<Cluster> {
    Arc::new(examples::cluster(nodes, Networks { mesh: Some(MESH), ..Networks::default() }))
}

/// Node 2, which was told of two others when it was taken in, and what the plane was told last.
async fn node(mesh: FakeMesh, published: &PublishedState) -> (ActorTree<Msg>, Arc<Mutex<Option<PlaneMesh>>>) {
    node_that(false, mesh, published).await
}

async fn node_that(
    had_state: bool,
    mesh: FakeMesh,
    published: &PublishedState,
) -> (ActorTree<Msg>, Arc<Mutex<Option<PlaneMesh>>>) {
    let identity = Identity {
        node: NodeId(2),
        name: "node-2".parse().unwrap(),
        cluster: "c0ffee0123".to_owned(),
        advertise: [10, 0, 0, 2].into(),
        instead_of: None,
        mesh: Some(InterfaceAddress { address: [10, 99, 0, 2].into(), prefix: 16 }),
        peers: cluster(3).mesh_peers().collect(),
    };
    let told: Arc<Mutex<Option<PlaneMesh>>> = Arc::default();
    let telling = Arc::clone(&told);
    let plane = Recipient::new(move |carry| {
        *telling.lock().unwrap() = Some(carry);
        Ok(())
    });
    let keys = watch::Sender::new(vec![MeshPublicKey::new([2; 32])]).subscribe();
    let args = Args { mesh: Arc::new(mesh), identity, had_state, keys, published: published.clone(), plane };
    let tree = ActorTree::start::<Mesh>("mesh", args, Arc::default()).await.unwrap();
    tokio::time::sleep(SOON).await;
    (tree, told)
}

fn peers(wanted: &MeshSpec) -> Vec<String> {
    wanted.peers.values().map(|peer| peer.endpoint.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_node_hears_those_it_was_told_of_until_it_has_the_state() {
    let (mesh, published) = (FakeMesh::with_module(), PublishedState::default());
    let (_tree, told) = node(mesh.clone(), &published).await;
    let held = mesh.held().unwrap();
    assert_eq!(peers(&held), ["10.0.0.1:51820", "10.0.0.3:51820"]);
    let addresses: Vec<String> = held.interface.addresses.iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.99.0.2/16", "fdc0:ffee:123::2/64"]);
    assert_eq!(*told.lock().unwrap(), Some(PlaneMesh::Nothing), "the plane carries nothing then");
    published.known.send_replace(cluster(4));
    tokio::time::sleep(SOON).await;
    assert_eq!(peers(&mesh.held().unwrap()), ["10.0.0.1:51820", "10.0.0.3:51820", "10.0.0.4:51820"]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_had_the_state_changes_nothing_until_it_has_read_it() {
    let (mesh, published) = (FakeMesh::with_module(), PublishedState::default());
    let (_tree, told) = node_that(true, mesh.clone(), &published).await;
    assert_eq!((mesh.held(), told.lock().unwrap().take()), (None, None), "it knew others than at first");
    published.known.send_replace(cluster(4));
    tokio::time::sleep(SOON).await;
    assert_eq!(peers(&mesh.held().unwrap()).len(), 3);

    let (mesh, published) = (FakeMesh::with_module(), PublishedState::default());
    let _node = node_that(true, mesh.clone(), &published).await;
    tokio::time::sleep(Timings::default().peer_silence).await;
    assert_eq!(peers(&mesh.held().unwrap()).len(), 2, "its disk is lost, and the others have the state");
}

#[tokio::test(start_paused = true)]
async fn without_wireguard_in_the_kernel_the_plane_is_told_again_and_again() {
    let (mesh, published) = (FakeMesh::default(), PublishedState::default());
    published.known.send_replace(cluster(3));
    let (tree, told) = node(mesh.clone(), &published).await;
    let carried = |told: &Mutex<Option<PlaneMesh>>| match told.lock().unwrap().take() {
        Some(PlaneMesh::Mesh(wanted)) => peers(&wanted),
        other => panic!("{other:?}"),
    };
    assert_eq!(carried(&told), ["10.0.0.1:51820", "10.0.0.3:51820"]);
    tokio::time::sleep(Timings::default().mesh_every + SOON).await;
    assert_eq!(carried(&told).len(), 2);
    assert_eq!(mesh.held(), None, "the daemon touches nothing itself");
    let answer = tree.root().ask(SOON, Msg::Tell).await.unwrap();
    assert!(answer.peers.is_none() && answer.kind == MeshBackend::Userspace);
}

#[tokio::test(start_paused = true)]
async fn narrow_path_is_reported_until_it_takes_full_packets_again() {
    let (mesh, published) = (FakeMesh::default(), PublishedState::default());
    published.known.send_replace(cluster(3));
    let (tree, _told) = node(mesh.clone(), &published).await;
    let mtus = async || {
        tokio::time::sleep(Timings::default().mesh_paths_every + SOON).await;
        tree.root().ask(SOON, Msg::Tell).await.unwrap().mtus
    };
    mesh.narrow([10, 99, 0, 3].into(), 1344);
    assert_eq!(mtus().await, [([10, 99, 0, 3].into(), 1344)].into());
    mesh.narrow([10, 99, 0, 3].into(), mesh::MTU);
    assert_eq!(mtus().await, [].into());
}

#[tokio::test(start_paused = true)]
async fn an_interface_that_somebody_removes_is_made_again() {
    let (mesh, published) = (FakeMesh::with_module(), PublishedState::default());
    published.known.send_replace(cluster(3));
    let (tree, _told) = node(mesh.clone(), &published).await;
    mesh.be_broken(true);
    mesh.forget();
    tokio::time::sleep(Timings::default().mesh_every * 2).await;
    let answer = tree.root().ask(SOON, Msg::Tell).await.unwrap();
    assert!(answer.trouble.is_some_and(|why| why.contains("fake")));
    mesh.be_broken(false);
    tokio::time::sleep(Timings::default().mesh_every).await;
    assert!(mesh.held().is_some());
}
