//! Tests the reports of failed volume backups.

use mill_api::backups::{REQUEST, SET_STORE, StoreRequest};
use mill_api::secrets::Value;
use mill_api::volumes;
use mill_drivers::containers::{ExecOutcome, Script};

use super::test_cluster::TestCluster;
use super::until;
use super::volumes::id;

const DB: &str = r#"project "shop"
service "db" {
    image "db:1"
    env { PASSWORD "${secret(password)}"; }
    volume "data" path="/data" { backup schedule="0 3 * * *" before="dump"; }
}"#;

#[tokio::test(start_paused = true)]
async fn output_of_a_failed_before_command_is_redacted() {
    let cluster = TestCluster::with_cluster(1, 46).await;
    let machine = &cluster.machines[0];
    let api = machine.api();
    let exec = ExecOutcome { code: 1, output: "login with hunter2 failed\n".to_owned() };
    machine.fakes.containers.script("library/db", Script { exec, ..Script::default() });
    api.set_secret(&"shop/password".parse().unwrap(), b"hunter2".to_vec().into()).await.unwrap();
    machine.end_of(machine.begin(DB).await.id).await;
    let store = tempfile::tempdir().unwrap();
    let passphrase = Value::new(b"secret".to_vec().into());
    let request = StoreRequest { location: store.path().display().to_string(), passphrase, s3: None };
    api.call(SET_STORE, &(), &request).await.unwrap();
    api.call(REQUEST, &id(), &()).await.unwrap();
    let status = until("the backup fails", async || {
        let status = format!("{:?}", api.call(volumes::GET, &id(), &()).await.unwrap().backup);
        if status.contains("`before` has ended") { Ok(status) } else { Err(status) }
    })
    .await;
    assert!(status.contains("login with (secret) failed"), "{status}");
}
