//! What a deploy takes from images, and what a plan warns about.

use mill_api::deploys::DeployRequest;
use mill_api::{ClientError, Code};
use mill_drivers_runtime::images::{ImageConfig, ImageHealthCheck, PullError};
use mill_model::spec::{HealthCheck, Probe};
use mill_model::{ContainerName, Incarnation, Template};

use super::test_api::TestApi;
use super::world::{World, workload};

fn file(web: &str) -> DeployRequest {
    DeployRequest::new(
        format!("service \"web\" {{ image \"r.test/web:1\"; cpu 0.1; memory \"64M\"; {web} }}"),
        "mill.kdl",
        "shop".parse().unwrap(),
    )
}

/// An API, and an image with a health check and a port.
async fn room() -> TestApi {
    let room = TestApi::new(World::new()).await;
    let test = Some(["CMD", "check"].map(str::to_owned).to_vec());
    let healthcheck = Some(ImageHealthCheck { test, ..ImageHealthCheck::default() });
    let env = Some(vec!["PORT=3000".to_owned()]);
    let config = ImageConfig { healthcheck, env, ..ImageConfig::default() };
    room.fake.images.set_config(&"r.test/web:1".parse().unwrap(), config);
    room
}

fn health(room: &TestApi) -> Option<HealthCheck> {
    let web = workload("shop/web");
    room.act(|world| world.cluster.projects[&web.project].services[&web.name].spec.health.clone())
}

#[tokio::test]
async fn service_gets_the_health_check_of_its_image_if_its_config_says_so() {
    let room = room().await;
    room.api().deploy(&file("health image=#true timeout=\"7s\"")).await.unwrap();
    room.settle();
    let check = health(&room).unwrap();
    assert_eq!(check.probe, Probe::Exec { command: vec![Template::text("check")] });
    assert_eq!((check.timeout.as_secs(), check.interval.as_secs()), (7, 30), "the config's, and the image's");

    let away = || PullError::Registry { url: "http://r.test".to_owned(), status: 500 };
    let again = file("health image=#true timeout=\"8s\"");
    (0..9).for_each(|_| room.fake.images.fail_next(away()));
    room.api().deploy(&again).await.unwrap();
    room.settle();
    assert_eq!(health(&room).unwrap().timeout.as_secs(), 8, "the check of the deployed image is known");
}

#[tokio::test]
async fn optional_check_is_the_images_or_none() {
    let room = room().await;
    for has_check in [true, false] {
        room.api().deploy(&file("health image=\"if-any\"")).await.unwrap();
        room.settle();
        assert_eq!(health(&room).is_some(), has_check);
        room.fake.images.set_config(&"r.test/web:1".parse().unwrap(), ImageConfig::default());
    }
}

#[tokio::test]
async fn image_without_a_health_check_is_refused_where_it_is_to_be_used() {
    let room = room().await;
    room.fake.images.set_config(&"r.test/web:1".parse().unwrap(), ImageConfig::default());
    let ClientError::Refused(error) = room.api().deploy(&file("health image=#true")).await.unwrap_err()
    else {
        panic!("refused")
    };
    assert_eq!((error.code, error.complaints.len()), (Code::BadConfig, 1));
    assert_eq!(error.complaints[0].message, "the image of service `web` has no usable health check");
    assert_eq!(error.complaints[0].reason, "it has no `HEALTHCHECK`");
}

#[tokio::test]
async fn plan_names_settings_of_a_new_image_that_are_not_used() {
    let room = room().await;
    let api = room.api();
    let warnings = async |web: &str| -> Vec<String> {
        let plan = api.plan(&file(web)).await.unwrap();
        plan.services[0].warnings.iter().map(|warning| warning.message.clone()).collect()
    };
    let health = "the image has a `HEALTHCHECK`, which isn't used";
    let port = "the image sets PORT to 3000, Mill to 80, its first port";
    assert_eq!(warnings("port 80").await, [health, port]);
    assert_eq!(warnings("port 3000; health tcp=#true").await, [""; 0]);
    assert_eq!(warnings("health image=#true").await, [""; 0]);
    api.deploy(&file("port 80")).await.unwrap();
    room.settle();
    assert_eq!(warnings("port 80; replicas 2").await, [""; 0], "the image isn't new");
}

#[tokio::test]
async fn plan_warns_of_a_socket_that_two_containers_would_bind() {
    let room = room().await;
    let api = room.api();
    api.deploy(&file("")).await.unwrap();
    room.settle();
    let alloc = room.act(|world| world.cluster.allocs.keys().next().unwrap().clone());
    let name = ContainerName { alloc: alloc.clone(), incarnation: Incarnation(1) };
    room.fake.sockets.container_binds(&name, "@app");
    let warned = async |web: &str| {
        let plan = api.plan(&file(web)).await.unwrap();
        plan.services[0].warnings.iter().any(|warning| warning.message.contains("`@app`"))
    };
    assert!(warned("replicas 2").await);
    assert!(warned("command \"new\"").await, "the new one starts before the old one stops");
    assert!(!warned("command \"new\"; update order=\"stop-first\"").await);
    assert!(!warned("").await, "nothing changes");
}

#[tokio::test]
async fn service_without_a_port_line_gets_the_ports_that_its_fields_lead_to() {
    let room = room().await;
    let exposes = |ports: &[&str]| ImageConfig {
        exposed_ports: Some(ports.iter().map(|port| ((*port).to_owned(), serde_json::json!({}))).collect()),
        ..ImageConfig::default()
    };
    let has_variable = ImageConfig { env: Some(vec!["PORT=3000".to_owned()]), ..exposes(&["81"]) };
    for (image, fields, ports, warnings) in [
        (exposes(&[]), "route \"a.test\"", &[80][..], 1),
        (
            exposes(&["9000/tcp", "53/udp", "8080"]),
            "route \"a.test\"; health path=\"/\" port=81",
            &[8080, 81],
            0,
        ),
        (has_variable, "route \"a.test\"; listen 3000; listen 53 protocol=\"udp\"", &[3000, 53], 1),
        (exposes(&["8080"]), "", &[], 0),
    ] {
        room.fake.images.set_config(&"r.test/web:1".parse().unwrap(), image);
        assert_eq!(room.api().deploy(&file(fields)).await.unwrap().warnings.len(), warnings, "{fields}");
        room.settle();
        let web = workload("shop/web");
        let spec = room.act(|world| world.cluster.projects[&web.project].services[&web.name].spec.clone());
        assert_eq!(spec.container.ports.iter().map(|port| port.number.get()).collect::<Vec<_>>(), ports);
        assert_eq!(spec.routes.first().map(|route| route.port.get()), ports.first().copied());
    }
}

#[tokio::test]
async fn volume_of_the_image_is_kept_on_request_and_stays_in_a_rollback() {
    let room = TestApi::new(World::new()).await;
    let config = serde_json::from_str(r#"{"Volumes": {"/data": {}, "/logs": {}}}"#).unwrap();
    room.fake.images.set_config(&"r.test/web:1".parse().unwrap(), config);
    let volumes = async || {
        room.settle();
        let all = room.api().volumes().await.unwrap().into_iter();
        all.filter(|volume| volume.used_by.is_some())
            .map(|volume| volume.name.to_string())
            .collect::<Vec<_>>()
    };
    room.api().deploy(&file("keep-writes #true")).await.unwrap();
    assert!(volumes().await.is_empty());
    let hiding = room.api().deploy(&file("keep-image-volumes #true; volume \"logs\" path=\"/logs\"")).await;
    assert!(matches!(hiding, Err(ClientError::Refused(refusal)) if refusal.code == Code::Conflict));
    room.api()
        .deploy(&file("keep-image-volumes #true; volume \"tmp\" path=\"/logs\" ephemeral=#true"))
        .await
        .unwrap();
    assert_eq!(volumes().await, ["anon-web-data-1"]);
    room.api().rollback(&"shop".parse().unwrap(), None).await.unwrap();
    assert_eq!(volumes().await, ["anon-web-data-1"]);
}
