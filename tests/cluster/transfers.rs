//! Files reach a volume by a move, an import and a restore, whichever node is asked and whichever is killed meanwhile.

use std::fs::{self, File, Permissions};
use std::io::Cursor;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use mill_api::adoption::{MIRROR, MirrorPass, MirrorQuery};
use mill_api::backups::{LIST, REQUEST, SET_STORE, StoreRequest};
use mill_api::nodes::RemoveQuery;
use mill_api::status::PROBLEMS;
use mill_api::tokens::CreateToken;
use mill_api::transfers::{
    BEGIN, GET, REPLACED, REVERT, RevertRequest, Transfer, TransferKind, TransferQuery, TransferRequest,
    TransferState, UPLOAD, UploadQuery,
};
use mill_api::{Api, volumes};
use mill_drivers_storage::tree::{Walk, archive};
use mill_drivers_storage::volumes::ReplacedCopies as _;
use mill_model::limits::REPLACED_KEPT_FOR;
use mill_model::{Bytes, NodeName, RoleName};

use super::certificates::{listens, remote};
use super::test_cluster::TestCluster;
use super::until;
use super::volumes::{id, with_database};

fn name(machine: usize) -> NodeName {
    format!("node-{}", machine + 1).parse().unwrap()
}

async fn begin(api: &Api, kind: TransferKind, node: Option<usize>) -> Transfer {
    api.call(
        BEGIN,
        &id(),
        &TransferRequest {
            kind,
            node: node.map(name),
            size: None,
            backup: None,
            together: false,
            except: vec![],
            displaces: false,
            only_new: false,
            clean_task: None,
        },
    )
    .await
    .unwrap()
}

pub(super) async fn ended(api: &Api, transfer: &Transfer) -> Transfer {
    until("the transfer ends", async || {
        let now =
            api.call(GET, &id(), &TransferQuery::of(transfer.id)).await.map_err(|error| error.to_string())?;
        if now.ended_at.is_some() && now.starting.is_empty() { Ok(now) } else { Err(format!("{now:?}")) }
    })
    .await
}

/// Waits until the volume has one copy among the machines that run, and returns its machine and its file `rows`.
async fn only_copy(town: &TestCluster) -> (usize, PathBuf) {
    until("one copy is left", async || {
        let machines = town.machines.iter().enumerate().filter(|(_, machine)| machine.is_on());
        let all = machines.flat_map(|(at, machine)| {
            machine.fakes.volumes.directories(&id()).into_iter().map(move |path| (at, path.join("rows")))
        });
        <[_; 1]>::try_from(all.collect::<Vec<_>>()).map(|[only]| only).map_err(|all| format!("{all:?}"))
    })
    .await
}

async fn has_rows(town: &TestCluster, machine: usize, rows: &str) {
    let (found, file) = only_copy(town).await;
    assert_eq!((found, fs::read_to_string(file).unwrap().as_str()), (machine, rows));
    assert_eq!(town.machines[machine].tags().len(), 1, "its service runs there");
}

#[tokio::test(start_paused = true)]
async fn move_ends_with_the_last_writes_on_the_new_node_though_either_node_is_killed_in_it() {
    for (seed, kills_source, at_pause) in [(41, false, false), (42, false, true), (43, true, true)] {
        let (mut town, home, to) = with_database(seed).await;
        let (api, (_, rows)) = (town.machines[3 - home - to].api(), only_copy(&town).await);
        fs::write(&rows, "before").unwrap();
        // The pause lasts until the container is stopped.
        town.machines[home].fakes.containers.slow_down(Duration::from_secs(1));
        let begun = begin(&api, TransferKind::Move, Some(to)).await;
        until("the time to kill has come", async || {
            let is_paused = town.machines[home].cluster().blocking_transfer(&id()).is_some();
            (is_paused || !at_pause).then_some(()).ok_or_else(String::new)
        })
        .await;
        let victim = if kills_source { home } else { to };
        town.machines[victim].kill().await;
        until("it says what it waits for, and the pause is over", async || {
            let now =
                api.call(GET, &id(), &TransferQuery::default()).await.map_err(|error| error.to_string())?;
            (now.state == TransferState::Copying && now.reason.is_some())
                .then_some(())
                .ok_or_else(|| format!("{now:?}"))
        })
        .await;
        fs::write(&rows, "during").unwrap();
        town.machines[victim].start().await;
        assert_eq!(ended(&api, &begun).await.state, TransferState::Done);
        has_rows(&town, to, "during").await;
    }
}

#[tokio::test(start_paused = true)]
async fn move_within_the_only_node_gives_a_size_and_keeps_the_last_writes() {
    let mut town = TestCluster::with_cluster(1, 44).await;
    let config = r#"project "shop"
        service "db" { image "db:1"; volume "data" path="/data"; volume "wal" path="/wal"; }"#;
    town.machines[0].end_of(town.machines[0].begin(config).await.id).await;
    let rows = only_copy(&town).await.1;
    fs::write(&rows, "before").unwrap();
    let size = Some(Bytes(1 << 30));
    let request = TransferRequest {
        kind: TransferKind::Move,
        node: Some(name(0)),
        size,
        backup: None,
        together: false,
        except: vec![],
        displaces: false,
        only_new: false,
        clean_task: None,
    };

    let begun = town.machines[0].api().call(BEGIN, &id(), &request).await.unwrap();
    assert_eq!(begun.volumes, [id().name], "the service's other volume isn't copied");
    town.machines[0].kill().await;
    fs::write(&rows, "during").unwrap();
    town.machines[0].start().await;

    let api = town.machines[0].api();
    assert_eq!(ended(&api, &begun).await.state, TransferState::Done);
    has_rows(&town, 0, "during").await;
    assert_eq!(town.machines[0].cluster().volumes[&id()].size, size);
    api.call(BEGIN, &id(), &request).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn move_that_keeps_failing_says_why_and_ends_when_the_cause_is_gone() {
    let (town, home, other) = with_database(49).await;
    // The leader reaches both nodes, so it has no reason to hold the move back.
    let leader = town.leader().await;
    let [from, to] = [1, 2].map(|step| (leader + step) % 3);
    let api = town.machines[other].api();
    if home != from {
        ended(&api, &begin(&api, TransferKind::Move, Some(from)).await).await;
    }
    fs::write(only_copy(&town).await.1, "rows").unwrap();
    let [sender, receiver] =
        [from, to].map(|it| town.machines[it].cluster().node_named(&name(it)).unwrap().facts.id);
    town.network.cut_link(sender, receiver);
    let api = town.machines[leader].api();
    let begun = begin(&api, TransferKind::Move, Some(to)).await;
    let complaint = format!("shop/data: its move from {} keeps failing on {}", name(from), name(to));
    until("the transfer, the status and the problems have the cause", async || {
        let reason =
            api.call(GET, &id(), &TransferQuery::default()).await.unwrap().reason.unwrap_or_default();
        let warnings = api.status().await.unwrap().warnings;
        let problems = api.call(PROBLEMS, &(), &()).await.unwrap().problems;
        let is_shown = reason.contains("the connection to the old node has failed")
            && warnings.iter().any(|warning| warning.contains(&complaint))
            && problems.iter().any(|problem| problem.kind == "volume_stuck");
        is_shown.then_some(()).ok_or_else(|| format!("{reason} {warnings:?} {problems:?}"))
    })
    .await;
    let actors = town.machines[to].actors().tree().await;
    let actor = actors.find("daemon/volumes/shop.data").unwrap();
    assert_eq!(actor.observed["phase"], "arriving");
    assert!(actor.last_error.as_ref().unwrap().text.starts_with("move from"), "{actor:?}");

    town.network.heal();
    assert_eq!(ended(&api, &begun).await.state, TransferState::Done);
    has_rows(&town, to, "rows").await;
    assert_eq!(api.call(volumes::GET, &id(), &()).await.unwrap().stuck, None);
}

#[tokio::test(start_paused = true)]
async fn import_replaces_the_files_only_if_all_of_them_arrive() {
    let (town, home, by) = with_database(44).await;
    let (api, source) = (town.machines[by].api(), tempfile::tempdir().unwrap());
    fs::write(only_copy(&town).await.1, "old").unwrap();
    fs::write(source.path().join("rows"), "imported").unwrap();
    let never_sent = begin(&api, TransferKind::Import, None).await;
    assert_eq!(ended(&api, &never_sent).await.reason.as_deref(), Some("its files didn't arrive"));
    // A paused clock stands while a thread waits for parts of an archive.
    tokio::time::resume();
    let cut = begin(&api, TransferKind::Import, None).await;
    let socket = async || api.archive(UPLOAD, &id(), &UploadQuery::default()).await.unwrap();
    let (_, no_parts) = tokio::sync::mpsc::channel(1);
    socket().await.send(no_parts).await.unwrap_err();
    assert_eq!(ended(&api, &cut).await.state, TransferState::Failed);
    has_rows(&town, home, "old").await;
    let whole = begin(&api, TransferKind::Import, None).await;
    socket()
        .await
        .send(archive::pack(Walk::new(File::open(&source).unwrap(), PathBuf::new())))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(ended(&api, &whole).await.state, TransferState::Done);
    has_rows(&town, home, "imported").await;
}

#[tokio::test(start_paused = true)]
async fn import_of_a_directory_counts_only_after_its_last_pass() {
    let (town, home, by) = with_database(47).await;
    let api = town.machines[by].api();
    let source = tempfile::tempdir().unwrap();
    let query = MirrorQuery { path: source.path().display().to_string() };
    fs::write(only_copy(&town).await.1, "old").unwrap();
    tokio::time::resume();

    for (is_finished, expected) in [(false, "old"), (true, "last")] {
        fs::write(source.path().join("rows"), "live").unwrap();
        let begun = begin(&api, TransferKind::Import, None).await;
        let mut socket = api.archive(MIRROR, &id(), &query).await.unwrap();
        socket.mirror(MirrorPass::Live).await.unwrap();
        fs::write(source.path().join("rows"), "last").unwrap();
        if is_finished {
            socket.mirror(MirrorPass::Last).await.unwrap();
        }
        drop(socket);
        ended(&api, &begun).await;
        has_rows(&town, home, expected).await;
    }
}

async fn import(api: &Api, parts: archive::Parts) -> Transfer {
    let begun = begin(api, TransferKind::Import, None).await;
    drop(api.archive(UPLOAD, &id(), &UploadQuery::default()).await.unwrap().send(parts).await);
    ended(api, &begun).await
}

#[tokio::test(start_paused = true)]
async fn archive_without_a_top_entry_keeps_the_mode_of_the_root() {
    let (town, _, by) = with_database(48).await;
    let root = async || only_copy(&town).await.1.parent().unwrap().to_owned();
    fs::set_permissions(root().await, Permissions::from_mode(0o770)).unwrap();
    let source = tempfile::tempdir().unwrap();
    fs::write(source.path().join("rows"), "imported").unwrap();
    let tar = Command::new("tar").args(["-c", "rows"]).current_dir(&source).output().unwrap();
    tokio::time::resume();

    let done = import(&town.machines[by].api(), archive::read(Cursor::new(tar.stdout))).await;
    assert_eq!(done.state, TransferState::Done);
    assert_eq!(fs::metadata(root().await).unwrap().permissions().mode() & 0o777, 0o770);
}

#[tokio::test(start_paused = true)]
async fn import_refuses_an_empty_source_and_can_be_reverted_for_a_day() {
    let (mut town, home, by) = with_database(46).await;
    let api = town.machines[by].api();
    let source = tempfile::tempdir().unwrap();
    let pack = || archive::pack(Walk::new(File::open(&source).unwrap(), PathBuf::new()));
    fs::write(only_copy(&town).await.1, "old").unwrap();
    fs::create_dir(source.path().join("lost+found")).unwrap();
    tokio::time::resume();
    for empty in [archive::read(&[0_u8; 10_240][..]), pack()] {
        assert!(import(&api, empty).await.reason.unwrap().contains("has no files"));
    }
    fs::write(source.path().join("rows"), "wrong").unwrap();
    import(&api, pack()).await;
    import(&api, pack()).await;
    tokio::time::pause();
    let kept = api.call(REPLACED, &id(), &()).await.unwrap();
    assert_eq!(kept.len(), 2);
    ended(&api, &api.call(REVERT, &id(), &RevertRequest { to: kept[0].id, with: [].into() }).await.unwrap())
        .await;
    has_rows(&town, home, "old").await;

    // A daemon removes expired data when it starts.
    let machine = &mut town.machines[home];
    let hour = Duration::from_secs(3600);
    for (passed, expected) in [(REPLACED_KEPT_FOR.saturating_sub(hour), 2), (hour, 0)] {
        machine.kill().await;
        machine.fakes.clock.jump_forward(passed);
        machine.start().await;
        until("only expired data is removed", async || {
            machine.api().call(REPLACED, &id(), &()).await.map_err(|error| error.to_string())?;
            let left = machine.fakes.volumes.replaced().await.unwrap();
            (left.len() == expected).then_some(()).ok_or_else(|| format!("{left:?}"))
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn volume_of_a_lost_node_comes_back_from_the_store_after_the_keys_were_replaced() {
    let (mut town, home, by) = with_database(45).await;
    let (api, store) = (town.machines[by].api(), tempfile::tempdir().unwrap());
    let request = StoreRequest {
        location: store.path().display().to_string(),
        passphrase: mill_api::secrets::Value::new(b"secret".to_vec().into()),
        s3: None,
    };
    api.call(SET_STORE, &(), &request).await.unwrap();
    fs::write(only_copy(&town).await.1, "saved").unwrap();
    api.call(REQUEST, &id(), &()).await.unwrap();
    until("volume and state are saved", async || {
        let status = api.call(volumes::GET, &id(), &()).await.unwrap().backup;
        let all = api.call(LIST, &(), &()).await.unwrap();
        (all.iter().filter(|backup| backup.latest).count() == 2
            && status.as_ref().is_some_and(|it| it.last.is_some()))
        .then_some(())
        .ok_or_else(|| format!("{status:?} {all:?}"))
    })
    .await;
    let request = CreateToken {
        projects: Some(["blog".parse().unwrap()].into()),
        ..CreateToken::new(RoleName::Deployer)
    };
    let stranger =
        remote(&listens(&town.machines[by]).await, &api.create_token(&request).await.unwrap().token);
    assert_eq!(
        stranger.call(LIST, &(), &()).await.unwrap(),
        [],
        "it sees neither the state nor another project"
    );
    town.machines[home].lose_power().await;
    until("the node is removed", async || {
        api.remove_node(&name(home), RemoveQuery::default()).await.map_err(|error| error.to_string())
    })
    .await;
    until("the keys are replaced", async || {
        let keys = town.machines[by].cluster().keys.clone();
        (keys.cluster_key.is_some() && !keys.reseals).then_some(()).ok_or_else(String::new)
    })
    .await;
    let begun = begin(&api, TransferKind::Restore, Some(by)).await;
    assert_eq!(ended(&api, &begun).await.state, TransferState::Done);
    has_rows(&town, by, "saved").await;
}
