use std::time::Duration;

use mill_drivers_network::mesh::{FakeMesh, MeshSpec};

use super::*;
use crate::kit::ActorTree;

fn wanted() -> Arc<MeshSpec> {
    Arc::new(FakeMesh::example(mill_model::mesh::PORT.try_into().unwrap()))
}

async fn carries(mesh: FakeMesh, carry: PlaneMesh) -> (watch::Sender<Arc<Tables>>, ActorTree<Msg>) {
    let (publish, tables) = watch::channel(Arc::new(Tables { mesh: carry, ..Tables::default() }));
    let timings = Arc::new(mill_model::Timings::default());
    let tree = ActorTree::start::<Tunnel>(
        "tunnel",
        Args { mesh: Arc::new(mesh), clone_mark: Default::default(), tables },
        timings,
    )
    .await
    .unwrap();
    tokio::time::sleep(Duration::from_millis(1)).await;
    (publish, tree)
}

#[tokio::test(start_paused = true)]
async fn what_is_there_stays_until_somebody_says_that_it_should_not() {
    let mesh = FakeMesh::default();
    let (publish, tree) = carries(mesh.clone(), PlaneMesh::Mesh(wanted())).await;
    assert_eq!(mesh.held().as_ref(), Some(&*wanted()));
    drop((publish, tree));
    let (publish, _tree) = carries(mesh.clone(), PlaneMesh::Unknown).await;
    assert!(mesh.held().is_some(), "the next process was told nothing yet");
    publish.send_replace(Arc::new(Tables { mesh: PlaneMesh::Nothing, ..Tables::default() }));
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(mesh.held(), None);
}

#[tokio::test(start_paused = true)]
async fn an_interface_that_is_gone_or_refused_is_made_again() {
    let mesh = FakeMesh::default();
    let (_publish, tree) = carries(mesh.clone(), PlaneMesh::Mesh(wanted())).await;
    mesh.be_broken(true);
    mesh.forget();
    let every = mill_model::Timings::default().mesh_every;
    tokio::time::sleep(every * 2).await;
    let told = tree.root().ask(every, Msg::Tell).await.unwrap();
    assert!(told.trouble.is_some_and(|why| why.contains("fake")), "it says why");
    mesh.be_broken(false);
    tokio::time::sleep(every).await;
    assert!(mesh.held().is_some());
    assert_eq!(tree.root().ask(every, Msg::Tell).await.unwrap().trouble, None);
}
