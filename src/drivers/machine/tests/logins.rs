//! Tests logins to registries. Two of them require a login: Debian's docker-registry with a password file, and a
//! registry that requires a token from a server of its own. Passwords are set, or had from a credential helper.

#![expect(clippy::unwrap_used, reason = "a test that can't set up its registries fails")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_runtime::images::{Images as _, Login, Logins, PullError, RegistrySettings, Store};
use mill_model::{ImageRef, Timings};

use crate::inside::{Machine, on_a_machine, run};
use crate::servers::docker_registry::{DockerRegistry, PASSWORD};
use crate::servers::web::Web;

/// `ann:hunter2-5000` in base64.
const BASIC: &str = "Basic YW5uOmh1bnRlcjItNTAwMA==";
const DIGEST: &str = "sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Images of no containerd: what a tag means is asked of registries alone.
fn store() -> Store {
    store_with(RegistrySettings::default())
}

fn store_with(registries: RegistrySettings) -> Store {
    let timings = Timings { pull_stalled_after: Duration::from_secs(5), ..Timings::default() };
    Store::new(Path::new("/nonexistent/containerd.sock"), registries, Arc::new(timings))
}

fn logins(registry: &str, user: &str, password: &str) -> Logins {
    [(registry.to_owned(), Login { user: user.to_owned(), password: password.to_owned() })].into()
}

#[tokio::test]
async fn a_registry_with_a_password_file_opens_to_the_right_user_and_to_nobody_else() {
    let registry = DockerRegistry::start("127.0.0.1", None);
    let host = format!("127.0.0.1:{}", registry.port);
    let image: ImageRef = format!("{host}/web:v1").parse().unwrap();
    let store = store();
    let refused = |error: &PullError, as_whom: &str| {
        assert!(matches!(error, PullError::Unauthorized { status: 401, .. }), "{error:?}");
        assert!(error.to_string().contains(as_whom), "{error}");
        assert!(!error.to_string().contains(PASSWORD));
    };
    refused(&store.resolve(&image).await.unwrap_err(), "without credentials");
    store.know(logins(&host, "ann", "wrong"));
    refused(&store.resolve(&image).await.unwrap_err(), "as `ann`");
    store.know(logins("other.test", "ann", PASSWORD));
    refused(&store.resolve(&image).await.unwrap_err(), "without credentials");
    store.know(logins(&host, "ann", PASSWORD));
    // It is let in, and there is no such image.
    for _ in 0..2 {
        let error = store.resolve(&image).await.unwrap_err();
        assert!(matches!(error, PullError::NoSuchImage { .. }), "{error:?}");
    }
    store.know(Logins::new());
    refused(&store.resolve(&image).await.unwrap_err(), "without credentials");
}

/// A registry whose tokens are had at another port, for user and password.
async fn with_tokens() -> (Web, Web) {
    let tokens = Web::start("127.0.0.1", None, |_, authorization| match authorization {
        Some(BASIC) => ("200 OK".to_owned(), r#"{"token":"for-ann"}"#.to_owned()),
        _ => ("401 Unauthorized".to_owned(), String::new()),
    });
    let tokens = tokens.await;
    let port = tokens.port;
    let registry = Web::start("127.0.0.1", None, move |_, authorization| match authorization {
        Some("Bearer for-ann") => (format!("200 OK\r\ndocker-content-digest: {DIGEST}"), String::new()),
        _ => (challenge(&format!("http://127.0.0.1:{port}/t")), String::new()),
    });
    (registry.await, tokens)
}

fn challenge(realm: &str) -> String {
    format!("401 Unauthorized\r\nwww-authenticate: Bearer realm=\"{realm}\",service=\"r\"")
}

#[tokio::test]
async fn a_token_is_had_with_user_and_password_which_the_registry_itself_never_sees() {
    let (registry, tokens) = with_tokens().await;
    let host = format!("127.0.0.1:{}", registry.port);
    let image: ImageRef = format!("{host}/team/web:v1").parse().unwrap();
    let store = store();
    let error = store.resolve(&image).await.unwrap_err();
    assert!(matches!(error, PullError::Unauthorized { status: 401, user: None, .. }), "{error:?}");
    registry.asked();
    tokens.asked();

    store.know(logins(&host, "ann", PASSWORD));
    assert_eq!(store.resolve(&image).await.unwrap().as_str(), DIGEST);
    let asked = (registry.asked(), tokens.asked());
    let ([first, second], [token]) = (&asked.0[..], &asked.1[..]) else { panic!("{asked:?}") };
    assert!(first.starts_with("HEAD /v2/team/web/manifests/v1") && first.ends_with(" -"), "{first}");
    assert!(token.contains("/t?service=r&scope=repository%3Ateam%2Fweb%3Apull"), "{token}");
    assert!(token.ends_with(BASIC) && second.ends_with("Bearer for-ann"), "{asked:?}");

    store.resolve(&image).await.unwrap();
    assert_eq!((registry.asked().len(), tokens.asked().len()), (1, 0), "the token is kept");
    store.know(logins(&host, "ann", "wrong"));
    let error = store.resolve(&image).await.unwrap_err();
    assert!(
        error.to_string().contains("as `ann`"),
        "the token goes with the password it was had for: {error}"
    );
}

/// A registry that accepts user `ann` with the password in a file.
async fn with_password_of(file: std::path::PathBuf) -> Web {
    let answers = move |_: &str, authorization: Option<&str>| {
        let password = std::fs::read_to_string(&file).unwrap();
        let request = reqwest::Client::builder().tls_certs_only([]).build().unwrap().get("http://x");
        let request = request.basic_auth("ann", Some(password)).build().unwrap();
        match authorization == Some(request.headers()["authorization"].to_str().unwrap()) {
            true => (format!("200 OK\r\ndocker-content-digest: {DIGEST}"), String::new()),
            false => ("401 Unauthorized\r\nwww-authenticate: Basic realm=\"r\"".to_owned(), String::new()),
        }
    };
    Web::start("127.0.0.1", None, answers).await
}

/// Puts a program on the machine's PATH.
fn install(machine: &Machine, name: &str, script: &str) {
    let dir = machine.dir.path().join("bin");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
    run(&format!("chmod +x {}", dir.join(name).display()));
    run(&format!("mount --bind {} /usr/local/bin", dir.display()));
}

#[test]
fn a_credential_helper_gives_the_password_of_the_day() {
    on_a_machine("a_credential_helper_gives_the_password_of_the_day", async |machine: Machine| {
        let password = machine.dir.path().join("password");
        std::fs::write(&password, "monday").unwrap();
        let registry = with_password_of(password.clone()).await;
        let host = format!("127.0.0.1:{}", registry.port);
        let script = format!(
            r#"[ "$1" = get ] && [ "$(cat)" = {host} ] || {{ echo credentials not found in native keychain; exit 1; }}
            printf '{{"ServerURL":"{host}","Username":"ann","Secret":"%s"}}' "$(cat {})""#,
            password.display()
        );
        install(&machine, "docker-credential-test", &script);
        install(&machine, "docker-credential-broken", "echo no region is set >&2; exit 2");
        let with_helper = |host: &str, helper: &str| {
            let helpers = [(host.to_owned(), helper.parse().unwrap())].into();
            store_with(RegistrySettings { helpers, ..RegistrySettings::default() })
        };
        let image: ImageRef = format!("{host}/web:v1").parse().unwrap();
        let store = with_helper(&host, "test");
        // Of yesterday, and not the helper's.
        store.know(logins(&host, "ann", "sunday"));
        for day in ["monday", "tuesday"] {
            std::fs::write(&password, day).unwrap();
            assert_eq!(store.resolve(&image).await.unwrap().as_str(), DIGEST, "{day}");
        }
        registry.asked();
        store.resolve(&image).await.unwrap();
        assert_eq!(registry.asked().len(), 1, "what is accepted is kept");

        let other = format!("localhost:{}", registry.port);
        let image: ImageRef = format!("{other}/web:v1").parse().unwrap();
        let store = with_helper(&other, "test");
        store.know(logins(&other, "ann", "tuesday"));
        store.resolve(&image).await.expect("a helper that knows none leaves it to the cluster's login");
        for (helper, words) in
            [("broken", "no region is set"), ("missing", "`docker-credential-missing` can't be run")]
        {
            let error = with_helper(&other, helper).resolve(&image).await.unwrap_err();
            let failure = mill_model::Failure::from(&error).to_string();
            assert!(failure.contains(words), "{failure}");
        }
    });
}
