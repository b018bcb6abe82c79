//! Writes the part of a golden log in which a volume gets a mirror, and fails over in each way.

use mill_model::mirror::MirrorKey;

use super::*;
use crate::mirror::{Mirror, MirrorCommand, MirrorPlan, MirrorReport, MirrorRequest, MirrorStep};

const SIZE: Bytes = Bytes(1 << 30);

pub(super) fn fails_over(author: &mut Author) {
    let id: VolumeId = "ledger/data".parse().unwrap();
    let first = NodeId(1);
    let second = author.cluster.node_named(&"second".parse().unwrap()).unwrap().facts.id;
    let import = begin(author, &id, first, TransferKind::Import);
    let complete = TransferStep::Complete { paused_at: Some(author.cluster.time), bytes: Bytes(1) };
    for step in [TransferStep::Copied(Bytes(1)), TransferStep::Pause, complete] {
        author.writes(4, DataCommand::AdvanceTransfer(import, step).into());
    }

    let plan = MirrorPlan { volumes: [id.name.clone()].into(), secondary: Some(second) };
    let key = MirrorKey(7 << 100);
    author.writes(
        4,
        MirrorCommand::Create { project: id.project.clone(), primary: first, key, plan: plan.clone() }.into(),
    );
    advance(author, &id, first, MirrorStep::ContinueAlone);
    advance(author, &id, second, MirrorStep::Leave);
    advance(author, &id, first, MirrorStep::ContinueAlone);
    sync(author, &id, first, second);

    begin(author, &id, second, TransferKind::Move { from: first, is_for_drain: false });
    advance(author, &id, second, MirrorStep::Promote);
    sync(author, &id, second, first);
    advance(author, &id, first, MirrorStep::Ahead);
    begin(author, &id, first, TransferKind::Failover { from: second });
    assert_eq!(author.cluster.volumes[&id].node, first);

    let mirror = mirror(author, &id).id;
    author.writes(4, MirrorCommand::Plan(mirror, plan).into());
    author.writes(4, MirrorCommand::Grow(id.clone(), Bytes(3 << 30)).into());
    advance(author, &id, first, MirrorStep::ContinueAlone);
    sync(author, &id, first, second);
    advance(author, &id, second, MirrorStep::Leave);
    for node in [first, second] {
        let report = MirrorReport { trouble: Some("the disk is full".to_owned()), copied_percent: Some(30) };
        author.writes(4, MirrorCommand::Report { id: mirror, node, report }.into());
    }
}

fn mirror<'a>(author: &'a Author, id: &VolumeId) -> &'a Mirror {
    author.cluster.mirror_of(id).unwrap()
}

fn sync(author: &mut Author, id: &VolumeId, primary: NodeId, secondary: NodeId) {
    advance(author, id, secondary, MirrorStep::Ready);
    advance(author, id, primary, MirrorStep::Start);
    advance(author, id, primary, MirrorStep::InSync);
}

fn advance(author: &mut Author, id: &VolumeId, node: NodeId, step: MirrorStep) {
    let mirror = mirror(author, id);
    let request = MirrorRequest {
        id: mirror.id,
        node,
        epoch: mirror.pair.epoch,
        phase: mirror.pair.phase,
        step,
        sizes: [(id.name.clone(), SIZE)].into(),
    };
    author.writes(4, MirrorCommand::Advance(request).into());
}

fn begin(author: &mut Author, id: &VolumeId, to: NodeId, kind: TransferKind) -> mill_model::TransferId {
    let transfer = Transfer {
        id: author.cluster.next_transfer(Timestamp(4)),
        project: id.project.clone(),
        volumes: [(id.name.clone(), Some(SIZE))].into(),
        is_switch: kind != TransferKind::Import,
        to,
        kind,
        state: TransferState::Copying,
        bytes: Bytes(0),
        standby: None,
        clean_task: None,
        origins: [].into(),
    };
    author.writes(4, DataCommand::BeginTransfer(transfer.clone()).into());
    transfer.id
}
