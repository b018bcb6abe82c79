//! Tests grants of bind mounts, and the mounts of project-scoped tokens.

use mill_api::deploys::{DeployRequest, MountGrant};
use mill_api::plan::WarningCode;
use mill_api::{Api, ClientError, Code};
use mill_fsm::{Admission, Command};
use mill_model::NodeId;
use mill_model::node::{NodeFacts, NodeOffer};
use mill_model::spec::MountAccess;

use super::test_api::TestApi;
use super::world::{World, workload};

fn request(project: &str, service: &str, fields: &str) -> DeployRequest {
    let source = format!("service \"{service}\" {{ image \"r.test/web:1\"; {fields} }}");
    DeployRequest::new(source, "mill.kdl", project.parse().unwrap())
}

/// A client that may deploy only the project `shop`.
async fn scoped(room: &TestApi) -> Api {
    let request =
        serde_json::from_str(r#"{"name": "ci", "role": "deployer", "projects": ["shop"]}"#).unwrap();
    room.remote(room.api().create_token(&request).await.unwrap().token).await
}

async fn refusal(room: &TestApi, api: &Api, request: &DeployRequest) -> Option<Code> {
    let answer = api.deploy(request).await;
    room.settle();
    match answer.err()? {
        ClientError::Refused(refusal) => Some(refusal.code),
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn granted_mount_stays_with_its_service_and_cannot_be_widened() {
    let room = TestApi::new(World::new()).await;
    let token = scoped(&room).await;
    let mount = "mount \"/\" path=\"/host\" read-only=#true";
    let grant = MountGrant {
        service: "web".parse().unwrap(),
        source: "/".to_owned(),
        resolved: "/".to_owned(),
        local: false,
    };
    let granting = DeployRequest { grants: vec![grant], ..request("shop", "web", mount) };
    assert_eq!(refusal(&room, &token, &granting).await, Some(Code::Forbidden));
    assert_eq!(refusal(&room, &room.api(), &granting).await, None);

    assert_eq!(refusal(&room, &token, &request("shop", "web", &format!("{mount}; user \"1\""))).await, None);
    assert_eq!(room.api().services().await.unwrap()[0].healthy, 1);
    for wider in [request("shop", "other", mount), request("shop", "web", "mount \"/\" path=\"/host\"")] {
        assert_eq!(refusal(&room, &token, &wider).await, Some(Code::BadConfig), "{}", wider.source);
    }
    let propagating = request("shop", "web", &format!("{mount} propagation=\"rslave\""));
    for (api, is_ignored) in [(&token, true), (&room.api(), false), (&token, false)] {
        let warnings = api.deploy(&propagating).await.unwrap().warnings;
        room.settle();
        assert_eq!(warnings.iter().any(|warning| warning.code == WarningCode::MountPropagation), is_ignored);
    }
}

#[tokio::test]
async fn scoped_token_mounts_no_data_of_other_projects_even_if_the_node_allows_all() {
    let room = TestApi::new(World::new()).await;
    let token = scoped(&room).await;
    room.act(|world| {
        let facts = world.cluster.nodes.values().next().unwrap().facts.clone();
        let offer = NodeOffer { mounts: vec!["/".to_owned()], ..NodeOffer::default() };
        world.apply(Command::RegisterNode(NodeFacts { offer, ..facts })).unwrap();
    });
    let mounting =
        |project, source| request(project, "web", &format!("mount \"{source}\" path=\"/a\" read-only=#true"));
    for other in [mounting("blog", "/srv/blog"), mounting("metrics", "/")] {
        assert_eq!(refusal(&room, &room.api(), &other).await, None);
    }
    for source in
        ["/", "/var//lib", "/var/lib/mill/volumes", "/run/containerd", "/proc/1", "/srv", "/srv/blog/x"]
    {
        assert_eq!(
            refusal(&room, &token, &mounting("shop", source)).await,
            Some(Code::Forbidden),
            "{source}"
        );
    }
    assert_eq!(refusal(&room, &token, &mounting("shop", "/srv/shop")).await, None);
    let spec = room.act(|world| world.cluster.projects[&workload("shop/web").project].spec());
    assert_eq!(spec.services[0].container.options.mounts[0].access, MountAccess::Restricted);

    assert_eq!(refusal(&room, &room.api(), &mounting("shop", "/srv")).await, None);
    assert_eq!(refusal(&room, &token, &mounting("shop", "/srv")).await, None, "a deployed mount stays");
}

#[tokio::test]
async fn local_path_of_a_service_whose_volume_is_elsewhere_is_refused_with_the_move_as_remedy() {
    let room = TestApi::new(World::new()).await;
    room.act(|world| {
        let facts = world.cluster.nodes.values().next().unwrap().facts.clone();
        let other = NodeFacts {
            id: NodeId(2),
            name: "node-2".parse().unwrap(),
            advertise: [10, 0, 0, 2].into(),
            ..facts
        };
        let labels = mill_model::Labels::default();
        let admission = Admission { key: [2; 32], facts: other.clone(), labels, replaces: None, token: None };
        world.apply(Command::AdmitNode(admission)).unwrap();
        world.apply(Command::RegisterNode(other)).unwrap();
    });
    let volume = "volume \"data\" path=\"/data\"";
    let first = request("shop", "web", &format!("{volume}; place node=\"node-2\""));
    assert_eq!(refusal(&room, &room.api(), &first).await, None);
    let state = room.api().project_state(&first.default_project).await.unwrap().unwrap();
    assert_eq!((state.volumes_elsewhere.len(), &state.volumes_elsewhere), (1, &state.volumes));

    let path = "/srv/shop/uploads".to_owned();
    let mut later = request("shop", "web", &format!("{volume}; mount \"{path}\""));
    later.grants = vec![MountGrant {
        service: "web".parse().unwrap(),
        source: path.clone(),
        resolved: path,
        local: true,
    }];
    let Err(ClientError::Refused(error)) = room.api().deploy(&later).await else { panic!("it is taken") };
    assert!(error.hint.as_ref().unwrap().contains("`mill volume move shop/data host`"), "{error:?}");
}
