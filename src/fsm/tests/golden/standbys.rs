//! Writes the part of a golden log in which a volume gets a standby copy and fails over to it.

use std::time::Duration;

use mill_model::TransferId;
use mill_model::volume::Fingerprint;

use super::*;
use crate::presence::{Presence, PresenceReport};
use crate::standby::StandbyStep;

pub(super) fn fails_over(author: &mut Author) {
    let id: VolumeId = "mail/data".parse().unwrap();
    let facts = NodeFacts { advertise: [10, 9, 9, 8].into(), ..facts(0, "second", 1000) };
    let admission = Admission { key: [11; 32], facts, labels: Labels::new(), replaces: None, token: None };
    author.writes(4, Command::AdmitNode(admission));
    let second = author.cluster.node_named(&"second".parse().unwrap()).unwrap().facts.id;
    let import = begin(author, &id, NodeId(1), TransferKind::Import);
    let complete = TransferStep::Complete { paused_at: Some(author.cluster.time), bytes: Bytes(1) };
    for step in [TransferStep::Copied(Bytes(1)), TransferStep::Pause, complete.clone()] {
        author.writes(4, DataCommand::AdvanceTransfer(import, step).into());
    }
    author
        .writes(4, DataCommand::BeginEpoch { term: mill_model::Term(7), previous_end: Timestamp(3) }.into());
    sync(author, &id, second);
    report(author, &id, Presence::Outdated);
    report(author, &id, Presence::Missing);
    let failover = begin(author, &id, second, TransferKind::Failover { from: NodeId(1) });
    author.writes(4, DataCommand::AdvanceTransfer(failover, complete).into());
    assert_eq!(author.cluster.volumes[&id].node, second);
    report(author, &id, Presence::Present);
    sync(author, &id, NodeId(1));
    author.writes(4, DataCommand::Standby(vec![id.clone()], StandbyStep::Remove).into());
    sync(author, &id, NodeId(1));
    discards(author);
}

fn discards(author: &mut Author) {
    let id: VolumeId = "cache/data".parse().unwrap();
    let import = begin(author, &id, NodeId(1), TransferKind::Import);
    let complete = TransferStep::Complete { paused_at: Some(author.cluster.time), bytes: Bytes(1) };
    for step in [TransferStep::Copied(Bytes(1)), TransferStep::Pause, complete] {
        author.writes(4, DataCommand::AdvanceTransfer(import, step).into());
    }

    let image: mill_model::ImageRef = format!("r.test/cache@sha256:{}", "c".repeat(64)).parse().unwrap();
    let mut service = ServiceSpec::new(name(0), image.clone());
    service.container.volumes =
        vec![VolumeMount::new(id.name.clone(), "/data", VolumeKind::Persistent { size: None })];
    service.disposable = vec!["/data".to_owned()];
    let target = ProjectSpec { name: id.project.clone(), services: vec![service], tasks: vec![] };
    author.writes(4, Command::BeginDeploy(NewDeploy::new(DeployKind::Deploy, Arc::new(target), "ann")));
    projects::finish(author, &id.project);
    author.writes(4, DataCommand::Discard(vec![id.clone()]).into());
    assert!(!author.cluster.volumes.contains_key(&id));
    author.writes(4, Command::HoldRegistryImage { image, node: NodeId(1), is_held: true });
    assert_eq!(author.cluster.registry_copies.len(), 1);
}

fn report(author: &mut Author, id: &VolumeId, presence: Presence) {
    let volume = &author.cluster.volumes[id];
    let report = PresenceReport {
        volume: id.clone(),
        node: volume.node,
        stamp: volume.stamp(),
        presence,
        fingerprint: (presence == Presence::Present).then_some(Fingerprint(77)),
    };
    author.writes(4, DataCommand::ReportPresence(report).into());
}

fn sync(author: &mut Author, id: &VolumeId, node: NodeId) {
    let command = |step| Command::from(DataCommand::Standby(vec![id.clone()], step));
    author.writes(4, command(StandbyStep::Assign { node, every: Duration::from_secs(300) }));
    let stamp = author.cluster.standby(id).unwrap().stamp;
    let commit = StandbyStep::Commit {
        stamp,
        serial: 1,
        age: Duration::from_millis(1),
        final_for: Some(TransferId(2)),
    };
    let failed_check = StandbyStep::FailCheck("the data is lost".to_owned());
    for step in [failed_check, StandbyStep::Connect, commit, StandbyStep::Fail("the disk is full".to_owned())]
    {
        author.writes(4, command(step));
    }
}

fn begin(author: &mut Author, id: &VolumeId, to: NodeId, kind: TransferKind) -> TransferId {
    let transfer = Transfer {
        clean_task: None,
        origins: [].into(),
        id: author.cluster.next_transfer(Timestamp(4)),
        project: id.project.clone(),
        volumes: [(id.name.clone(), None)].into(),
        to,
        kind,
        state: TransferState::Copying,
        bytes: Bytes(0),
        standby: None,
        is_switch: false,
    };
    author.writes(4, DataCommand::BeginTransfer(transfer.clone()).into());
    transfer.id
}
