//! Tests that a deploy happens as a whole or not at all, and only under its preconditions.

use mill_api::deploys::{DeployRequest, Preconditions, REMOVE, ROLLBACK, RemoveRequest, RollbackRequest};
use mill_api::{ClientError, Code};
use mill_fsm::Command;
use mill_fsm::level::{LEVEL, PROJECT_CHANGES};
use mill_model::ProjectName;

use super::compose::{deploy, newest, request};
use super::test_api::TestApi;
use super::world::World;

const KEEPS_DATA: Option<Preconditions> = Some(Preconditions { revision: None, keeps_data: true });

fn shop() -> ProjectName {
    "shop".parse().unwrap()
}

fn code<T>(answer: Result<T, ClientError>) -> Option<Code> {
    match answer {
        Ok(_) => None,
        Err(ClientError::Refused(error)) => Some(error.code),
        Err(other) => panic!("{other}"),
    }
}

fn with_volume(service: &str, volume: &str) -> DeployRequest {
    request(&[service], &format!("volume \"{volume}\" path=\"/data\""), "one")
}

#[tokio::test]
async fn deploy_that_the_state_machine_refuses_stores_no_secret_and_fails_its_plan() {
    for level in [PROJECT_CHANGES - 1, LEVEL] {
        let room = TestApi::new(World::new()).await;
        room.act(|world| world.cluster.level = level);
        deploy(&room, &request(&["web"], "", "one")).await;

        let mut as_task = request(&["web"], "", "two");
        as_task.source = as_task.source.replace("service", "task");
        assert_eq!(code(room.api().plan(&as_task).await), Some(Code::Conflict), "level {level}");
        assert_eq!(code(room.api().deploy(&as_task).await), Some(Code::Conflict), "level {level}");
        assert_eq!(newest(&room), Some(1), "level {level}");
    }
}

#[tokio::test]
async fn revision_changes_with_a_deploy_and_not_with_a_scale() {
    let room = TestApi::new(World::new()).await;
    let api = room.api();
    let planned = async |password| {
        let revision = api.project_state(&shop()).await.unwrap().unwrap().revision;
        DeployRequest {
            preconditions: Some(Preconditions { revision, keeps_data: false }),
            ..request(&["web"], "", password)
        }
    };
    let (first, second) = (planned("one").await, planned("two").await);
    deploy(&room, &first).await;
    assert_eq!(code(api.deploy(&second).await), Some(Code::Outdated));
    assert_eq!(newest(&room), Some(1));

    let again = planned("two").await;
    api.scale(&super::world::workload("shop/web"), 2).await.unwrap();
    room.settle();
    assert_eq!(code(api.deploy(&again).await), None);
}

#[tokio::test]
async fn other_data_is_refused_after_a_rename_a_removal_and_the_end_of_the_history() {
    let room = TestApi::new(World::new()).await;
    let api = room.api();
    let guarded = async |service, volume| {
        code(api.plan(&DeployRequest { preconditions: KEEPS_DATA, ..with_volume(service, volume) }).await)
    };
    deploy(&room, &with_volume("db", "old")).await;
    assert_eq!(guarded("db", "new").await, Some(Code::DataAtRisk));
    assert_eq!(guarded("database", "new").await, Some(Code::DataAtRisk));
    assert_eq!(guarded("database", "old").await, None);

    deploy(&room, &with_volume("db", "new")).await;
    let back = RollbackRequest { preconditions: KEEPS_DATA, ..RollbackRequest::default() };
    assert_eq!(code(api.call(ROLLBACK, &shop(), &back).await), Some(Code::DataAtRisk));

    api.call(REMOVE, &shop(), &RemoveRequest { services: [].into(), grace: None }).await.unwrap();
    room.settle();
    room.act(|world| {
        let ended = world.cluster.allocs.keys().cloned().collect();
        world.apply(Command::ForgetAllocs(ended)).unwrap();
        world.apply(Command::ForgetProject(shop())).unwrap();
    });
    assert_eq!(guarded("db", "old").await, Some(Code::DataAtRisk));
    assert_eq!(guarded("db", "new").await, None);

    api.delete_volume(&"shop/new".parse().unwrap()).await.unwrap();
    assert_eq!(guarded("db", "third").await, None);
}
