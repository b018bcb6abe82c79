//! Tests the restore of a lost cluster with all of its volumes, and its rehearsal.

use std::fs;

use mill_api::backups::{REQUEST, STORE};
use mill_api::recovery::{RestoreRequest, RestoreVolumes};
use mill_api::transfers::{GET, TransferQuery};
use mill_cli::Exit;
use mill_drivers_runtime::containers::Script;
use tempfile::TempDir;
use tokio::time::sleep;

use super::backups::{back_up, deploy, set_store};
use super::client::{Client, compose_machines, run_test};
use super::machine::TestNode;
use super::test_cluster::TestCluster;
use super::volumes::id;
use super::{secs, until};

/// Its volumes have no backup.
const BLOG: &str = r#"project "blog"
service "api" { image "api:1"; }
service "web" { image "web:1"; volume "posts" path="/posts"; }
service "cache" { image "cache:1"; volume "cache" path="/cache" { backup schedule="never"; }; }
task "mail" { image "mail:1"; schedule "* * * * *"; }"#;

/// Restores the first machine's cluster on the second, whose store isn't set yet.
async fn lose_and_restore(seed: u64, rehearse: bool) -> (TestCluster, TempDir) {
    let mut cluster = TestCluster::of(2, seed);
    cluster.machines[0].start().await;
    let first = &cluster.machines[0];
    first.api().init(&Default::default()).await.unwrap();
    let store = deploy(first, Script::default()).await;
    fs::write(first.fakes.volumes.directories(&id())[0].join("rows"), "saved").unwrap();
    assert_eq!(back_up(&first.api(), &id()).await.failure, None);
    first.api().set_secret(&"shop/password".parse().unwrap(), b"rotated".to_vec().into()).await.unwrap();
    first.end_of(first.begin(BLOG).await.id).await;
    let backup = first.api().backup().await.unwrap();
    cluster.machines[0].kill().await;
    cluster.machines[1].start().await;
    let volumes = Some(RestoreVolumes::default());
    let request = RestoreRequest { backup, name: None, advertise: None, volumes, rehearse };
    cluster.machines[1].api().restore(&request).await.unwrap();
    (cluster, store)
}

async fn until_running(machine: &TestNode, expected: &[&str]) {
    until("these services run", async || {
        let state = machine.cluster();
        let live = state.allocs.values().filter(|alloc| alloc.is_live() && !alloc.is_task);
        let mut running: Vec<String> = live.map(|alloc| alloc.workload.to_string()).collect();
        running.sort();
        if running == expected { Ok(()) } else { Err(format!("{running:?}")) }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn projects_start_after_their_volumes_also_if_the_daemon_restarts_or_a_backup_is_missing() {
    let (mut cluster, store) = lose_and_restore(63, false).await;
    sleep(secs(10)).await;
    until_running(&cluster.machines[1], &[]).await;
    cluster.machines[1].kill().await;
    cluster.machines[1].start().await;
    let machine = &cluster.machines[1];
    sleep(secs(10)).await;
    set_store(&machine.api(), &store).await;
    until_running(machine, &["blog/api", "shop/db"]).await;
    assert_eq!(
        fs::read_to_string(machine.fakes.volumes.directories(&id())[0].join("rows")).unwrap(),
        "saved"
    );
    let restore = machine.api().call(GET, &id(), &TransferQuery { id: None, secrets: true }).await.unwrap();
    let changed: Vec<_> = restore.secrets.iter().map(|it| (it.secret.to_string(), it.version)).collect();
    assert_eq!(changed, [("shop/password".to_owned(), 1)]);
    let recovery = machine.api().call(STORE, &(), &()).await.unwrap().recovery.unwrap();
    let failed: Vec<String> = recovery.failures.iter().map(|it| it.volume.to_string()).collect();
    assert_eq!((recovery.pending, failed), (vec![], vec!["blog/cache".to_owned(), "blog/posts".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn rehearsal_saves_nothing_and_starts_caches_but_no_scheduled_task() {
    let (cluster, store) = lose_and_restore(64, true).await;
    let index = || fs::read(store.path().join("index")).unwrap();
    let before = index();
    let machine = &cluster.machines[1];
    sleep(secs(10)).await;
    let tasks = machine.cluster().spawns.len();
    set_store(&machine.api(), &store).await;
    until_running(machine, &["blog/api", "blog/cache", "shop/db"]).await;
    machine.api().call(REQUEST, &id(), &()).await.unwrap_err();
    sleep(secs(90)).await;
    assert!(index() == before && machine.cluster().spawns.len() <= tasks);
}

/// Loses the node of `client`, and restores its state and all volumes on the second machine.
async fn recover(cluster: &mut TestCluster, client: &mut Client, store: &TempDir) {
    let backup = cluster.machines[0].api().backup().await.unwrap();
    cluster.machines[0].kill().await;
    cluster.machines[1].start().await;
    let machine = &cluster.machines[1];
    let volumes = Some(RestoreVolumes::default());
    let request = RestoreRequest { backup, name: None, advertise: None, volumes, rehearse: false };
    machine.api().restore(&request).await.unwrap();
    sleep(secs(10)).await;
    set_store(&machine.api(), store).await;
    until("all volumes were tried", async || {
        let pending = machine.cluster().recovery.pending.clone();
        if pending.is_empty() { Ok(()) } else { Err(format!("{pending:?}")) }
    })
    .await;
    client.shell.node_socket = machine.socket();
}

#[test]
fn directory_of_a_project_that_is_down_is_named_and_not_replaced_without_consent() {
    run_test(async || {
        let mut cluster = compose_machines(2).await;
        cluster.machines[0].start().await;
        cluster.machines[0].api().init(&Default::default()).await.unwrap();
        let store = tempfile::tempdir().unwrap();
        set_store(&cluster.machines[0].api(), &store).await;
        let mut client = Client::on_node(&cluster.machines[0]);
        let db = "{image: registry.test/db:v1, volumes: ['data:/data', './uploads:/uploads']}";
        client.write("compose.yaml", &format!("services: {{db: {db}}}\nvolumes: {{data: {{}}}}"));
        client.write("uploads/photo", "saved");
        for line in ["up", "backup now", "down"] {
            client.expect(line, Exit::Ok).await;
        }
        for (line, exit) in [("backup now", Exit::Ok), ("backup now --project notes", Exit::Failed)] {
            let output = client.expect(line, exit).await;
            assert!(output.contains("uploads isn't backed up"), "{line}: {output}");
        }

        recover(&mut cluster, &mut client, &store).await;
        fs::remove_dir_all(client.path("uploads")).unwrap();
        let status = client.run("status").await.text;
        assert!(status.contains("notes/dir-uploads wasn't restored"), "{status}");
        let refusal = client.run("up").await;
        assert_ne!(refusal.exit, Exit::Ok, "{refusal:?}");
        let (_, rest) =
            refusal.text.split_once("After the deploy, `mill ").unwrap_or_else(|| panic!("{refusal:?}"));

        client.expect("up --yes", Exit::Ok).await;
        client.expect(&format!("{} --yes", rest.split('`').next().unwrap()), Exit::Ok).await;
        assert_eq!(fs::read_to_string(client.path("uploads/photo")).unwrap(), "saved");
    });
}
