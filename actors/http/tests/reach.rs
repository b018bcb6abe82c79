//! Tests the answers about the ways to services: names, ports, users, certificates and refused calls.

use mill_api::deploys::DeployRequest;
use mill_api::dns::{DnsQuery, DnsSource};
use mill_api::routes::AddCertificate;
use mill_api::{Api, ClientError, Code};
use mill_model::{SecretBox, SettingsChange};

use super::town::{Town, roles};
use super::world::workload;

pub(super) fn api(town: &Town, role: &str) -> Api {
    let (.., token) = roles().into_iter().find(|(known, ..)| *known == role).unwrap();
    town.api(&token)
}

/// Deploys `web` with these fields. Returns the code of a refusal, and its words.
pub(super) async fn deploy(
    town: &Town,
    role: &str,
    project: &str,
    fields: &str,
) -> Result<(), (Code, String)> {
    deploy_source(town, role, project, format!("service \"web\" {{ image \"web:1\"; port 80; {fields} }}"))
        .await
}

pub(super) async fn deploy_source(
    town: &Town,
    role: &str,
    project: &str,
    source: String,
) -> Result<(), (Code, String)> {
    let (file, default_project) = ("mill.kdl".to_owned(), project.parse().unwrap());
    let request = DeployRequest { replace: true, ..DeployRequest::new(source, file, default_project) };
    let deployed = api(town, role).deploy(&request).await;
    town.room.settle();
    deployed.map(drop).map_err(refusal)
}

pub(super) fn refusal(error: ClientError) -> (Code, String) {
    let ClientError::Refused(error) = error else { panic!("{error}") };
    (error.code, format!("{}: {}", error.message, error.reason.as_deref().unwrap_or_default()))
}

#[tokio::test]
async fn name_is_explained_as_a_container_finds_it() {
    let town = Town::new().await;
    deploy(&town, "admin", "shop", r#"allow from="blog/*""#).await.unwrap();
    deploy(&town, "admin", "blog", r#"route "web.blog""#).await.unwrap();
    let ask = async |role, name: &str, project: Option<&str>| {
        let query = DnsQuery { name: name.to_owned(), project: project.map(|name| name.parse().unwrap()) };
        api(&town, role).dns(&query).await.map_err(refusal)
    };
    let answer = ask("viewer", "WEB", Some("shop")).await.unwrap();
    assert_eq!(
        answer.notes,
        [
            "containers of project `shop` expand `web` to this name",
            "port 80/tcp of `shop/web` leads to 1 healthy replica",
            "only containers of shop/web, blog/* may connect",
        ]
    );
    let address = &answer.records[0].value;
    assert_eq!(ask("viewer", address, None).await.unwrap().records[0].value, "web.shop.mill");
    assert_eq!(ask("viewer", "web", None).await.unwrap_err().0, Code::Ambiguous);
    assert_eq!(ask("viewer", "shop/web", None).await.unwrap_err().0, Code::BadRequest);
    let other = ask("viewer", "wbe", Some("shop")).await.unwrap();
    assert_eq!(other.notes.last().unwrap(), "did you mean `web`?");
    for (role, asked, name, source, note) in [
        ("viewer", "web.shop", "web.shop", DnsSource::Cluster, "may connect"),
        ("viewer", "web.blog", "web.blog", DnsSource::Forwarded, "the service is `web.blog.mill`"),
        ("viewer", "node-1.node", "node-1.node.mill", DnsSource::Cluster, "to this name"),
        ("viewer", "wbe.shop.mill.", "wbe.shop.mill", DnsSource::Missing, "did you mean `web.shop.mill`?"),
        ("viewer", "example.com", "example.com", DnsSource::Forwarded, "of the container's node"),
        ("some", "web", "web.shop.mill", DnsSource::Cluster, "may connect"),
        (
            "some",
            "web.blog.mill",
            "web.blog.mill",
            DnsSource::Missing,
            "isn't forwarded to other name servers",
        ),
    ] {
        let answer = ask(role, asked, None).await.unwrap();
        assert_eq!((answer.name.as_str(), answer.source), (name, source), "{asked}");
        assert!(answer.notes.last().unwrap().ends_with(note), "{answer:?}");
    }
}

#[tokio::test]
async fn token_of_one_project_keeps_a_port_and_opens_none() {
    let town = Town::new().await;
    let loopback = r#"listen 8080 address="127.0.0.1""#;
    assert_eq!(deploy(&town, "some", "shop", loopback).await.unwrap_err().0, Code::Forbidden);
    deploy(&town, "all", "shop", loopback).await.unwrap();
    deploy(&town, "some", "shop", &format!("{loopback}; replicas 2")).await.unwrap();
    assert_eq!(deploy(&town, "some", "shop", "listen 8080").await.unwrap_err().0, Code::Forbidden);
    let taken = deploy(&town, "all", "blog", "listen 8080").await.unwrap_err();
    assert_eq!(taken, (Code::Conflict, "port 8080/tcp is published by `shop/web`: ".to_owned()));
    let ports = api(&town, "viewer").ports().await.unwrap();
    assert_eq!((ports.len(), ports[0].healthy), (1, 2));
}

#[tokio::test]
async fn secret_that_lists_no_users_is_neither_deployed_nor_rolled() {
    let (town, secret) = (Town::new().await, "shop/web".parse().unwrap());
    let (admin, route) = (api(&town, "admin"), r#"route "shop.test" basic-auth="web""#);
    let (code, words) = deploy(&town, "admin", "shop", route).await.unwrap_err();
    assert!(code == Code::BadConfig && words.ends_with("line 1 isn't `NAME:PASSWORD`"), "{words}");
    admin.set_secret(&secret, SecretBox::new(b"ann:secret".to_vec())).await.unwrap();
    deploy(&town, "admin", "shop", route).await.unwrap();
    assert_eq!(admin.routes().await.unwrap()[0].last_minute.p99_ms(), Some(10));
    assert_eq!(refusal(admin.delete_secret(&secret).await.unwrap_err()).0, Code::Conflict);
    admin.set_secret(&secret, SecretBox::new(b"ann:$2y$05$hash".to_vec())).await.unwrap();
    let rolled = admin.roll_secret(&secret).await.unwrap();
    assert_eq!((rolled.deploys.len(), rolled.refused.len()), (0, 1));
}

#[tokio::test]
async fn refused_calls_are_shown_while_they_would_be_and_name_no_hidden_project() {
    let town = Town::new().await;
    let refused = async |role| -> Vec<String> {
        let why = api(&town, role).why(&workload("shop/web")).await.unwrap();
        let name = |named: &Option<_>| named.as_ref().map_or("?".to_owned(), mill_model::Workload::to_string);
        why.refused
            .iter()
            .map(|calls| format!("{} {} {}", name(&calls.from), name(&calls.to), calls.attempts))
            .collect()
    };
    assert_eq!(refused("viewer").await, [""; 0]);
    let isolate = SettingsChange { isolate: Some(true), ..SettingsChange::default() };
    api(&town, "admin").change_settings(&isolate).await.unwrap();
    assert_eq!(
        refused("viewer").await,
        ["blog/job shop/web 3", "blog/web shop/web 3", "shop/web blog/web 3"]
    );
    assert_eq!(refused("some").await, ["? shop/web 6", "shop/web ? 3"]);
}

#[tokio::test]
async fn own_certificate_is_shown_for_hosts_below_its_wildcard_until_it_is_removed() {
    let town = Town::new().await;
    deploy(&town, "admin", "shop", r#"route "a.shop.com""#).await.unwrap();
    let (admin, key) = (api(&town, "admin"), rcgen::KeyPair::generate().unwrap());
    let mut params = rcgen::CertificateParams::new(["*.shop.com".to_owned(), "blog.com".to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    let added = |params: &rcgen::CertificateParams| AddCertificate {
        chain: params.self_signed(&key).unwrap().pem(),
        key: key.serialize_pem(),
    };
    let all = admin.add_certificate(&added(&params)).await.unwrap();
    assert_eq!(all.iter().map(|own| own.is_used).collect::<Vec<_>>(), [true, false]);
    assert_eq!(admin.own_certificates().await.unwrap(), all);
    assert_eq!(api(&town, "some").own_certificates().await.unwrap(), all[..1]);
    assert!(api(&town, "some").routes().await.unwrap()[0].certificate.is_own);
    admin.remove_certificate("*.shop.com").await.unwrap();
    assert_eq!(admin.routes().await.unwrap()[0].certificate.until, None);
    params.not_before = rcgen::date_time_ymd(3000, 1, 1);
    let (code, words) = refusal(admin.add_certificate(&added(&params)).await.unwrap_err());
    assert!(code == Code::BadRequest && words.contains("it is valid from 3000-01-01"), "{words}");
}
