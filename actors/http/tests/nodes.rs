//! Tests changes to nodes and their effects, and tokens for machines that join.

use std::time::Duration;

use mill_api::deploys::{DeployRequest, DeployState};
use mill_api::doctor::Level;
use mill_api::join::JoinRequest;
use mill_api::nodes::LabelRequest;
use mill_api::token::TokenKind;
use mill_api::tokens::CreateToken;
use mill_api::{ApiError, ClientError, Code};
use mill_fsm::level::{JOIN_USES, LEVEL};
use mill_fsm::{Admission, Command};
use mill_model::{Labels, MeshPublicKey, NodeId, NodeName, Resources, RoleName, Roles, Timestamp, Timings};
use mill_views::LocalStatus;

use super::test_api::TestApi;
use super::town::Town;
use super::world::{World, token, workload};
use crate::examples::facts;

fn refused<T: std::fmt::Debug>(answer: Result<T, ClientError>) -> ApiError {
    match answer.unwrap_err() {
        ClientError::Refused(error) => *error,
        other => panic!("{other}"),
    }
}

fn said(set: &[(&str, &str)], unset: &[&str]) -> LabelRequest {
    let set = set.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    LabelRequest { set: set.collect(), unset: unset.iter().map(|name| name.parse().unwrap()).collect() }
}

fn words(labels: &Labels) -> Vec<String> {
    labels.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn placed(place: &str) -> DeployRequest {
    DeployRequest::new(
        format!("service \"web\" {{ image \"web:1\"; cpu 0.1; memory \"64M\"; {place}; }}"),
        "mill.kdl",
        "shop".parse().unwrap(),
    )
}

#[tokio::test]
async fn labels_are_given_and_taken_at_once_and_written_down() {
    let room = TestApi::new(World::new()).await;
    let (api, node): (_, NodeName) = (room.api(), "node-1".parse().unwrap());
    let first = api.label_node(&node, &said(&[("zone", "a"), ("disk", "hdd")], &["rack"])).await.unwrap();
    assert_eq!(words(&first.labels), ["disk=hdd", "zone=a"]);
    let second = api.label_node(&node, &said(&[("zone", "b")], &["disk"])).await.unwrap();
    assert_eq!((words(&second.labels), second.roles), (vec!["zone=b".to_owned()], Roles::Both));
    assert_eq!(api.nodes().await.unwrap(), [second]);

    let error = refused(api.label_node(&"node-2".parse().unwrap(), &said(&[], &["zone"])).await);
    assert_eq!((error.code, error.hint.as_deref()), (Code::NotFound, Some("did you mean `node-1`?")));
    let error = refused(api.label_node(&node, &said(&[("zone", "c")], &["zone"])).await);
    assert_eq!(error.code, Code::BadRequest);
    let many: Vec<String> = (0..32).map(|number| format!("l{number}")).collect();
    let many: Vec<(&str, &str)> = many.iter().map(|name| (name.as_str(), "x")).collect();
    let error = refused(api.label_node(&node, &said(&many, &[])).await);
    assert_eq!(error.code, Code::Conflict, "{error:?}");

    let audit = api.audit(None).await.unwrap();
    let what: Vec<&str> = audit.iter().map(|record| record.what.as_str()).collect();
    let path = "POST /v1/nodes/node-1/labels";
    assert_eq!(what, [format!("{path}: disk=hdd zone=a rack-"), format!("{path}: zone=b disk-")]);
}

#[tokio::test]
async fn a_plan_warns_of_labels_that_no_node_has_and_a_deploy_waits_for_them() {
    let room = TestApi::new(World::new()).await;
    let api = room.api();
    let request = placed("place label=\"zone\" is=\"a\"");
    let plan = api.plan(&request).await.unwrap();
    assert!(plan.warnings[0].message.contains("no node has the label `zone=a`"), "{:?}", plan.warnings);
    let refusal = plan.services[0].refusal.as_ref().unwrap();
    assert_eq!(refusal.nodes[0].reason, "has no label zone, a wanted");
    assert!(refusal.hint.as_ref().unwrap().contains("mill node label NODE zone=a"), "{refusal:?}");

    let begun = api.deploy(&request).await.unwrap();
    assert_eq!(begun.warnings.len(), 1);
    room.settle();
    let why = api.why(&workload("shop/web")).await.unwrap();
    let hint = why.reasons[0].hint.as_ref().unwrap();
    assert!(hint.contains("mill node label NODE zone=a"), "{:?}", why.reasons);

    api.label_node(&"node-1".parse().unwrap(), &said(&[("zone", "a")], &[])).await.unwrap();
    room.settle();
    assert_eq!(api.deploy_status(begun.id).await.unwrap().state, DeployState::Succeeded);
    assert_eq!(api.plan(&request).await.unwrap().warnings, []);
    assert_eq!(api.plan(&placed("place spread=\"zone\"")).await.unwrap().services[0].refusal, None);
}

#[tokio::test]
async fn a_join_token_ends_after_a_day_says_where_to_join_and_opens_nothing_else() {
    let town = Town::new().await;
    let admin = town.api(&token());
    let request = CreateToken::new(RoleName::Join);
    let made = admin.create_token(&request).await.unwrap();
    assert_eq!((made.token.kind, made.info.name.as_str()), (TokenKind::Join, "join-1"));
    let at = made.join_at.unwrap();
    assert_eq!(at, std::net::SocketAddr::new([10, 0, 0, 1].into(), town.address.port()));
    let brief = CreateToken { expires_in_ms: Some(3_600_000), ..request };
    let brief = admin.create_token(&brief).await.unwrap().info;
    let ends = [&made.info, &brief].map(|token| token.expires_at.unwrap());
    assert_eq!(ends[0].since(ends[1]), Timings::default().join_token_life - Duration::from_hours(1));

    let error = refused(town.api(&made.token).whoami().await);
    assert!(error.code == Code::Forbidden && error.reason.unwrap().contains("its role is join"));
    assert_eq!(made.info.uses_left, None, "any number of machines");
    admin.revoke_token("join-1").await.unwrap();
    assert!(admin.tokens().await.unwrap().iter().all(|token| token.id != made.info.id));
}

#[tokio::test]
async fn join_token_with_uses_shows_what_is_left_and_is_refused_below_its_level() {
    let town = Town::new().await;
    let admin = town.api(&token());
    let two = CreateToken { uses: Some(2), ..CreateToken::new(RoleName::Join) };
    let made = admin.create_token(&two).await.unwrap();
    assert_eq!(made.info.uses_left, Some(2));
    let joining = town.api(&made.token);
    let machine = |number: u8| JoinRequest {
        name: format!("new-{number}").parse().unwrap(),
        advertise: [10, 0, 7, number].into(),
        capacity: Resources::default(),
        version: "0.1.0".to_owned(),
        level: LEVEL,
        roles: Roles::Both,
        labels: Labels::new(),
        mesh_key: MeshPublicKey::new([number; 32]),
        tls_key: None,
        clock: Timestamp(2_000_000),
        networks: vec![],
        no_mesh: None,
    };
    for (number, left) in [(1, 1), (1, 1), (2, 0), (1, 0)] {
        joining.join(&machine(number)).await.unwrap();
        let token = admin.tokens().await.unwrap().into_iter().find(|token| token.id == made.info.id);
        assert_eq!(token.unwrap().uses_left, Some(left), "machine {number}");
    }
    let error = refused(joining.join(&machine(3)).await);
    assert!(error.message.contains("`join-1` is used up") && error.hint.unwrap().contains("--join"));

    for (request, why) in [
        (CreateToken { uses: Some(0), ..two.clone() }, "no machine"),
        (CreateToken { uses: Some(1), ..CreateToken::new(RoleName::Viewer) }, "only a join token"),
    ] {
        let error = refused(admin.create_token(&request).await);
        assert!(error.code == Code::BadRequest && error.reason.as_ref().unwrap().contains(why), "{error:?}");
    }
    town.room.act(|world| world.cluster.level = JOIN_USES - 1);
    let error = refused(admin.create_token(&two).await);
    assert!(error.code == Code::Conflict && error.hint.unwrap().contains("`mill nodes`"));
    admin.create_token(&CreateToken::new(RoleName::Join)).await.unwrap();
}

#[tokio::test]
async fn node_without_a_container_runtime_is_named_by_status() {
    let room = TestApi::new(World::new()).await;
    room.published.is_runtime_silent.send_replace(true);
    let warnings = room.api().status().await.unwrap().warnings;
    assert_eq!(warnings, ["a node's containerd doesn't answer: host gets no replicas"]);
}

#[tokio::test]
async fn nodes_that_do_not_reach_each_other_are_named_by_status_mesh_and_doctor() {
    let mut world = World::new();
    let (key, labels) = ([2; 32], Labels::new());
    let second = Admission { key, facts: facts(2), labels, replaces: None, token: None };
    world.apply(Command::AdmitNode(second)).unwrap();
    let room = TestApi::new(world).await;
    let api = room.api();
    assert_eq!(api.doctor().await.unwrap().findings.last().unwrap().level, Level::Ok);
    // Node 3 was removed a moment ago.
    let apart = [(NodeId(1), NodeId(2)), (NodeId(1), NodeId(3))].into();
    room.fake.knows(LocalStatus { apart, ..LocalStatus::default() });
    let warnings = api.status().await.unwrap().warnings;
    assert!(warnings[0].starts_with("two nodes don't reach each other: node-1 and node-2"), "{warnings:?}");
    assert_eq!(warnings.len(), 1);
    let pair = ["node-1", "node-2"].map(|name| name.parse::<NodeName>().unwrap());
    assert_eq!(api.mesh().await.unwrap().apart, [pair]);
    let report = api.doctor().await.unwrap();
    let finding = report.findings.last().unwrap();
    assert_eq!((finding.level, &*finding.what), (Level::Warn, "node-1 and node-2 don't reach each other"));
}
