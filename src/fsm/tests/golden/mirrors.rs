//! Writes the part of a golden log in which volumes get mirrors, which change and fail over in each way.

use mill_model::availability::Availability;
use mill_model::mirror::MirrorKey;

use super::*;
use crate::mirror::{
    Growth, GrowthPhase, Mirror, MirrorCommand, MirrorPlan, MirrorReport, MirrorRequest, MirrorStep,
};
use crate::transfer::LeftoverKind;

const SIZE: Bytes = Bytes(1 << 30);

pub(super) fn write_all(author: &mut Author) {
    fails_over(author);
    changes_in_sync(author);
    keeps_a_former_copy(author);
    awaits_a_mirror(author);
    replaces_mirrored_data(author);
}

fn fails_over(author: &mut Author) {
    let id: VolumeId = "ledger/data".parse().unwrap();
    let first = NodeId(1);
    let second = author.cluster.node_named(&"second".parse().unwrap()).unwrap().facts.id;
    let plan = create(author, &id, second);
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

/// Two mirrors are merged. One volume then leaves, and the other grows once and gets stuck the second time. The primary is then given up.
fn changes_in_sync(author: &mut Author) {
    let [data, old]: [VolumeId; 2] = ["books/data", "books/old"].map(|id| id.parse().unwrap());
    let (first, second) = (NodeId(1), NodeId(2));
    let plans = [&data, &old].map(|id| create_in_sync(author, id, second));
    let (into, from) = (mirror(author, &data).id, mirror(author, &old).id);
    author.writes(4, MirrorCommand::Merge { into, from }.into());
    assert!(mirror(author, &data).has(&old));

    author.writes(4, MirrorCommand::Plan(into, plans[0].clone()).into());
    author.writes(4, MirrorCommand::Shrink { id: into, epoch: mirror(author, &data).pair.epoch }.into());
    assert!(author.cluster.mirror_of(&old).is_none());

    let refused = GrowthPhase::Refused("the disk is full".to_owned());
    for (size, phases) in [
        (
            Bytes(2 << 30),
            vec![(first, GrowthPhase::Reserved), (second, GrowthPhase::Resized), (first, GrowthPhase::Done)],
        ),
        (
            Bytes(3 << 30),
            vec![(first, GrowthPhase::Reserved), (second, refused), (first, GrowthPhase::Alone)],
        ),
    ] {
        author.writes(4, MirrorCommand::Grow(data.clone(), size).into());
        for (node, phase) in phases {
            let growth = Growth { size, phase };
            author.writes(4, MirrorCommand::AdvanceGrowth { volume: data.clone(), node, growth }.into());
        }
    }
    assert!(author.cluster.mirror_needs_change(mirror(author, &data)));

    author.writes(4, author.cluster.give_up_primary(mirror(author, &data)).unwrap().into());
    assert!(mirror(author, &data).is_primary_given_up);
}

fn keeps_a_former_copy(author: &mut Author) {
    let id: VolumeId = "wiki/data".parse().unwrap();
    let second = author.cluster.node_named(&"second".parse().unwrap()).unwrap().facts.id;
    let plan = MirrorPlan { secondary: Some(second), ..create_in_sync(author, &id, NodeId(2)) };
    author.writes(4, MirrorCommand::Plan(mirror(author, &id).id, plan).into());
    advance(author, &id, NodeId(1), MirrorStep::ContinueAlone);
    assert!(mirror(author, &id).former.is_some());
    author.writes(4, MirrorCommand::ReportRoom(second, Some(SIZE)).into());
}

/// Of two new volumes, one still waits.
fn awaits_a_mirror(author: &mut Author) {
    let project: ProjectName = "forum".parse().unwrap();
    let mut service = ServiceSpec::new(name(0), "r.test/forum:v1".parse().unwrap());
    service.availability = Some(Availability::High);
    let mount = |name: &str| {
        VolumeMount::new(name.parse().unwrap(), format!("/{name}"), VolumeKind::Persistent { size: None })
    };
    service.container.volumes = vec![mount("data"), mount("files")];
    let version = Version { hash: service_hash(&service), restarts: 0 };
    let target = ProjectSpec { name: project.clone(), services: vec![service], tasks: vec![] };
    author.writes(4, Command::BeginDeploy(NewDeploy::new(DeployKind::Deploy, Arc::new(target), "ann")));

    let deploy = author.cluster.active_deploy(&project).unwrap().id;
    author.writes(4, Command::AdvanceStep { deploy, name: name(0), state: StepState::Rolling, reason: None });
    let workload = Workload { project: project.clone(), name: name(0) };
    let new =
        NewAlloc { id: "forum-2222".parse().unwrap(), workload, index: 0, version, node: NodeId(2), deploy };
    author.writes(4, Command::PlaceAllocs(vec![new]));
    projects::finish(author, &project);
    author.writes(4, MirrorCommand::EndWait("forum/data".parse().unwrap()).into());
    assert_eq!(author.cluster.volumes.values().filter(|volume| volume.awaits_mirror).count(), 1);
}

fn replaces_mirrored_data(author: &mut Author) {
    let id: VolumeId = "notes/data".parse().unwrap();
    create_in_sync(author, &id, NodeId(2));
    import(author, &id);
    assert!(author.cluster.leftovers.iter().any(|it| matches!(it.kind, LeftoverKind::Mirror { .. })));
}

/// Imports a volume on the first node.
fn import(author: &mut Author, id: &VolumeId) {
    let import = begin(author, id, NodeId(1), TransferKind::Import);
    let complete = TransferStep::Complete { paused_at: Some(author.cluster.time), bytes: Bytes(1) };
    for step in [TransferStep::Copied(Bytes(1)), TransferStep::Pause, complete] {
        author.writes(4, DataCommand::AdvanceTransfer(import, step).into());
    }
}

/// Imports a volume, and plans a mirror for it.
fn create(author: &mut Author, id: &VolumeId, secondary: NodeId) -> MirrorPlan {
    let primary = NodeId(1);
    import(author, id);

    let plan = MirrorPlan { volumes: [id.name.clone()].into(), secondary: Some(secondary) };
    let key = MirrorKey(7 << 100);
    author.writes(
        4,
        MirrorCommand::Create { project: id.project.clone(), primary, key, plan: plan.clone() }.into(),
    );
    plan
}

fn create_in_sync(author: &mut Author, id: &VolumeId, secondary: NodeId) -> MirrorPlan {
    let plan = create(author, id, secondary);
    advance(author, id, NodeId(1), MirrorStep::ContinueAlone);
    sync(author, id, NodeId(1), secondary);
    plan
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
