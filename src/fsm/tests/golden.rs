//! Tests old logs, written by binaries of every level and kept for good: applying one must lead to the same state as
//! when it was written.
//!
//! `golden/LEVEL.txt` is the log of a cluster at that level, an entry a line in hex, followed by its final state.
//! `UPDATE_GOLDEN=1` writes the file of a new level; existing files are never rewritten. If a log fails, nodes of two
//! versions would disagree during a rolling upgrade, and a node would misread its own disk after it.

mod backups;
mod certificates;
mod cloud;
mod compose;
mod domains;
mod image_updates;
mod mirrors;
mod network;
mod notify;
mod projects;
mod replacements;
mod standbys;
mod timeline;
mod trials;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use mill_model::node::NodeOffer;
use mill_model::spec::{VolumeKind, VolumeMount};
use mill_model::{
    ClusterKeyId, Labels, MeshPublicKey, PlacementPolicy, ProjectName, SettingsChange, VolumeId,
};

use super::full_project::everything;
use super::*;
use crate::DataCommand;
use crate::backup::{BackupFailure, BackupPause, BackupStore, SavedBackup, StateSaved, StorePruned};
use crate::image::pushed;
use crate::keys::{CaRotation, KeyRotation, ResealedValues, SealedClusterKey};
use crate::level::LEVEL;
use crate::transfer::{Transfer, TransferKind, TransferState, TransferStep};

/// Prefix of a log's last line.
const STATE: &str = "state ";

/// Host of a route.
pub(super) const WEBSITE: &str = "*.example.com";

/// Commands drawn at random between the first and the last: many enough that each kind is carried out and refused.
const DRAWN: u64 = 400;

fn file(level: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/{level}.txt"))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    text.as_bytes().chunks(2).map(byte).collect()
}

/// Writer of a log. It applies each entry that it writes, as every node does.
#[derive(Default)]
struct Author {
    cluster: Cluster,
    log: String,
}

impl Author {
    fn writes(&mut self, now: u64, command: Command) {
        let entry = Entry { now: Timestamp(now), command }.encode();
        self.log.push_str(&hex(&entry));
        self.log.push('\n');
        // What is refused is refused by all.
        let _ = self.cluster.apply(&entry).unwrap();
    }
}

/// A project is deployed, removed and forgotten.
fn comes_and_goes(author: &mut Author) {
    let project: ProjectName = "brief".parse().unwrap();
    let none = ServiceSpec { replicas: 0, ..ServiceSpec::new(name(0), "r.test/app:v1".parse().unwrap()) };
    for (kind, services) in [(DeployKind::Deploy, vec![none]), (DeployKind::Undeploy, vec![])] {
        let target = Arc::new(ProjectSpec { name: project.clone(), services, tasks: vec![] });
        let by = "ann".to_owned();
        author.writes(4, Command::BeginDeploy(NewDeploy::new(kind, target, by)));
        let deploy = *author.cluster.deploys.keys().next_back().unwrap();
        for state in [StepState::Rolling, StepState::Done] {
            author.writes(4, Command::AdvanceStep { deploy, name: name(0), state, reason: None });
        }
        author.writes(4, Command::EndDeploy(deploy));
    }
    author.writes(4, Command::ForgetProject(project));
}

/// A service leaves four volumes on a node that is removed. One is deleted, one reset and one adopted.
fn leaves_volumes(author: &mut Author) {
    let mut store = ServiceSpec::new(name(0), "r.test/store:v1".parse().unwrap());
    let volume = |name: &str, size| VolumeMount {
        shared: true,
        copy: Some(false),
        ..VolumeMount::new(name.parse().unwrap(), format!("/{name}"), VolumeKind::Persistent { size })
    };
    let sized = ["kept", "old", "reset"].map(|name| volume(name, Some(Bytes(1 << 30))));
    store.container.volumes = sized.into_iter().chain([volume("adopted", None)]).collect();
    let (key, facts) = ([3; 32], facts(3, "three", 2000));
    let new = Admission { key, facts: facts.clone(), labels: Labels::new(), replaces: None, token: None };
    author.writes(4, Command::AdmitNode(new));
    author.writes(4, Command::RegisterNode(facts));
    let hash = service_hash(&store);
    let project: ProjectName = "store".parse().unwrap();
    let workload = Workload { project: project.clone(), name: name(0) };
    for (kind, services) in [(DeployKind::Deploy, vec![store]), (DeployKind::Undeploy, vec![])] {
        let begins = !services.is_empty();
        let target = Arc::new(ProjectSpec { name: project.clone(), services, tasks: vec![] });
        let by = "ann".to_owned();
        author.writes(4, Command::BeginDeploy(NewDeploy::new(kind, target, by)));
        let deploy = *author.cluster.deploys.keys().next_back().unwrap();
        author.writes(
            4,
            Command::AdvanceStep { deploy, name: name(0), state: StepState::Rolling, reason: None },
        );
        let id: AllocId = "store-2222".parse().unwrap();
        if begins {
            let (workload, version) = (workload.clone(), Version { hash, restarts: 0 });
            let new = NewAlloc { id, workload, index: 0, version, node: NodeId(3), deploy };
            author.writes(4, Command::PlaceAllocs(vec![new]));
        } else {
            let ended = AllocStatus { id, revision: 1, phase: Phase::Stopped, ports: vec![], ..status(0) };
            author.writes(4, Command::ReportAllocs { node: NodeId(3), statuses: vec![ended] });
        }
        author
            .writes(4, Command::AdvanceStep { deploy, name: name(0), state: StepState::Done, reason: None });
        author.writes(4, Command::EndDeploy(deploy));
    }
    let old: VolumeId = "store/old".parse().unwrap();
    author.writes(4, Command::DeleteVolume(old.clone()));
    author.writes(4, Command::ForgetVolume(old));
    author.writes(4, Command::RemoveNode(NodeId(3)));
    author.writes(4, Command::ResetVolume("store/reset".parse().unwrap()));
    author.writes(4, Command::AdoptVolume { id: "store/adopted".parse().unwrap(), node: NodeId(1) });
    assert_eq!(author.cluster.volumes.values().map(|volume| volume.node.0).collect::<Vec<_>>(), [1, 3]);
}

fn deploys_everything(author: &mut Author) {
    let (kind, target) = (DeployKind::Deploy, everything());
    let deployer_projects = Some([target.name.clone()].into());
    let begin = Command::BeginDeploy(NewDeploy { deployer_projects, ..NewDeploy::new(kind, target, "ann") });
    author.writes(4, begin);
}

/// A node is emptied, and a registry's login is removed.
fn drains_a_node(author: &mut Author) {
    let (host, by) = ("r.test".parse::<mill_model::RegistryHost>().unwrap(), "ann".to_owned());
    let login = Command::SetRegistry { host: host.clone(), user: "ci".to_owned(), sealed: vec![7; 40], by };
    let drain = |drains| Command::DrainNode { node: NodeId(1), drains };
    let stateless = Command::DrainStateless(NodeId(2));
    author.writes(4, Command::DrainNodes(vec![NodeId(1), NodeId(2)]));
    author.writes(4, Command::ReportRoundTrips(NodeId(1), [(NodeId(2), 30)].into()));
    let set = [("zone".parse().unwrap(), "a".parse().unwrap())].into();
    author.writes(4, Command::LabelNode { node: NodeId(1), set, unset: vec![] });
    for command in [drain(true), drain(false), stateless, login, Command::DeleteRegistry { host }] {
        author.writes(4, command);
    }
}

fn kills_a_task(author: &mut Author) {
    let (id, project): (AllocId, _) = ("brief-2222".parse().unwrap(), "brief".parse().unwrap());
    let spec = Arc::new(TaskSpec::new("brief".parse().unwrap(), "r.test/app:v1".parse().unwrap()));
    author.writes(4, Command::SpawnTask { id: id.clone(), project, spec, by: "ann".to_owned() });
    author.writes(4, Command::KillTask(id));
}

/// A token is created and revoked.
fn revokes_a_token(author: &mut Author) {
    let (name, by, hash) = ("brief".parse().unwrap(), "ann".to_owned(), [9; 32]);
    let new = NewToken {
        name,
        role: Role::Viewer,
        grant: Default::default(),
        hash,
        expires_at: None,
        uses: None,
        by,
    };
    author.writes(4, Command::CreateToken(new));
    let token = author.cluster.tokens[&hash].id;
    author.writes(4, Command::RevokeToken { token, even_last_admin: false });
}

/// Settings are changed, and the move of a replica fails.
fn moves_a_replica(author: &mut Author) {
    let trusted_proxies =
        Some(["10.0.0.0/8", "2001:db8::/32"].map(|network| network.parse().unwrap()).into());
    let change = SettingsChange {
        container_network: None,
        placement: Some(PlacementPolicy::Pack),
        rebalance: Some(false),
        trusted_proxies,
        isolate: Some(true),
        node_timeout_seconds: Some(10),
        log_retention_seconds: Some(3600),
        log_bytes: Some(Bytes(1 << 30)),
        container_ipv6: Some(true),
        builder: Some(mill_model::builder::BuilderSetting::Image(Box::new(
            "r.test/buildah:1".parse().unwrap(),
        ))),
    };
    let id: AllocId = "store-2222".parse().unwrap();
    for command in [
        Command::ChangeSettings(change),
        Command::BeginRebalance { after_return: false },
        Command::MoveReplica(id.clone()),
        Command::StopAllocs { allocs: vec![id.clone()], reason: StopReason::Moved },
        Command::EndRebalance(RebalanceEnd::Failed(id)),
    ] {
        author.writes(4, command);
    }
}

/// The keys that nodes share are replaced, and some of the values that are encrypted with them.
fn replaces_keys(author: &mut Author, moment: u64) {
    let retiring = author.cluster.retiring_cas.iter().cloned();
    let ca = CaRotation {
        certificate: "third pem".to_owned(),
        sealed_key: vec![6; 40],
        retiring: retiring
            .chain([RetiringCa {
                certificate: "new pem".to_owned(),
                cross: "cross pem".to_owned(),
                until: Timestamp(1 << 41),
            }])
            .collect(),
    };
    let key = ClusterKeyId(7);
    let cluster_key = Some(SealedClusterKey { id: key, sealed: [8; 40].into() });
    let basis = author.cluster.keys_basis();
    author.writes(moment, Command::RotateKeys(KeyRotation { basis, ca: Some(ca), cluster_key }));
    let first = author.cluster.secrets().next();
    let secrets = first.map(|(id, secret)| (id.clone(), secret.latest, vec![9; 40])).into_iter().collect();
    let logins = author.cluster.registries.keys().map(|host| (host.clone(), vec![9; 40])).collect();
    let certificates = vec![(WEBSITE.to_owned(), vec![9; 40])];
    author.writes(
        moment,
        Command::ResealValues(ResealedValues {
            shipping: Some(vec![8; 40]),
            key,
            secrets,
            logins,
            certificates,
            backup_store: Some(vec![9; 40]),
            provider: Some(vec![9; 40]),
            receivers: vec![("chat".parse().unwrap(), vec![9; 40])],
        }),
    );
}

/// A volume is imported, backed up, verified and moved. A restore of it fails, and another is left paused.
fn transfers_data(author: &mut Author) {
    let volume: VolumeId = "moved/data".parse().unwrap();
    let store = BackupStore {
        location: "/backups".to_owned(),
        series: "c-1".to_owned(),
        sealed: [4; 40].into(),
        has_old_key: false,
        state_backups: Default::default(),
        former_series: vec!["c-0".to_owned()],
        status: Default::default(),
        schedule: Default::default(),
    };
    let (backup, bytes, at) = ("ab".repeat(32), Bytes(9), Timestamp(4));
    let (copied, pause) = (TransferStep::Copied(bytes), TransferStep::Pause);
    let complete = |paused_at| TransferStep::Complete { paused_at, bytes };
    let restore = TransferKind::Restore { backup: backup.clone() };
    let whole = [
        copied.clone(),
        pause.clone(),
        TransferStep::Resume,
        copied.clone(),
        pause.clone(),
        complete(Some(at)),
    ];
    for (to, kind, steps) in [
        (1, TransferKind::Import, vec![copied.clone(), pause.clone(), complete(Some(at))]),
        (2, TransferKind::Move { from: NodeId(1), is_for_drain: true }, whole.to_vec()),
        (1, TransferKind::Verify { backup: backup.clone() }, vec![complete(None)]),
        (2, restore.clone(), vec![TransferStep::Fail("no room".to_owned())]),
        (2, TransferKind::Import, vec![TransferStep::Cancel]),
        (2, restore, vec![copied, pause]),
    ] {
        let (id, volumes) =
            (author.cluster.next_transfer(at), [(volume.name.clone(), Some(Bytes(1 << 30)))].into());
        let transfer = Transfer {
            clean_task: "scrub".parse().ok(),
            origins: [].into(),
            standby: None,
            is_switch: false,
            id,
            project: volume.project.clone(),
            volumes,
            to: NodeId(to),
            kind,
            state: TransferState::Copying,
            bytes,
        };
        author.writes(4, DataCommand::BeginTransfer(transfer).into());
        steps.into_iter().for_each(|step| author.writes(4, DataCommand::AdvanceTransfer(id, step).into()));
    }
    assert_eq!((author.cluster.volumes[&volume].node, author.cluster.leftovers.len()), (NodeId(2), 3));
    let pause = Some(BackupPause { milliseconds: 1500, copied_files: true });
    let trouble = || Some("a file is missing".to_owned());
    let failure = BackupFailure { begun_at: at, ended_at: at, reason: "no room".to_owned() };
    for command in [
        DataCommand::ForgetLeftover(author.cluster.leftovers.get_min().unwrap().clone()),
        DataCommand::SetStore(None),
        DataCommand::SetStore(Some(Box::new(store))),
        DataCommand::ReportBackup {
            volume: Some(volume.clone()),
            result: Ok(SavedBackup { id: backup, begun_at: at, bytes, pause, interval_days: None }),
        },
        DataCommand::ReportBackup { volume: None, result: Err(failure) },
        DataCommand::CancelBackup(volume.clone()),
        DataCommand::RequestBackup(volume),
        DataCommand::StateSaved(StateSaved { changes: 1, damage: trouble(), image_failure: trouble() }),
        DataCommand::StorePruned(StorePruned { at, failure: trouble() }),
    ] {
        author.writes(4, command.into());
    }
    author.writes(4, Command::EndRevocation { host: WEBSITE.to_owned() });
}

/// Of seven versions, two are forgotten and one is deleted. One gets a second copy.
fn pushes_images(author: &mut Author) {
    "1234567".chars().for_each(|digit| author.writes(4, Command::AddImage(pushed(digit))));
    author.writes(4, Command::HoldImage { id: pushed('7').id, node: NodeId(2), is_held: true });
    author.writes(4, Command::DeleteImage(pushed('3').id));
    assert_eq!(author.cluster.images.len(), 4);
}

fn offer() -> NodeOffer {
    NodeOffer {
        mounts: vec!["/srv".to_owned()],
        devices: vec!["example.com/card=0".to_owned()],
        used_networks: vec![],
        mirrors: true,
        large_sectors: true,
        architecture: Some("arm64".to_owned()),
    }
}

/// A short and busy life of a cluster at this binary's level.
fn written() -> String {
    let mut author = Author::default();
    beginning().into_iter().for_each(|command| author.writes(2, command));
    let known =
        NodeFacts { offer: offer(), mesh_keys: vec![MeshPublicKey::new([9; 32])], ..facts(2, "two", 2000) };
    author.writes(3, Command::RegisterNode(known));
    let set = [("zone".parse().unwrap(), "a".parse().unwrap())].into();
    author.writes(3, Command::LabelNode { node: NodeId(1), set, unset: vec![] });
    comes_and_goes(&mut author);
    leaves_volumes(&mut author);
    moves_a_replica(&mut author);
    pushes_images(&mut author);
    transfers_data(&mut author);
    cloud::moves_a_volume(&mut author);
    notify::announces_problems(&mut author);
    trials::tries_versions(&mut author);
    compose::passes_data_on(&mut author);
    compose::deletes_its_variables(&mut author);
    projects::changes_a_project(&mut author);
    backups::restores_a_directory(&mut author);
    standbys::fails_over(&mut author);
    mirrors::write_all(&mut author);
    replacements::write_all(&mut author);
    domains::keeps_records(&mut author);
    domains::claims_records(&mut author);
    timeline::records_an_incident(&mut author);
    image_updates::deploys_a_newer_image(&mut author);
    image_updates::deploys_several_images(&mut author);
    network::assigns_addresses(&mut author);
    deploys_everything(&mut author);
    certificates::orders_certificates(&mut author);
    drains_a_node(&mut author);
    kills_a_task(&mut author);
    revokes_a_token(&mut author);
    projects::renews_a_volume(&mut author);
    let mut state = u64::from(LEVEL);
    let mut dice = || {
        // Knuth's constants, as MMIX has them: the same numbers wherever this is written.
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        Dice::try_from(state >> 32).unwrap()
    };
    for moment in 5..5 + DRAWN {
        let drawn = command(&author.cluster, dice(), dice());
        let (token, from, what) = ("ann".to_owned(), "10.0.0.9".to_owned(), "POST /v1/x".to_owned());
        let once = IdempotencyKey {
            key: [u8::try_from(moment % 200).unwrap(); 32],
            request: [1; 32],
            answer: Some("{}".into()),
        };
        let drawn = match moment % 3 {
            0 => Command::Audited {
                author: crate::Author { token, from, what },
                once: (moment % 2 == 0).then_some(once),
                command: Box::new(drawn),
            },
            _ => drawn,
        };
        author.writes(moment, drawn);
    }
    let (certificate, cross) = ("new pem".to_owned(), "cross pem".to_owned());
    let until = Timestamp(1 << 40);
    let rotate = Command::RotateCa { certificate, cross, until, sealed_key: Some(vec![5; 40]) };
    for command in [rotate, Command::AuditOnly, Command::RaiseLevel(LEVEL)] {
        author.writes(5 + DRAWN, command);
    }
    replaces_keys(&mut author, 6 + DRAWN);
    format!("{}{STATE}{}\n", author.log, hex(&author.cluster.to_snapshot()))
}

/// Applies a log; what was carried out of it, by name, and the state that its author came to.
fn read(level: u32) -> (Cluster, BTreeSet<String>, Cluster) {
    let text = fs::read_to_string(file(level)).unwrap();
    let (log, state) = text.trim_end().rsplit_once(STATE).unwrap();
    let (mut cluster, mut done) = (Cluster::default(), BTreeSet::new());
    for (line, entry) in log.lines().enumerate() {
        let bytes = unhex(entry);
        let entry = Entry::decode(&bytes).unwrap_or_else(|halt| panic!("{level}.txt, line {line}: {halt}"));
        assert_eq!(Entry::decode(&entry.encode()).unwrap(), entry, "{level}.txt, line {line}");
        if cluster.apply(&bytes).unwrap().is_ok() {
            let command = match entry.command {
                Command::Audited { command, .. } => *command,
                command => command,
            };
            let word = match command {
                Command::AuditOnly => "Witness".to_owned(),
                Command::Notify(_) => "NotifyCommand".to_owned(),
                Command::Data(_) => "DataCommand".to_owned(),
                Command::RecordPulls(..) => "PulledImages".to_owned(),
                Command::Rehearse(..) => "RehearsalCommand".to_owned(),
                Command::Observe(_) => "Observation".to_owned(),
                command => format!("{command:?}"),
            };
            done.insert(word.split([' ', '(']).next().unwrap_or_default().to_owned());
        }
    }
    (cluster, done, Cluster::from_snapshot(&unhex(state)).unwrap())
}

#[test]
fn a_log_of_every_level_leads_where_it_led_its_author() {
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !file(LEVEL).exists() {
        fs::write(file(LEVEL), written()).unwrap();
    }
    let levels = (1..=LEVEL).filter(|level| file(*level).exists());
    for level in levels {
        let (cluster, _, then) = read(level);
        assert_eq!(cluster, then, "level {level}");
    }
}

#[test]
fn the_log_of_this_level_has_every_command() {
    let schema = include_str!("../../../protos/mill/v1/command.proto");
    let (_, commands) = schema.split_once("oneof command {").unwrap();
    let (commands, _) = commands.split_once('}').unwrap();
    let commands = commands.lines().filter_map(|line| line.split_whitespace().next());
    assert!(file(LEVEL).exists(), "UPDATE_GOLDEN=1 writes the log of level {LEVEL}");
    let (_, done, _) = read(LEVEL);
    let missing: Vec<&str> = commands.filter(|command| !done.contains(*command)).collect();
    assert!(missing.is_empty(), "nothing of the log carries out {missing:?}");
}
