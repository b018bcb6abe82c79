//! A cloud volume follows its service from node to node, and has one writer at a time (P7).

use mill_api::provider::{ProviderRequest, REMOVE, SET};
use mill_api::secrets::Value;
use mill_api::volumes::{RELEASE, ReleaseRequest};
use mill_control::leader::availability::Layout;
use mill_drivers_storage::cloud::FakeCloud;
use mill_drivers_storage::volumes::Volumes as _;
use mill_model::cloud::{ProviderName, Server, ServerListing};
use mill_model::{Bytes, SecretBox};

use super::test_cluster::TestCluster;
use super::volumes::{advises, id};
use super::{pass, secs, until};

fn config(size: &str) -> String {
    let volume = |name| format!(r#"volume "{name}" path="/{name}" size="{size}" cloud=#true"#);
    format!(r#"service "db" {{ image "db:1"; {}; {}; }}"#, volume("data"), volume("log"))
}

/// Three nodes with the database. Machine `n` is the server `n`, and the last one is in another region.
struct Scene {
    town: TestCluster,
    cloud: FakeCloud,
}

impl Scene {
    async fn new(seed: u64) -> Self {
        let (mut town, cloud) = (TestCluster::of(3, seed), FakeCloud::default());
        for (id, machine) in (0..).zip(&mut town.machines) {
            let server = Server { id, region: if id == 2 { "far" } else { "near" }.to_owned() };
            cloud.add_server(ServerListing {
                server,
                name: String::new(),
                addresses: vec![machine.advertise],
            });
            machine.fakes.cloud = cloud.clone();
            machine.fakes.volumes.be_server(cloud.clone(), id);
        }
        let scene = Self { town: town.form().await, cloud };
        scene.town.machines[0].try_begin(&config("1G")).await.unwrap_err();
        let token = Value::new(SecretBox::new(b"token".to_vec()));
        let request = ProviderRequest { name: ProviderName::DigitalOcean, token, endpoint: None };
        scene.town.machines[0].api().call(SET, &(), &request).await.unwrap();
        scene.deploy("1G").await;
        scene.runs_on(0).await;
        scene
    }

    async fn deploy(&self, size: &str) {
        let machine = &self.town.machines[2];
        machine.end_of(machine.begin(&config(size)).await.id).await;
    }

    /// Waits until only this machine runs the database, and has both volumes.
    async fn runs_on(&self, number: usize) {
        until("it runs there", async || {
            let servers: Vec<_> = self.cloud.all().iter().map(|volume| volume.server).collect();
            let is_there =
                servers == [u64::try_from(number).ok(); 2] && self.town.machines[number].tags().len() == 1;
            is_there
                .then_some(())
                .ok_or_else(|| format!("{servers:?}, {:?}", self.town.machines[2].cluster().volumes))
        })
        .await;
    }

    async fn release(&self, force: bool) -> bool {
        self.town.machines[2].api().call(RELEASE, &id(), &ReleaseRequest { node: None, force }).await.is_ok()
    }
}

#[tokio::test(start_paused = true)]
async fn volumes_leave_a_node_that_is_down_only_when_the_provider_lists_them_as_detached() {
    let mut scene = Scene::new(41).await;
    scene.town.machines[0].kill().await;
    pass(secs(60)).await;
    assert_eq!(
        scene.town.machines[1].fakes.containers.started().len(),
        0,
        "a silent daemon keeps its volumes"
    );
    scene.cloud.ignore_detaches(true);
    scene.town.machines[0].planes.kill();
    advises(&scene.town, 2, "`mill volume release shop/data --force`").await;
    pass(secs(60)).await;
    assert_eq!(scene.town.machines[1].fakes.containers.started().len(), 0);
    scene.cloud.ignore_detaches(false);
    scene.runs_on(1).await;

    scene.town.machines[0].start().await;
    scene.town.settles().await;
    until("the old node has let go", async || {
        let disks = scene.town.machines[0].fakes.volumes.disks();
        disks.is_empty().then_some(()).ok_or_else(|| format!("{disks:?}"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn verdict_counts_only_nodes_that_can_attach_the_volumes() {
    let scene = Scene::new(47).await;
    let obstacles = |away: &[usize]| {
        let cluster = scene.town.machines[2].cluster();
        let id_of =
            |name: String| cluster.nodes.values().find(|it| it.facts.name.as_str() == name).unwrap().facts.id;
        let down = away.iter().map(|number| id_of(format!("node-{}", number + 1))).collect();
        let losses = Layout::new(&cluster, &down).losses(&[id_of("node-3".to_owned())].into());
        format!("{:?}", losses.into_iter().map(|loss| loss.obstacle).collect::<Vec<_>>())
    };
    assert_eq!(obstacles(&[]), "[]");
    let without_near_node = obstacles(&[1]);
    assert!(without_near_node.contains("OtherRegion"), "{without_near_node}");
}

#[tokio::test(start_paused = true)]
async fn container_goes_on_if_its_node_is_back_before_the_provider() {
    let mut scene = Scene::new(42).await;
    scene.cloud.go_down(true);
    scene.town.machines[0].disappear().await;
    advises(&scene.town, 2, "--force").await;
    scene.town.machines[0].start().await;
    scene.town.settles().await;
    scene.cloud.go_down(false);
    pass(secs(60)).await;
    scene.runs_on(0).await;
    assert_eq!(scene.town.machines[0].fakes.containers.started().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn forced_release_needs_no_provider_and_spares_a_node_that_is_up() {
    let mut scene = Scene::new(43).await;
    assert!(!scene.release(true).await);
    scene.cloud.go_down(true);
    scene.town.machines[0].lose_power().await;
    advises(&scene.town, 2, "--force").await;
    assert!(scene.release(true).await);
    scene.cloud.attach_all(Some(1));
    scene.runs_on(1).await;
}

#[tokio::test(start_paused = true)]
async fn volume_that_a_person_has_taken_is_left_alone_and_comes_back_to_a_new_container() {
    let scene = Scene::new(44).await;
    scene.cloud.attach_all(Some(99));
    advises(&scene.town, 2, "Mill keeps retrying").await;
    assert!(scene.cloud.all().iter().all(|volume| volume.server == Some(99)));
    scene.cloud.attach_all(None);
    scene.runs_on(0).await;
    scene.town.settles().await;
    assert_eq!(scene.town.machines[0].fakes.containers.started().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn volumes_grow_leave_a_drained_node_and_are_destroyed_on_request() {
    let scene = Scene::new(45).await;
    let api = scene.town.machines[2].api();
    scene.deploy("2500M").await;
    assert_eq!(
        api.volumes().await.unwrap().iter().map(|it| it.size).collect::<Vec<_>>(),
        [Bytes(3 << 30); 2]
    );
    assert!(scene.release(false).await);
    scene.runs_on(1).await;
    api.drain_node(&"node-2".parse().unwrap()).await.unwrap();
    scene.runs_on(0).await;
    scene.town.settles().await;

    scene.town.machines[2].undeploy().await;
    api.call(REMOVE, &(), &()).await.unwrap_err();
    for volume in api.volumes().await.unwrap() {
        api.delete_volume(&volume.id()).await.unwrap();
    }
    until("the provider has none", async || scene.cloud.all().pop().map_or(Ok(()), |it| Err(it.name))).await;
}
