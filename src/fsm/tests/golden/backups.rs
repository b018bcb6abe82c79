//! Writes the part of a golden log that has the store's schedules, and a directory that is restored after its node's removal.

use mill_model::spec::{NodeMount, Place};

use super::*;
use crate::backup::{FailedVerification, StoreSchedule, StoreVerified};

pub(super) fn restores_a_directory(author: &mut Author) {
    let id: VolumeId = "files/uploads".parse().unwrap();
    let at = Timestamp(4);
    let backups = Some("0 3 * * *".to_owned());
    let schedule = StoreSchedule {
        verification: backups.clone(),
        backups,
        time_zone: Some("UTC".to_owned()),
        keep: 3,
        tiers: mill_model::retention::Tiers { weekly: 4, ..Default::default() },
        protected_days: Some(14),
        rehearsed: [id.project.clone()].into(),
        set_at: at,
    };
    let failure =
        FailedVerification { volume: Some(id.clone()), backup: "ab".to_owned(), reason: "lost".to_owned() };
    for command in [
        DataCommand::SetSchedule(schedule),
        DataCommand::StoreVerified(StoreVerified { at, retried_at: at, failures: vec![failure] }),
        DataCommand::FailRecovery(id.clone(), "no backup".to_owned()),
    ] {
        author.writes(4, command.into());
    }
    let facts = NodeFacts { advertise: [10, 9, 9, 9].into(), ..facts(0, "lost", 1000) };
    let admission = Admission { key: [8; 32], facts, labels: Labels::new(), replaces: None, token: None };
    author.writes(4, Command::AdmitNode(admission));
    let lost = author.cluster.node_named(&"lost".parse().unwrap()).unwrap().facts.clone();
    deploy(author, &id, Place::Node { name: lost.name });
    author.writes(4, Command::RemoveNode(lost.id));
    let transfer = Transfer {
        clean_task: None,
        origins: [].into(),
        id: author.cluster.next_transfer(at),
        project: id.project.clone(),
        volumes: [(id.name.clone(), None)].into(),
        to: NodeId(1),
        kind: TransferKind::Restore { backup: "ab".to_owned() },
        state: TransferState::Copying,
        bytes: Bytes(0),
        standby: None,
        is_switch: false,
    };
    author.writes(4, DataCommand::BeginTransfer(transfer.clone()).into());
    let complete = TransferStep::Complete { paused_at: Some(author.cluster.time), bytes: Bytes(1) };
    for step in [TransferStep::Copied(Bytes(1)), TransferStep::Pause, complete] {
        author.writes(4, DataCommand::AdvanceTransfer(transfer.id, step).into());
    }
    assert!(author.cluster.volumes[&id].node == NodeId(1) && author.cluster.directory_owner(&id).is_some());
}

fn deploy(author: &mut Author, id: &VolumeId, place: Place) {
    let mut spec = ServiceSpec::new(name(0), "r.test/app:v1".parse().unwrap());
    spec.container.options.mounts = vec![NodeMount {
        propagation: mill_model::spec::Propagation::Slave,
        volume: Some(id.name.clone()),
        ..NodeMount::new("/srv/uploads", "/uploads", false)
    }];
    spec.place = vec![place];
    let deploy = author.cluster.next_deploy;
    let begin = Command::BeginDeploy(NewDeploy::new(
        DeployKind::Deploy,
        Arc::new(ProjectSpec { name: id.project.clone(), services: vec![spec], tasks: vec![] }),
        "ann",
    ));
    author.writes(4, begin);
    for state in [StepState::Rolling, StepState::Done] {
        author.writes(4, Command::AdvanceStep { deploy, name: name(0), state, reason: None });
    }
    author.writes(4, Command::EndDeploy(deploy));
    watches_backups_and_retains_secrets(author);
    rehearses(author);
}

fn watches_backups_and_retains_secrets(author: &mut Author) {
    let id: VolumeId = "files/uploads".parse().unwrap();
    let report = |bytes| {
        let saved = SavedBackup {
            id: format!("of{bytes}"),
            begun_at: Timestamp(4),
            bytes: Bytes(bytes),
            pause: None,
            interval_days: Some(1),
        };
        DataCommand::ReportBackup { volume: Some(id.clone()), result: Ok(saved) }
    };
    for command in [report(900), report(80), DataCommand::DismissBackupProblems(id.clone()), report(7)] {
        author.writes(4, command.into());
    }

    let pins = ["files/kept", "files/revived", "files/erased"]
        .map(|name| Pin { secret: name.parse().unwrap(), version: 1 });
    for pin in &pins {
        let secret = pin.secret.clone();
        author.writes(4, Command::SetSecret { secret: secret.clone(), sealed: vec![7; 8], by: "ann".into() });
        author.writes(4, Command::DeleteSecret { secret, by: "ann".into() });
    }
    author.writes(4, DataCommand::ReviveSecrets(pins[1..2].to_vec()).into());
    author.writes(4, DataCommand::EraseSecrets(pins[2..].to_vec()).into());
}

fn rehearses(author: &mut Author) {
    use crate::rehearsal::{Cause, Rehearsal, RehearsalStep, RehearsedVolume};

    let begin = |project: &str, cause| {
        let project: ProjectName = project.parse().unwrap();
        let copy = project.rehearsal_copy().unwrap();
        let pin = Pin { secret: format!("{copy}/key").parse().unwrap(), version: 7 };
        let mut service = ServiceSpec::new(name(0), "r.test/db:v1".parse().unwrap());
        service.container.options.sealed = true;
        service.container.pins = vec![pin.clone()];
        let volume = RehearsedVolume {
            name: "data".parse().unwrap(),
            backup: "ab".to_owned(),
            saved_at: Timestamp(3),
            bytes: Bytes(5),
            size: Some(Bytes(1 << 30)),
            node: NodeId(1),
            origin: Default::default(),
        };
        let new = Rehearsal {
            cause,
            begun_at: Timestamp(0),
            volumes: vec![volume],
            target: Some(Arc::new(ProjectSpec { name: copy, services: vec![service], tasks: vec![] })),
            deploy: None,
            restored_at: None,
            end: None,
        };
        Command::Rehearse(project, RehearsalStep::Begin(Box::new(new), vec![(pin, vec![7; 8])]))
    };
    author.writes(4, begin("asked", Cause::Request));
    author.writes(4, begin("updated", Cause::Update("r.test/db:v2".parse().unwrap())));
    author.writes(4, begin("files", Cause::Verification));

    let at = author.cluster.time;
    for (project, step) in [
        ("files", RehearsalStep::Deploy(at)),
        ("files", RehearsalStep::End(at, Some("it has crashed".to_owned()))),
        ("asked", RehearsalStep::DeleteCopy(at)),
        ("other", RehearsalStep::Refuse("it is privileged".to_owned())),
    ] {
        author.writes(4, Command::Rehearse(project.parse().unwrap(), step));
    }
}
