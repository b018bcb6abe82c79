//! Tests the answers about moves of replicas.

use std::collections::BTreeMap;

use mill_api::rebalance::{Rebalance, RebalanceState};
use mill_fsm::{Admission, Command};
use mill_model::{Failure, Labels, NodeFacts, NodeId, PlacementPolicy, SettingsChange, Timings};

use super::test_api::TestApi;
use super::town::{Town, roles};
use super::world::{World, project, service};
use crate::examples::facts;

/// Two replicas of each project on one node, and another node that is empty.
fn unbalanced_world(projects: &[&str]) -> World {
    let mut world = World::new();
    for name in projects {
        world.deploy(&project(name, vec![service("web", "web:1", 2)], vec![]));
    }
    let capacity = world.cluster.nodes[&NodeId(1)].facts.capacity;
    let facts = NodeFacts { capacity, ..facts(2) };
    let labels = Labels::new();
    let second = Admission { key: [2; 32], facts: facts.clone(), labels, replaces: None, token: None };
    world.apply(Command::AdmitNode(second)).unwrap();
    world.apply(Command::RegisterNode(facts)).unwrap();
    world
}

async fn unbalanced() -> TestApi {
    TestApi::new(unbalanced_world(&["shop"])).await
}

fn planned(rebalance: &Rebalance) -> Vec<String> {
    let words = |next: &mill_api::rebalance::ReplicaMove| {
        format!("{}: {} to {}", next.service, next.from, next.to.as_ref().unwrap())
    };
    rebalance.next.iter().map(words).collect()
}

#[tokio::test]
async fn moves_are_told_before_they_are_made_and_counted_after() {
    let room = unbalanced().await;
    let api = room.api();
    assert_eq!(planned(&api.rebalance().await.unwrap()), ["shop/web: node-1 to node-2"]);
    assert_eq!(api.begin_rebalance().await.unwrap().state, RebalanceState::Active);
    room.settle();
    let after = api.rebalance().await.unwrap();
    assert_eq!((after.state, after.moved, after.next), (RebalanceState::Balanced, 1, vec![]));
}

#[tokio::test]
async fn deployer_of_one_project_sees_no_moves_of_another() {
    let town =
        Box::pin(Town::of(unbalanced_world(&["shop", "blog"]), BTreeMap::new(), Timings::default())).await;
    let seen = async |name: &str| {
        let (.., token) = roles().into_iter().find(|(known, ..)| *known == name).unwrap();
        planned(&town.api(&token).rebalance().await.unwrap())
    };
    let (all, mine) = (seen("viewer").await, seen("some").await);
    assert!(all.iter().any(|moved| moved.starts_with("blog/")), "{all:?}");
    assert!(mine.iter().all(|moved| moved.starts_with("shop/")) && !mine.is_empty(), "{mine:?}");
}

#[tokio::test]
async fn failed_move_says_what_became_of_the_successor() {
    let room = unbalanced().await;
    room.act(|world| world.fails = vec![("web".to_owned(), Failure::Exited { code: 3 })]);
    room.api().begin_rebalance().await.unwrap();
    room.settle();
    let after = room.api().rebalance().await.unwrap();
    assert_eq!((after.state, after.moved), (RebalanceState::Failed, 0));
    let reason = after.reason.unwrap();
    assert!(
        reason.contains("of shop/web stays") && reason.ends_with("on node-2: exited with code 3"),
        "{reason}"
    );
}

#[tokio::test]
async fn settings_that_a_change_does_not_name_stay() {
    let room = unbalanced().await;
    let pack = SettingsChange { placement: Some(PlacementPolicy::Pack), ..SettingsChange::default() };
    let changed = room.api().change_settings(&pack).await.unwrap();
    assert_eq!((changed.placement, changed.rebalance), (PlacementPolicy::Pack, true));
    assert_eq!(room.api().settings().await.unwrap(), changed);
}
