//! Tests which registries Mill can talk to: with certificates of several kinds, without TLS, with parts elsewhere, and with
//! habits of their own.

#![expect(clippy::unwrap_used, reason = "a test that can't set up its registries fails")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_runtime::images::{Images as _, Login, PullError, RegistrySettings, Store};
use mill_model::{ImageRef, Timings};

use crate::inside::{HERE, Machine, on_a_machine, run};
use crate::servers::docker_registry::{DockerRegistry, PASSWORD};
use crate::servers::web::{Certificate, Web};

const DIGEST: &str = "sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const LOOPBACK: &str = "127.0.0.1";

/// Images of no containerd: what a tag means is asked of registries alone.
fn store(insecure: &[&str]) -> Store {
    let timings = Timings { pull_stalled_after: Duration::from_secs(5), ..Timings::default() };
    let insecure = insecure.iter().map(|host| (*host).to_owned()).collect();
    let registries = RegistrySettings { insecure, ..RegistrySettings::default() };
    Store::new(Path::new("/nonexistent/containerd.sock"), registries, Arc::new(timings))
}

/// Has the machine trust these certificates and no others, as update-ca-certificates(8) does.
fn trust(machine: &Machine, certificates: &[&str]) {
    let roots = machine.dir.path().join("roots.pem");
    std::fs::write(&roots, certificates.concat()).unwrap();
    run(&format!("mount --bind {} /etc/ssl/certs/ca-certificates.crt", roots.display()));
}

/// Asks a registry for an image that it doesn't have, as `ann`.
async fn asked(store: &Store, host: &str) -> PullError {
    let login = Login { user: "ann".to_owned(), password: PASSWORD.to_owned() };
    store.know([(host.to_owned(), login)].into());
    store.resolve(&format!("{host}/web:v1").parse().unwrap()).await.unwrap_err()
}

fn is_let_in(error: &PullError) -> bool {
    matches!(error, PullError::NoSuchImage { .. })
}

#[test]
fn a_certificate_counts_from_when_the_machine_trusts_it() {
    on_a_machine("a_certificate_counts_from_when_the_machine_trusts_it", async |machine: Machine| {
        // What the machine trusts is replaced as a whole: a directory beside the file would stay.
        run("mount -t tmpfs tmpfs /etc/ssl/certs");
        std::fs::write("/etc/ssl/certs/ca-certificates.crt", "").unwrap();
        let (signed, itself) = (Certificate::signed(HERE), Certificate::self_signed(HERE));
        let misnamed = Certificate::self_signed("registry.test");
        let local = Certificate::signed(LOOPBACK);
        let registries = [(HERE, &signed), (HERE, &itself), (LOOPBACK, &local)];
        let registries = registries.map(|(at, tls)| (at, DockerRegistry::start(at, Some(tls))));
        let hosts = registries.each_ref().map(|(at, registry)| format!("{at}:{}", registry.port));
        let store = store(&[]);
        for host in &hosts {
            let error = asked(&store, host).await;
            assert!(matches!(error, PullError::Certificate { .. }), "{error:?}");
            assert!(error.to_string().contains("update-ca-certificates"), "{error}");
        }
        trust(&machine, &[&signed, &itself, &misnamed, &local].map(|tls| tls.authority.as_str()));
        for host in &hosts {
            let error = asked(&store, host).await;
            assert!(is_let_in(&error), "{host}: {error:?}");
        }
        let registry = DockerRegistry::start(HERE, Some(&misnamed));
        let error = asked(&store, &format!("{HERE}:{}", registry.port)).await.to_string();
        assert!(error.contains(&format!("subjectAltName=IP:{HERE}")), "{error}");
    });
}

#[test]
fn a_registry_without_tls_is_named_as_one_and_may_send_to_one_with_it() {
    let name = "a_registry_without_tls_is_named_as_one_and_may_send_to_one_with_it";
    on_a_machine(name, async |machine: Machine| {
        let tls = Certificate::signed(HERE);
        trust(&machine, &[&tls.authority]);
        let plain = DockerRegistry::start(HERE, None);
        let host = format!("{HERE}:{}", plain.port);
        let error = asked(&store(&[]), &host).await;
        assert!(matches!(error, PullError::Unreachable { .. }), "no password without TLS: {error:?}");
        assert!(is_let_in(&asked(&store(&[&host]), &host).await));

        let ok = || (format!("200 OK\r\ndocker-content-digest: {DIGEST}"), String::new());
        let token = || ("200 OK".to_owned(), r#"{"token":"x"}"#.to_owned());
        let elsewhere =
            Web::start(HERE, Some(&tls), move |line, _| if line.contains("/t?") { token() } else { ok() });
        let elsewhere = elsewhere.await;
        let there = format!("https://{HERE}:{}", elsewhere.port);
        let answers = move |_: &str, authorization: Option<&str>| match authorization {
            Some(_) => (format!("307 Elsewhere\r\nlocation: {there}/blob?signature=s3cret"), String::new()),
            None => (format!("401 Who\r\nwww-authenticate: Bearer realm=\"{there}/t\""), String::new()),
        };
        let registry = Web::start(LOOPBACK, None, answers).await;
        let image: ImageRef = format!("{LOOPBACK}:{}/web:v1", registry.port).parse().unwrap();
        let store = store(&[]);
        assert_eq!(store.resolve(&image).await.unwrap().as_str(), DIGEST);
        let [_, last] = &elsewhere.asked()[..] else { panic!("a token and the image") };
        assert!(last.ends_with("signature=s3cret HTTP/1.1 -"), "the token isn't for it: {last}");

        // No process listens on port 1.
        let nowhere = format!("307 Elsewhere\r\nlocation: https://{HERE}:1/blob?signature=s3cret");
        let registry = Web::start(LOOPBACK, None, move |_, _| (nowhere.clone(), String::new())).await;
        let image: ImageRef = format!("{LOOPBACK}:{}/web:v1", registry.port).parse().unwrap();
        let error = store.resolve(&image).await.unwrap_err().to_string();
        assert!(error.ends_with(&format!("can't be reached at https://{HERE}:1/blob")), "{error}");
    });
}

#[tokio::test]
async fn mirror_is_asked_first_and_gets_no_login_of_its_registry() {
    let ok = || (format!("200 OK\r\ndocker-content-digest: {DIGEST}"), String::new());
    let who = || ("401 Who\r\nwww-authenticate: Basic realm=\"x\"".to_owned(), String::new());
    let registry =
        Web::start(LOOPBACK, None, move |_, login| if login.is_some() { ok() } else { who() }).await;
    let mirror =
        Web::start(LOOPBACK, None, move |line, _| if line.contains("/cache/web/") { ok() } else { who() })
            .await;
    let host = format!("{LOOPBACK}:{}", registry.port);
    let mirrors = [(host.clone(), format!("{LOOPBACK}:{}/cache", mirror.port).parse().unwrap())].into();
    let settings = RegistrySettings { mirrors, ..RegistrySettings::default() };
    let store = Store::new(Path::new("/nonexistent/containerd.sock"), settings, Arc::default());
    store.know([(host.clone(), Login { user: "ann".to_owned(), password: PASSWORD.to_owned() })].into());
    for (name, requests) in [("web", 0), ("private", 2)] {
        assert_eq!(
            store.resolve(&format!("{host}/{name}:v1").parse().unwrap()).await.unwrap().as_str(),
            DIGEST
        );
        assert_eq!(mirror.asked(), [format!("HEAD /v2/cache/{name}/manifests/v1 HTTP/1.1 -")]);
        assert_eq!(registry.asked().len(), requests);
    }
}

#[tokio::test]
async fn a_registry_that_refuses_head_is_asked_with_get() {
    for status in ["405 No", "404 No", "403 No", "400 No", "501 No"] {
        let answers = move |line: &str, _: Option<&str>| match line.starts_with("HEAD") {
            true => (status.to_owned(), String::new()),
            false => ("200 OK".to_owned(), "{}".to_owned()),
        };
        let registry = Web::start(LOOPBACK, None, answers).await;
        let image: ImageRef = format!("{LOOPBACK}:{}/web:v1", registry.port).parse().unwrap();
        let digest = store(&[]).resolve(&image).await.expect(status);
        // The SHA-256 of `{}`.
        assert!(digest.hex().starts_with("44136fa355b3678a"), "{digest}");
    }
}

#[tokio::test]
async fn a_server_that_a_registry_sends_to_gets_no_login() {
    let wants = |_: &str, _: Option<&str>| {
        let challenge =
            "www-authenticate: Basic realm=\"x\"\r\nwww-authenticate: Bearer realm=\"http://127.0.0.1:1/t\"";
        (format!("401 Who\r\n{challenge}"), String::new())
    };
    let elsewhere = Web::start(LOOPBACK, None, wants).await;
    let there = format!("307 Elsewhere\r\nlocation: http://{LOOPBACK}:{}/blob", elsewhere.port);
    let registry = Web::start(LOOPBACK, None, move |_, _| (there.clone(), String::new())).await;
    let error = asked(&store(&[]), &format!("{LOOPBACK}:{}", registry.port)).await;
    assert!(matches!(error, PullError::Unauthorized { status: 401, .. }), "{error:?}");
    assert_eq!(elsewhere.asked(), ["HEAD /blob HTTP/1.1 -"]);
}
