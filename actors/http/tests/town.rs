//! Two projects of which neither may know of the other, and tokens of each role.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use http::StatusCode;
use http_body_util::BodyExt as _;
use mill_api::deploys::DeployRequest;
use mill_api::endpoint::Route;
use mill_api::paths::fill;
use mill_api::token::{SECRET_BYTES, TokenKind};
use mill_api::trust::{Fingerprint, SERVER_NAME, Trust};
use mill_api::{Api, Token};
use mill_drivers_pki::seal::{FakeSeal, Seal as _};
use mill_fsm::{Command, NewToken};
use mill_model::spec::{EnvVar, VolumeKind, VolumeMount};
use mill_model::template::{Part, Template};
use mill_model::{Bytes, DeployId, Projects, Role, SecretBox, Timestamp, Timings};

use super::test_api::{TestApi, ca, member};
use super::world::{World, project, service, task};

/// A token of the world's cluster.
pub(super) fn secret(byte: u8) -> Token {
    Token::new(TokenKind::Api, [byte; SECRET_BYTES], Fingerprint::of(b"ca"))
}

/// Returns the roles and tokens that tests use, besides the test world's own admin token.
pub(super) fn roles() -> Vec<(&'static str, Role, Token)> {
    let shop = Projects::Only(["shop".parse().unwrap()].into());
    vec![
        ("viewer", Role::Viewer, secret(20)),
        ("all", Role::Deployer(Projects::All), secret(21)),
        ("some", Role::Deployer(shop), secret(22)),
        ("admin", Role::Admin, secret(23)),
        ("metrics", Role::Metrics, secret(25)),
        ("join", Role::Join, Token::new(TokenKind::Join, [24; SECRET_BYTES], Fingerprint::of(b"ca"))),
    ]
}

pub(super) fn make(world: &mut World, name: &str, role: Role, token: &Token, expires_at: Option<Timestamp>) {
    let (name, hash) = (name.parse().unwrap(), token.secret_hash());
    let new =
        NewToken { name, role, grant: Default::default(), hash, expires_at, uses: None, by: "test".into() };
    world.apply(Command::CreateToken(new)).unwrap();
}

/// A task of each project.
pub(super) const TASKS: [(&str, &str); 2] = [("shop", "job-2222"), ("blog", "job-3333")];

/// Two projects, with a volume and a secret each, a secret that both use, and a token of each role.
pub(super) struct Town {
    pub(super) room: TestApi,
    pub(super) address: SocketAddr,
    pub(super) trust: Trust,
    pub(super) deploys: BTreeMap<&'static str, DeployId>,
}

impl Town {
    pub(super) async fn new() -> Self {
        Self::with(Timings::default()).await
    }

    pub(super) async fn with(timings: Timings) -> Self {
        let mut world = World::new();
        let mut deploys = BTreeMap::new();
        for secret in ["common", "shop/web", "blog/web"] {
            let sealed = FakeSeal::default().seal(secret, &SecretBox::new(b"x".to_vec())).unwrap();
            let secret = secret.parse().unwrap();
            world.apply(Command::SetSecret { secret, sealed, by: "test".into() }).unwrap();
        }
        for (name, id) in TASKS {
            let (id, project) = (id.parse().unwrap(), name.parse().unwrap());
            let (spec, by) = (Arc::new(task("job", "job:1")), "test".to_owned());
            world.apply(Command::SpawnTask { id, project, spec, by }).unwrap();
        }
        for name in ["shop", "blog"] {
            let mut web = service("web", "web:1", 1);
            let value = Template { parts: vec![Part::Secret("common".into())] };
            web.container.env = vec![EnvVar { name: "KEY".into(), value }];
            let kind = VolumeKind::Persistent { size: Some(Bytes(1 << 30)) };
            web.container.volumes = vec![VolumeMount::new("web".parse().unwrap(), "/data", kind)];
            let target = project(name, vec![web], vec![]);
            deploys.insert(name, world.deploy(&target));
        }
        Box::pin(Self::of(world, deploys, timings)).await
    }

    /// The API of a world, with a token of each role.
    pub(super) async fn of(
        mut world: World,
        deploys: BTreeMap<&'static str, DeployId>,
        timings: Timings,
    ) -> Self {
        for (name, role, token) in roles() {
            make(&mut world, name, role, &token, None);
        }
        let room = TestApi::with(world, timings).await;
        let authority = ca();
        room.member.send_replace(Some(Arc::new(member(&authority, 0))));
        let address = room.bound.subscribe().wait_for(Option::is_some).await.unwrap().unwrap();
        let trust = Trust::from_pem(&authority.pem()).unwrap();
        Self { room, address, trust, deploys }
    }

    pub(super) fn api(&self, token: &Token) -> Api {
        let url = format!("https://{}", self.address).parse::<mill_api::client::Address>().unwrap();
        Api::remote(url, token.clone(), &self.trust).unwrap().with_tempo(self.room.timings.clone())
    }

    /// The status of an answer, its `Retry-After`, and its body unless that is a stream.
    pub(super) async fn ask(
        &self,
        token: Option<&Token>,
        method: &str,
        path: &str,
        body: &str,
    ) -> (StatusCode, Option<String>, String) {
        let connector = tokio_rustls::TlsConnector::from(Arc::new(self.trust.client_config().unwrap()));
        let stream = tokio::net::TcpStream::connect(self.address).await.unwrap();
        let name = rustls::pki_types::ServerName::try_from(SERVER_NAME).unwrap();
        let stream = connector.connect(name, stream).await.unwrap();
        let io = hyper_util::rt::TokioIo::new(stream);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        let running = tokio::spawn(connection);
        let mut request = http::Request::builder().method(method).uri(path).header("host", "x");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let body = http_body_util::Full::new(bytes::Bytes::from(body.to_owned()));
        let response = sender.send_request(request.body(body).unwrap()).await.unwrap();
        let header = |name| response.headers().get(name).map(|value| value.to_str().unwrap().to_owned());
        let (status, wait) = (response.status(), header("retry-after"));
        let text = match header("content-type").as_deref() == Some(mill_api::sse::CONTENT_TYPE) {
            true => String::new(),
            false => {
                String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
            }
        };
        running.abort();
        (status, wait, text)
    }

    /// A request to a route about a project.
    pub(super) fn request(&self, route: &Route, about: &str) -> (String, String) {
        let (id, digest) = (self.deploys[about].to_string(), format!("sha256:{:064}", 0));
        let path = match route.path {
            path if path.contains("{id}") => fill(path, &[&id]),
            path if path.contains("{task}") => {
                fill(path, &[TASKS.iter().find(|(of, _)| *of == about).unwrap().1])
            }
            path if path.contains("{number}") => fill(path, &["7"]),
            "/v1/forward/{name}" => fill(route.path, &[format!("{about}/web")]) + "?port=80",
            path if path.contains("{anything}") || path.contains("{name}") => {
                fill(path, &[format!("{about}/web")])
            }
            "/v1/dns" => "/v1/dns?name=web".to_owned(),
            "/v1/logs" => format!("/v1/logs?name={about}"),
            path if path.starts_with("/v1/secrets/") => fill(path, &["common"]),
            path if path.contains("{offset}") => fill(path, &[about, &digest, "0"]),
            path if path.contains("{project}") => fill(path, &[about, "web", &digest]),
            path => fill(path, &["nothing"]),
        };
        let body = match route.path.rsplit('/').next().unwrap() {
            "plan" | "deploys" => serde_json::to_string(&DeployRequest {
                replace: true,
                ..DeployRequest::new(
                    format!("project \"{about}\"\nservice \"web\" {{ image \"web:2\"; }}"),
                    "mill.kdl",
                    "other".parse().unwrap(),
                )
            })
            .unwrap(),
            "tasks" => format!(r#"{{"project":"{about}","image":"web:2"}}"#),
            "{image}" => r#"{"manifest":"{}","tag":"v1"}"#.to_owned(),
            "signal" => r#"{"signal":"HUP"}"#.to_owned(),
            "scale" => r#"{"replicas":0}"#.to_owned(),
            "{secret}" => r#"{"value":{"text":"x"}}"#.to_owned(),
            "rollback" => r#"{"to":null}"#.to_owned(),
            "promote" | "maintenance" => "{}".to_owned(),
            _ => String::new(),
        };
        (path, body)
    }
}
