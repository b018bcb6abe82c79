//! Tests backups of volumes: their sets, their cancellation, their reports, and the state that is saved with them.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use mill_api::backups::{
    BackupPhase, BackupStatus, CANCEL, LIST, REQUEST, SET_SCHEDULE, SET_STORE, STORE, ScheduleChange, Store,
    StoreRequest,
};
use mill_api::secrets::Value;
use mill_api::transfers::{BEGIN, REPLACED, REVERT, RevertRequest, TransferKind, TransferRequest};
use mill_api::{Api, volumes};
use mill_cli::Exit;
use mill_drivers_runtime::containers::{ExecOutcome, Script};
use mill_drivers_storage::volumes::Volumes as _;
use mill_model::VolumeId;
use tempfile::TempDir;
use tokio::time::sleep;

use super::client::{Client, only_node, run_test};
use super::machine::TestNode;
use super::test_cluster::TestCluster;
use super::transfers::ended;
use super::volumes::id;
use super::{pass, secs, until};

const TWO_VOLUMES: &str = "services:
  web: {image: registry.test/web:v1, volumes: ['uploads:/uploads']}
  db: {image: registry.test/db:v1, volumes: ['data:/data']}
volumes: {uploads: {}, data: {}}";

const DB: &str = r#"project "shop"
service "db" {
    image "db:1"
    env { PASSWORD "${secret(password)}"; }
    volume "data" path="/data" { backup schedule="0 3 * * *" keep=2 before="dump"; }
    volume "wal" path="/wal"
}"#;

const BLOG: &str = r#"project "blog"; service "web" { image "web:1"; volume "posts" path="/posts"; }"#;

/// Deploys the database, whose `before` behaves as the script says, and sets a store.
pub(super) async fn deploy(machine: &TestNode, script: Script) -> TempDir {
    let api = machine.api();
    machine.fakes.containers.script("library/db", script);
    api.set_secret(&"shop/password".parse().unwrap(), b"hunter2".to_vec().into()).await.unwrap();
    machine.end_of(machine.begin(DB).await.id).await;
    let store = tempfile::tempdir().unwrap();
    set_store(&api, &store).await;
    store
}

pub(super) async fn set_store(api: &Api, store: &TempDir) {
    let passphrase = Value::new(b"secret".to_vec().into());
    let request = StoreRequest { location: store.path().display().to_string(), passphrase, s3: None };
    api.call(SET_STORE, &(), &request).await.unwrap();
}

async fn status_until(api: &Api, id: &VolumeId, is_so: impl Fn(&BackupStatus) -> bool) -> BackupStatus {
    until("the backup has that status", async || {
        let status = api.call(volumes::GET, id, &()).await.unwrap().backup.unwrap_or_default();
        if is_so(&status) { Ok(status) } else { Err(format!("{status:?}")) }
    })
    .await
}

pub(super) async fn back_up(api: &Api, id: &VolumeId) -> BackupStatus {
    api.call(REQUEST, id, &()).await.unwrap();
    status_until(api, id, |status| !status.requested).await
}

#[tokio::test(start_paused = true)]
async fn output_of_a_failed_before_command_is_redacted() {
    let cluster = TestCluster::with_cluster(1, 46).await;
    let exec = ExecOutcome { code: 1, output: "login with hunter2 failed\n".to_owned() };
    let _store = deploy(&cluster.machines[0], Script { exec, ..Script::default() }).await;
    let failure = back_up(&cluster.machines[0].api(), &id()).await.failure.unwrap();
    assert!(failure.ends_with("`before` exited with 1: login with (secret) failed"), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn requested_backup_runs_the_before_command_of_a_companion() {
    let cluster = TestCluster::with_cluster(1, 53).await;
    let exec = ExecOutcome { code: 1, output: String::new() };
    let _store = deploy(&cluster.machines[0], Script { exec, ..Script::default() }).await;
    let status = back_up(&cluster.machines[0].api(), &"shop/wal".parse().unwrap()).await;
    assert!(status.failure.is_some_and(|it| it.contains("`before` exited with 1")));
}

#[tokio::test(start_paused = true)]
async fn slow_backup_is_visible_blocks_no_other_project_and_can_be_cancelled() {
    let cluster = TestCluster::with_cluster(1, 47).await;
    let machine = &cluster.machines[0];
    let _store = deploy(machine, Script { exec_takes: secs(900), ..Script::default() }).await;
    machine.end_of(machine.begin(BLOG).await.id).await;
    let api = machine.api();
    api.call(CANCEL, &id(), &()).await.unwrap_err();
    api.call(REQUEST, &id(), &()).await.unwrap();
    let is_dumping =
        |status: &BackupStatus| status.running.is_some_and(|it| it.phase == BackupPhase::Command);
    status_until(&api, &id(), is_dumping).await;
    assert!(back_up(&api, &"blog/posts".parse().unwrap()).await.last.is_some());
    status_until(&api, &id(), is_dumping).await;

    api.call(CANCEL, &"shop/wal".parse().unwrap(), &()).await.unwrap();
    let status = status_until(&api, &id(), |status| status.running.is_none()).await;
    assert!(status.cancelled && !status.requested && status.last.is_none(), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn volumes_of_a_service_are_saved_with_the_state_and_expired_restored_and_reverted_together() {
    let cluster = TestCluster::with_cluster(1, 48).await;
    let machine = &cluster.machines[0];
    let _store = deploy(machine, Script::default()).await;
    let api = machine.api();
    let files = || -> Vec<PathBuf> {
        let ids = [id(), "shop/wal".parse().unwrap()];
        ids.iter()
            .flat_map(|id| machine.fakes.volumes.directories(id))
            .map(|path| path.join("rows"))
            .collect()
    };
    let write = |text: &str| files().iter().for_each(|file| fs::write(file, text).unwrap());
    let have = async |text: &str| {
        until("both volumes have the text", async || {
            let found: Vec<String> =
                files().iter().filter_map(|file| fs::read_to_string(file).ok()).collect();
            if found == [text; 2] { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    };
    for text in ["earliest", "first", "second", "third"] {
        write(text);
        api.set_secret(&"shop/other".parse().unwrap(), text.as_bytes().to_vec().into()).await.unwrap();
        let changes = machine.cluster().backup_store.as_ref().unwrap().status.changes;
        assert_eq!(back_up(&api, &id()).await.failure, None);
        assert!(machine.cluster().backup_store.as_ref().unwrap().status.saved.changes >= changes);
    }
    let all = api.call(LIST, &(), &()).await.unwrap();
    assert_eq!(
        all.iter().filter(|backup| backup.with.len() == 1).count(),
        6,
        "the day's first set and the last two are kept: {all:?}"
    );

    write("unsaved");
    let request = TransferRequest {
        kind: TransferKind::Restore,
        node: None,
        size: None,
        backup: None,
        together: true,
        except: vec![],
        displaces: false,
        only_new: false,
        clean_task: None,
    };
    ended(&api, &api.call(BEGIN, &id(), &request).await.unwrap()).await;
    have("third").await;
    let to = api.call(REPLACED, &id(), &()).await.unwrap()[0].id;
    ended(&api, &api.call(REVERT, &id(), &RevertRequest { to, with: [].into() }).await.unwrap()).await;
    have("unsaved").await;
}

#[tokio::test(start_paused = true)]
async fn scheduled_verification_reports_a_lost_backup_until_a_new_one_is_intact() {
    let cluster = TestCluster::with_cluster(1, 51).await;
    let machine = &cluster.machines[0];
    let store = deploy(machine, Script::default()).await;
    let api = machine.api();
    let lost = back_up(&api, &id()).await.last.unwrap();
    fs::rename(store.path().join(&lost), store.path().join("elsewhere")).unwrap();
    let store_until = async |is_so: &dyn Fn(&Store) -> bool| {
        until("the store has that status", async || {
            let store = api.call(STORE, &(), &()).await.unwrap();
            if is_so(&store) { Ok(()) } else { Err(format!("{store:?}")) }
        })
        .await;
    };
    let change = ScheduleChange { verification: Some("* * * * *".to_owned()), ..ScheduleChange::default() };
    api.call(SET_SCHEDULE, &(), &change).await.unwrap();
    sleep(secs(60)).await;
    store_until(&|store| matches!(&store.problems[..], [problem] if problem.contains("of shop/data"))).await;
    back_up(&api, &id()).await;
    sleep(secs(60)).await;
    store_until(&|store| store.problems.is_empty() && store.verified_at.is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_start_of_a_writer_can_disturb_a_backup() {
    let cluster = TestCluster::with_cluster(1, 50).await;
    let machine = &cluster.machines[0];
    let config = r#"project "shop"
        service "db" { image "db:1"; volume "data" path="/data" read-only=#true; volume "wal" path="/wal"; }"#;
    machine.end_of(machine.begin(config).await.id).await;
    let starts = [id(), "shop/wal".parse().unwrap()].map(|id| machine.fakes.volumes.writer_starts(&id));
    assert_eq!(starts, [Some(0), Some(1)]);
}

#[tokio::test(start_paused = true)]
async fn status_names_a_node_that_starts_without_the_backup_directory() {
    let mut cluster = TestCluster::with_cluster(2, 52).await;
    let api = cluster.machines[0].api();
    let store = tempfile::tempdir().unwrap();
    set_store(&api, &store).await;
    let is_reported = async |expected: bool| {
        until("the status is current", async || {
            let warnings = api.status().await.map_err(|error| error.to_string())?.warnings;
            let found = warnings
                .iter()
                .any(|it| it.contains("the backup directory: on node-2, there is no repository"));
            if found == expected { Ok(()) } else { Err(format!("{warnings:?}")) }
        })
        .await;
    };

    cluster.machines[1].kill().await;
    let unmounted = tempfile::tempdir().unwrap();
    fs::rename(store.path(), unmounted.path()).unwrap();
    cluster.machines[1].revive().await;
    is_reported(true).await;

    fs::rename(unmounted.path(), store.path()).unwrap();
    is_reported(false).await;
}

#[test]
fn verification_names_a_volume_that_has_no_backup() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let client = Client::on_node(&node);
        client.write("compose.yaml", TWO_VOLUMES);
        client.expect("up", Exit::Ok).await;
        client.expect("volume backup uploads", Exit::Ok).await;

        let partial = client.expect("backup verify", Exit::Ok).await;
        assert!(partial.contains("notes/data has no backup to verify"), "{partial}");

        client.expect("backup now", Exit::Ok).await;
        let complete = client.expect("backup verify", Exit::Ok).await;
        assert_eq!(complete.matches("is intact;").count(), 2, "{complete}");
        assert!(!complete.contains("warning"), "{complete}");
    });
}

#[test]
fn verification_reads_the_state_too() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let client = Client::on_node(&node);
        client.write("compose.yaml", TWO_VOLUMES);
        for line in ["up", "backup now"] {
            client.expect(line, Exit::Ok).await;
        }
        assert!(client.expect("backup verify", Exit::Ok).await.contains("of the cluster's state is intact"));
    });
}

#[test]
fn backup_and_restore_without_their_directory_name_the_remedy() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let client = Client::on_node(&node);
        client.write("compose.yaml", TWO_VOLUMES);
        client.expect("up", Exit::Ok).await;
        client.expect("backup now", Exit::Ok).await;

        let unmounted = tempfile::tempdir().unwrap();
        fs::rename(store.path(), unmounted.path()).unwrap();
        for (line, exit) in [("backup now", Exit::Failed), ("volume restore data --yes", Exit::Refused)] {
            let error = client.expect(line, exit).await;
            assert!(error.contains("mount the same shared directory on every node"), "{line}: {error}");
        }
    });
}

#[test]
fn late_cancel_says_that_the_restore_has_replaced_the_data() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let client = Client::on_node(&node);
        client.write("compose.yaml", TWO_VOLUMES);
        client.expect("up", Exit::Ok).await;
        client.expect("backup now", Exit::Ok).await;
        let before = client.expect("volume cancel data", Exit::Refused).await;
        assert!(!before.contains("revert"), "{before}");

        client.expect("volume restore data --yes", Exit::Ok).await;
        let after = client.expect("volume cancel data", Exit::Refused).await;
        assert!(
            after.contains("has replaced the data") && after.contains("mill volume revert notes/data"),
            "{after}"
        );
    });
}

#[test]
fn long_pause_is_reported_with_a_command_that_gives_the_volume_a_size() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let client = Client::on_node(&node);
        client.write("compose.yaml", TWO_VOLUMES);
        client.expect("up", Exit::Ok).await;

        node.fakes.containers.slow_down(Duration::from_millis(1100));
        let warning = client.expect("volume backup data", Exit::Ok).await;
        node.fakes.containers.slow_down(Duration::ZERO);
        let name = node.cluster().volumes[&"notes/data".parse::<VolumeId>().unwrap()].node_name.clone();
        let remedy = format!("volume move notes/data {name} --size");
        assert!(warning.contains("paused its containers") && warning.contains(&remedy), "{warning}");
        assert!(client.expect("status", Exit::Ok).await.contains(&remedy));

        let moved = client.expect(&format!("{remedy} 1G"), Exit::Ok).await;
        let status = client.expect("status", Exit::Ok).await;
        assert!(!status.contains("paused its containers"), "{moved}{status}");
    });
}

#[test]
fn directory_that_contains_the_store_is_a_problem_and_is_not_replaced() {
    run_test(async || {
        let node = only_node().await;
        let client = Client::on_node(&node);
        client.write("compose.yaml", &TWO_VOLUMES.replace("'data:/data'", "'data:/data', './dumps:/dumps'"));
        client.write("dumps/rows", "saved");
        let store = tempfile::tempdir_in(client.path("dumps")).unwrap();
        set_store(&node.api(), &store).await;
        for line in ["up", "backup now"] {
            client.expect(line, Exit::Ok).await;
        }
        let status = client.run("status").await.text;
        assert!(status.contains("inside the directory of notes/dir-dumps"), "{status}");

        client.write("other/rows", "imported");
        let import = format!("volume import dir-dumps {} --yes", client.path("other").display());
        for line in ["volume restore data --yes", &import] {
            let refusal = client.run(line).await;
            assert!(
                refusal.exit != Exit::Ok && refusal.text.contains("contains the backup store"),
                "{refusal:?}"
            );
        }
        client.expect("volume restore data --only --yes", Exit::Ok).await;
    });
}

#[test]
fn volume_that_only_one_off_containers_write_is_due_again_after_a_run() {
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        let client = Client::on_node(&node);
        client.write("compose.yaml", &TWO_VOLUMES.replace("db: {", "db: {profiles: [tools], "));
        node.fakes.containers.script("db", Script { ends: Some((secs(1), 0)), ..Script::default() });
        let is_scheduled = async || {
            let id: VolumeId = "notes/data".parse().unwrap();
            status_until(&node.api(), &id, |status| status.last.is_some()).await.next_at.is_some()
        };
        for line in ["backup schedule nightly", "up", "compose run -d --rm db"] {
            client.expect(line, Exit::Ok).await;
        }
        pass(secs(30)).await;
        client.expect("volume backup data", Exit::Ok).await;
        assert!(!is_scheduled().await);

        for line in ["compose run -d --rm db", "restart web"] {
            client.expect(line, Exit::Ok).await;
            pass(secs(30)).await;
            assert!(is_scheduled().await, "{line}");
        }
    });
}

#[test]
fn restore_names_a_later_migration_and_revert_an_undone_backup() {
    const MIGRATED: &str = "services:
  db: {image: registry.test/db:v1, volumes: ['data:/data']}
  migrate: {image: registry.test/migrate:v1, depends_on: [db]}
  web: {image: registry.test/web:v1, depends_on: {migrate: {condition: service_completed_successfully}}}
volumes: {data: {}}";
    run_test(async || {
        let node = only_node().await;
        let store = tempfile::tempdir().unwrap();
        set_store(&node.api(), &store).await;
        node.fakes.containers.script("migrate", Script { ends: Some((secs(1), 0)), ..Script::default() });
        let client = Client::on_node(&node);
        client.write("compose.yaml", MIGRATED);
        for line in ["up", "backup now"] {
            client.expect(line, Exit::Ok).await;
        }
        let warns = async |line: &str| client.expect(line, Exit::Ok).await.contains("warning: the ");
        assert!(!warns("volume restore data --yes").await);
        assert!(!warns("volume revert data --yes").await);

        client.write("compose.yaml", &MIGRATED.replace("migrate:v1", "migrate:v2"));
        client.expect("up", Exit::Ok).await;
        assert!(warns("volume restore --all --yes").await);
        assert!(warns("volume restore data --yes").await);
        client.expect("backup now", Exit::Ok).await;
        assert!(warns("volume revert data --yes").await);
    });
}
