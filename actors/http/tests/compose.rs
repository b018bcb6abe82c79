//! Tests the parts of a deploy that Compose files need: secrets that come with it, and services that stay.

use mill_api::deploys::DeployRequest;
use mill_api::plan::{Change, WarningCode};
use mill_api::secrets::Value;
use mill_api::tasks::SpawnRequest;
use mill_api::{ClientError, Code};
use mill_model::compose::{Preview, ProjectOrigin};
use mill_model::{SecretBox, SecretId};

use super::test_api::TestApi;
use super::world::{World, workload};

/// Services that have the secret `PASSWORD` in a variable.
pub(super) fn request(names: &[&str], more: &str, password: &str) -> DeployRequest {
    let service = |name: &&str| {
        format!("service \"{name}\" {{ image \"r.test/web:1\"; env P=\"${{secret(PASSWORD)}}\"; {more} }}\n")
    };
    let secrets = [("PASSWORD".parse().unwrap(), Value::new(SecretBox::new(password.into())))].into();
    DeployRequest {
        secrets,
        ..DeployRequest::new(
            names.iter().map(service).collect::<String>(),
            "compose.yaml",
            "shop".parse().unwrap(),
        )
    }
}

pub(super) async fn deploy(room: &TestApi, request: &DeployRequest) {
    room.api().deploy(request).await.unwrap();
    room.settle();
}

pub(super) fn newest(room: &TestApi) -> Option<u32> {
    let id: SecretId = "shop/PASSWORD".parse().unwrap();
    room.act(|world| world.cluster.secret(&id).map(|secret| secret.latest))
}

/// The services with the versions that they run with.
fn pins(room: &TestApi) -> Vec<String> {
    let spec = room.act(|world| world.cluster.projects[&workload("shop/web").project].spec());
    spec.services
        .iter()
        .map(|service| format!("{} {}", service.name, service.container.pins[0].version))
        .collect()
}

#[tokio::test]
async fn secret_is_set_by_a_deploy_that_changes_it_and_by_no_plan_or_refusal() {
    let room = TestApi::new(World::new()).await;
    let change = async |password| {
        room.api().plan(&request(&["web"], "", password)).await.unwrap().services.remove(0).change
    };
    assert!(matches!(change("one").await, Change::Create { .. }));
    room.api().deploy(&request(&["web"], "memory \"900G\"", "one")).await.unwrap_err();
    room.api().deploy(&request(&["web"], "", "")).await.unwrap_err();
    assert_eq!(newest(&room), None);
    deploy(&room, &request(&["web"], "", "one")).await;
    assert!(room.api().deploy(&request(&["web"], "", "one")).await.unwrap().state.is_over());
    assert_eq!(change("one").await, Change::Unchanged);
    assert!(matches!(change("two").await, Change::Change { .. }));
    assert_eq!(newest(&room), Some(1));
    deploy(&room, &request(&["web"], "", "two")).await;
    assert_eq!(pins(&room), ["web 2"]);
}

#[tokio::test]
async fn deploys_at_once_each_pin_their_own_value() {
    let room = TestApi::new(World::new()).await;
    let (api, requests) = (room.api(), ["one", "two"].map(|password| request(&["web"], "", password)));
    let (first, second) = tokio::join!(api.deploy(&requests[0]), api.deploy(&requests[1]));
    for (deploy, password) in [(first, "one"), (second, "two")] {
        let id = deploy.unwrap().id;
        let pin = room.act(|world| world.cluster.deploys[&id].target.pins().next().unwrap().clone());
        assert_eq!(
            api.secret_value(&pin.secret, Some(pin.version)).await.unwrap().bytes().expose(),
            password.as_bytes()
        );
    }
}

#[tokio::test]
async fn kept_service_stays_as_it_is_unless_it_clashes() {
    let room = TestApi::new(World::new()).await;
    deploy(&room, &request(&["cron", "gone", "web"], "", "one")).await;
    let keeping = |more| DeployRequest {
        keep: ["cron", "never"].map(|name| name.parse().unwrap()).into(),
        ..request(&["web"], more, "two")
    };
    let ClientError::Refused(refused) = room.api().deploy(&keeping("alias \"cron\"")).await.unwrap_err()
    else {
        panic!("refused")
    };
    assert_eq!((refused.code, refused.reason.as_deref()), (Code::Conflict, Some("the name `cron` is taken")));
    deploy(&room, &keeping("")).await;
    assert_eq!(pins(&room), ["cron 1", "web 2"]);
}

#[tokio::test]
async fn task_beside_a_service_has_its_variables_but_not_its_volume() {
    let room = TestApi::new(World::new()).await;
    deploy(&room, &request(&["web"], "port 80; volume \"data\" path=\"/data\" size=\"1G\"", "one")).await;
    let web = workload("shop/web");
    let task = room
        .api()
        .spawn(&SpawnRequest {
            project: Some(web.project),
            service: Some(web.name),
            ..SpawnRequest::default()
        })
        .await
        .unwrap();
    assert_eq!(task.workload, workload("shop/web-run"));
    assert!(task.warnings[0].message.contains("`data`"));
    let container =
        room.act(|world| world.cluster.runnables[&world.cluster.spawns[&task.id].hash].container().clone());
    assert_eq!(
        (container.env.len(), container.pins.len(), container.volumes.len(), container.ports.len()),
        (1, 1, 0, 0)
    );
}

#[tokio::test]
async fn deploy_warns_of_changed_secrets_detached_data_and_the_shared_network() {
    let room = TestApi::new(World::new()).await;
    for (fields, password, expected) in [
        ("volume \"a\" path=\"/data\"", "one", &[][..]),
        ("volume \"a\" path=\"/data\"", "two", &[WarningCode::SecretChanged]),
        ("volume \"b\" path=\"/data\"", "two", &[WarningCode::DataDetached]),
        ("volume \"a\" path=\"/data\"", "two", &[WarningCode::DataDetached]),
        ("anonymous-volume \"/data\"", "two", &[WarningCode::DataDetached]),
        ("", "two", &[WarningCode::DataDetached]),
        (
            "cap-add \"NET_ADMIN\"; listen 2525",
            "two",
            &[WarningCode::NodeNetwork, WarningCode::ClientAddress],
        ),
        ("cap-add \"NET_ADMIN\"; listen 2525; network \"private\"", "two", &[]),
        ("listen 2525", "two", &[WarningCode::ClientAddress]),
    ] {
        let warnings = room.api().deploy(&request(&["web"], fields, password)).await.unwrap().warnings;
        let codes = warnings.iter().map(|warning| warning.code).filter(|code| *code != WarningCode::Config);
        assert_eq!(codes.collect::<Vec<_>>(), expected, "{fields}");
        room.settle();
    }
}

#[tokio::test]
async fn history_has_each_deploys_commit_and_diff_also_after_a_scale_and_a_rollback() {
    use mill_api::deploys::{DIFF, DiffKind};

    let room = TestApi::new(World::new()).await;
    let (api, shop) = (room.api(), "shop".parse().unwrap());
    let from = |id: &str, services: &[&str]| {
        let message = format!("Subject of {id}\n\nBody");
        let commit =
            mill_model::Commit { id: id.to_owned(), message, author: "a".repeat(500), is_dirty: false };
        DeployRequest { commit: Some(commit), ..request(services, "", "one") }
    };
    deploy(&room, &from("aaa", &["web", "old"])).await;
    deploy(&room, &from("bbb", &["web", "new"])).await;
    api.scale(&workload("shop/web"), 2).await.unwrap();
    room.settle();
    api.rollback(&shop, Some(mill_model::DeployId(1))).await.unwrap();
    room.settle();

    let history = api.history(&shop).await.unwrap();
    let commits: Vec<_> = history.iter().map(|entry| entry.commit.clone().unwrap()).collect();
    assert_eq!(Vec::from_iter(commits.iter().map(|commit| &commit.id)), ["aaa", "bbb", "bbb", "aaa"]);
    assert_eq!((commits[0].message.as_str(), commits[0].author.chars().count()), ("Subject of aaa", 200));
    let second = api.call(DIFF, &history[2].id, &()).await.unwrap();
    let kinds = Vec::from_iter(second.changes.iter().map(|change| (change.name.as_str(), change.kind)));
    assert_eq!(kinds, [("new", DiffKind::Added), ("old", DiffKind::Removed)]);
    assert_eq!(second.previous_commit.unwrap().id, "aaa");
    let scaled = api.call(DIFF, &history[1].id, &()).await.unwrap().changes.remove(0).fields;
    assert_eq!(serde_json::json!(scaled), serde_json::json!([{"field": "replicas", "from": "1", "to": "2"}]));
}

#[tokio::test]
async fn preview_keeps_its_lifetime_and_never_replaces_an_ordinary_project() {
    let room = TestApi::new(World::new()).await;
    let preview = |project: &str, hours: Option<u64>| {
        let lifetime = hours.map(|hours| std::time::Duration::from_secs(hours * 3600));
        let kept_volumes = hours.iter().map(|_| "earlier".parse().unwrap()).collect();
        let preview = Some(Preview { lifetime, kept_volumes, ..Preview::default() });
        DeployRequest {
            origin: Some(ProjectOrigin { preview, ..ProjectOrigin::default() }),
            default_project: project.parse().unwrap(),
            ..request(&["web"], "", "one")
        }
    };
    deploy(&room, &request(&["web"], "", "one")).await;
    for (refused, code) in
        [(preview("shop", Some(1)), Code::Conflict), (preview("pr", Some(0)), Code::BadRequest)]
    {
        assert_eq!(super::reach::refusal(room.api().deploy(&refused).await.unwrap_err()).0, code);
    }
    for hours in [Some(2), None] {
        deploy(&room, &preview("pr", hours)).await;
        let listed = room.api().projects().await.unwrap().remove(0).preview.unwrap();
        assert_eq!((listed.lifetime.unwrap().as_secs(), listed.expires_at.is_some()), (7200, true));
        assert_eq!(listed.kept_volumes.len(), 1, "later deploys don't know which volumes came first");
    }
}
