//! Tests that a project-scoped token takes nothing from other projects. The token `some` is scoped to `shop`.

use futures::future::join_all;
use mill_api::Code;
use mill_api::deploys::DeployRequest;
use mill_api::tokens::CreateToken;
use mill_api::transfers::{BEGIN, CANCEL, TransferKind, TransferRequest};
use mill_fsm::Command;
use mill_fsm::image::NewImage;
use mill_model::{Bytes, NodeId, RoleName, SecretBox};

use super::reach::{api, deploy, deploy_source, refusal};
use super::test_api::digest;
use super::town::Town;
use super::world::token;

#[tokio::test]
async fn scoped_token_keeps_its_hosts_and_takes_none_from_a_catch_all_route() {
    let town = Town::new().await;
    let deployed = r#"route "shop.test"; route "*.shop.test""#;
    deploy(&town, "some", "shop", deployed).await.unwrap();
    deploy(&town, "all", "blog", r#"route "*""#).await.unwrap();
    let add =
        async |role, route: &str| deploy(&town, role, "shop", &format!("{deployed}; route {route}")).await;
    for route in [r#""blog.test""#, r#""*.blog.test""#, r#""blog.test" path="/login""#] {
        assert_eq!(add("some", route).await.unwrap_err().0, Code::Forbidden, "{route}");
    }
    add("some", r#""shop.test" path="/api""#).await.unwrap();
    add("some", r#""www.shop.test""#).await.unwrap();
    add("all", r#""new.test""#).await.unwrap();
    add("some", r#""new.test"; replicas 2"#).await.unwrap();
}

#[tokio::test]
async fn scoped_token_can_only_narrow_the_networks_of_a_published_port() {
    let town = Town::new().await;
    let listen = |network: &str| format!(r#"listen 8080 {{ allow-networks "{network}"; }}"#);
    deploy(&town, "all", "shop", &listen("10.1.0.0/16")).await.unwrap();
    for wider in ["listen 8080".to_owned(), listen("10.0.0.0/8"), listen("192.0.2.0/24")] {
        assert_eq!(deploy(&town, "some", "shop", &wider).await.unwrap_err().0, Code::Forbidden, "{wider}");
    }
    deploy(&town, "some", "shop", &listen("10.1.0.0/16")).await.unwrap();
    deploy(&town, "some", "shop", &listen("10.1.2.0/24")).await.unwrap();
    deploy(&town, "all", "shop", "listen 8080").await.unwrap();
}

#[tokio::test]
async fn scoped_token_cannot_deploy_another_projects_pushed_image_by_digest() {
    let town = Town::new().await;
    let push = |project: &str| {
        let id = format!("mill.local/{project}/app@{}", digest('c')).parse().unwrap();
        let image = NewImage {
            id,
            tag: "v1".to_owned(),
            source: None,
            bytes: Bytes(9),
            node: NodeId(1),
            by: "ann".to_owned(),
        };
        town.room.act(|world| world.apply(Command::AddImage(image))).unwrap();
    };
    let run = async |role, name: &str| {
        let source = format!(r#"service "web" {{ image "r.test/{name}@{}"; }}"#, digest('c'));
        deploy_source(&town, role, "shop", source).await
    };
    push("blog");
    assert_eq!(run("some", "a").await.unwrap_err().0, Code::Forbidden);
    run("all", "a").await.unwrap();
    run("some", "a").await.unwrap();
    push("shop");
    run("some", "b").await.unwrap();
}

#[tokio::test]
async fn scoped_token_leaves_transfer_slots_for_others() {
    let town = Town::new().await;
    let request = TransferRequest {
        kind: TransferKind::Import,
        node: None,
        size: None,
        backup: None,
        together: false,
        except: vec![],
        displaces: false,
        only_new: false,
        clean_task: None,
    };
    let import = async |role, volume: String| {
        let id = volume.parse().unwrap();
        api(&town, role).call(BEGIN, &id, &request).await.map(|_| id).map_err(refusal)
    };
    let results = join_all((0..6).map(|number| import("some", format!("shop/v{number}")))).await;
    let begun: Vec<_> = results.iter().flatten().collect();
    assert_eq!(begun.len(), 4, "{results:?}");
    for number in 0..9 {
        import("all", format!("blog/v{number}")).await.unwrap();
    }
    api(&town, "some").call(CANCEL, begun[0], &()).await.unwrap();
    let (code, words) = import("some", "shop/late".to_owned()).await.unwrap_err();
    assert!(code == Code::Overloaded && words.contains("reserved"), "{words}");
}

#[tokio::test]
async fn token_with_a_pattern_reaches_only_the_projects_that_match() {
    let town = Town::new().await;
    let admin = town.api(&token());
    deploy(&town, "all", "shop", r#"route "shop.test""#).await.unwrap();
    let password = "shop/password".parse().unwrap();
    admin.set_secret(&password, SecretBox::new(b"tulip".to_vec())).await.unwrap();
    let project_patterns = ["shop-pr-*".parse().unwrap()].into();
    let request = CreateToken { project_patterns, ..CreateToken::new(RoleName::Deployer) };
    let made = admin.create_token(&request).await.unwrap();
    assert_eq!(made.info.projects, Some([].into()), "an older client doesn't show it as unrestricted");
    let previews = town.api(&made.token);
    assert!(previews.projects().await.unwrap().is_empty());
    previews.call(mill_api::load::GET, &(), &Default::default()).await.unwrap();

    let try_deploy = async |project: &str, route: &str| {
        let source = format!(r#"service "web" {{ image "web:1"; port 80; route {route}; }}"#);
        previews.deploy(&DeployRequest::new(source, "mill.kdl", project.parse().unwrap())).await
    };
    try_deploy("shop-pr-1", r#""pr-1.shop.test""#).await.unwrap();
    assert_eq!(previews.projects().await.unwrap().len(), 1);
    assert!(try_deploy("shop-pr-2", r#""shop.test" path="/login""#).await.is_err());
    for project in ["shop", "shop-prod"] {
        assert_eq!(refusal(try_deploy(project, r#""new.test""#).await.unwrap_err()).0, Code::Forbidden);
    }
    assert_eq!(refusal(previews.secret_value(&password, None).await.unwrap_err()).0, Code::Forbidden);
}
