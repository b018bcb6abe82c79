//! Tests the plans for mirrors, and the transfers and failovers that use them.

mod changes;
mod disk_space;
mod jobs;
mod lost_copies;
mod restores;
mod zones;

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::mirror::{Mirror, MirrorCommand, MirrorReport, MirrorRequest, MirrorStep};
use mill_fsm::presence::{Presence, PresenceReport};
use mill_fsm::transfer::{LeftoverKind, TransferKind, TransferState, TransferStep};
use mill_fsm::{DataCommand, DataRefusal, Rejected};
use mill_model::availability::Availability;
use mill_model::limits::MIRROR_SIZE_MIN;
use mill_model::reboot::RebootEffect;
use mill_model::spec::UpdateOrder;
use mill_model::{Bytes, ServiceSpec, TransferId, VolumeId};

use super::super::availability::{Layout, Obstacle, requirements};
use super::super::transfers::{group_of, new_transfer};
use super::volumes::{deploy, mounting, three_nodes};
use super::*;
use crate::prefetch::is_failing_over;

fn ids() -> [VolumeId; 2] {
    ["shop/data", "shop/wal"].map(|id| id.parse().unwrap())
}

fn database(availability: Availability) -> ServiceSpec {
    ServiceSpec { availability: Some(availability), ..mounting("a", &["data", "wal"], false) }
}

fn reserving(mut spec: ServiceSpec, mib: u64) -> ServiceSpec {
    spec.container.resources.memory = Bytes(mib << 20);
    spec
}

fn rest(world: &mut World) {
    while world.decide() | world.work() {}
}

fn mirror(world: &World) -> &Mirror {
    world.cluster.mirror_of(&ids()[0]).unwrap()
}

fn roles(world: &World) -> (u64, Option<u64>) {
    let pair = mirror(world).pair;
    (pair.primary.0, pair.secondary.map(|node| node.0))
}

fn request(world: &World, node: u64, step: MirrorStep) -> Command {
    let Mirror { id, pair, .. } = mirror(world);
    let sizes = ids().map(|id| (id.name, MIRROR_SIZE_MIN)).into();
    MirrorCommand::Advance(MirrorRequest {
        id: *id,
        node: NodeId(node),
        epoch: pair.epoch,
        phase: pair.phase,
        step,
        sizes,
    })
    .into()
}

fn step(world: &mut World, node: u64, step: MirrorStep) {
    world.apply(request(world, node, step)).unwrap();
    rest(world);
}

fn sync(world: &mut World) {
    let (primary, _) = roles(world);
    step(world, primary, MirrorStep::ContinueAlone);
    step(world, roles(world).1.unwrap(), MirrorStep::Ready);
    step(world, primary, MirrorStep::Start);
    step(world, primary, MirrorStep::InSync);
}

/// The database runs on the first node, and has a mirror on the second.
fn in_sync() -> World {
    in_sync_with(vec![database(Availability::High)])
}

fn in_sync_with(services: Vec<ServiceSpec>) -> World {
    let mut world = three_nodes();
    for mut node in world.cluster.nodes.values().cloned().collect::<Vec<_>>() {
        node.facts.offer.mirrors = true;
        world.apply(Command::RegisterNode(node.facts)).unwrap();
    }
    deploy(&mut world, services);
    for volume in ids() {
        let stamp = world.cluster.volumes[&volume].stamp();
        let report =
            PresenceReport { volume, node: NodeId(1), stamp, presence: Presence::Present, fingerprint: None };
        world.apply(DataCommand::ReportPresence(report).into()).unwrap();
    }
    rest(&mut world);
    sync(&mut world);
    assert_eq!(roles(&world), (1, Some(2)));
    world
}

fn begin(world: &mut World, to: u64, kind: TransferKind) -> Result<TransferId, Rejected> {
    let [id, _] = ids();
    let group = (id.project.clone(), group_of(&world.cluster, &id));
    let transfer = new_transfer(world.cluster.next_transfer(world.cluster.time), group, NodeId(to), kind);
    world.apply(DataCommand::BeginTransfer(transfer.clone()).into()).map(|_| transfer.id)
}

fn leftovers(world: &World) -> Vec<(u64, LeftoverKind)> {
    world.cluster.leftovers.iter().map(|it| (it.node.0, it.kind)).collect()
}

fn kept_mirror_copies(world: &World) -> Vec<u64> {
    let kept = leftovers(world).into_iter().filter(|(_, kind)| matches!(kind, LeftoverKind::Mirror { .. }));
    kept.map(|(node, _)| node).collect()
}

fn obstacles(world: &World) -> Vec<Obstacle> {
    let voters: BTreeSet<NodeId> = world.cluster.nodes.keys().copied().collect();
    Layout::new(&world.cluster, &world.down).losses(&voters).into_iter().map(|loss| loss.obstacle).collect()
}

#[test]
fn promotion_moves_the_service_and_refuses_the_old_primary() {
    let mut world = in_sync();
    assert_eq!(obstacles(&world), []);
    let late = request(&world, 1, MirrorStep::ContinueAlone);
    world.down.insert(NodeId(1));
    step(&mut world, 2, MirrorStep::Promote);
    assert_eq!(world.spread("shop/a"), [(2, 1)].into());
    assert_eq!(world.apply(late).map(drop), Err(DataRefusal::Overtaken.into()));
    assert_eq!((roles(&world), leftovers(&world)), ((2, Some(1)), vec![]));
}

#[test]
fn repairs_wait_from_the_loss_of_a_primary_until_its_service_is_healthy() {
    let is_busy = |world: &World| is_failing_over(&world.cluster, &world.down, world.cluster.time);
    let mut world = in_sync();
    assert!(!is_busy(&world));
    world.down.insert(NodeId(1));
    assert!(is_busy(&world));

    world.apply(request(&world, 2, MirrorStep::Promote)).unwrap();
    while world.decide() {}
    assert!(is_busy(&world));
    rest(&mut world);
    assert!(!is_busy(&world));
}

#[test]
fn secondary_that_stays_down_is_replaced_but_only_by_the_primary() {
    let mut world = in_sync();
    world.down.insert(NodeId(2));
    step(&mut world, 1, MirrorStep::ContinueAlone);
    assert!(obstacles(&world).contains(&Obstacle::Mirror(ids()[0].name.clone())));
    assert_eq!(mirror(&world).plan.secondary, Some(NodeId(2)));

    world.pass(Duration::from_secs(200));
    rest(&mut world);
    assert_eq!((mirror(&world).plan.secondary, roles(&world)), (Some(NodeId(3)), (1, Some(2))));
    sync(&mut world);
    assert_eq!((roles(&world), leftovers(&world)), ((1, Some(3)), vec![(2, LeftoverKind::Copy); 2]));
}

#[test]
fn primary_without_a_runtime_is_given_up_for_a_secondary_that_has_one() {
    let mut world = in_sync();
    world.without_runtime.insert(NodeId(1));
    world.unreached.extend([NodeId(1), NodeId(2)]);
    rest(&mut world);
    assert!(!mirror(&world).is_primary_given_up);

    world.unreached.remove(&NodeId(2));
    rest(&mut world);
    assert!(mirror(&world).is_primary_given_up);

    step(&mut world, 2, MirrorStep::Promote);
    assert_eq!((world.spread("shop/a"), mirror(&world).is_primary_given_up), ([(2, 1)].into(), false));
}

#[test]
fn drained_secondary_keeps_its_copy_until_the_next_is_in_sync() {
    let draining = || {
        let mut world = in_sync();
        world.apply(Command::DrainNode { node: NodeId(2), drains: true }).unwrap();
        rest(&mut world);
        step(&mut world, 1, MirrorStep::ContinueAlone);
        step(&mut world, 3, MirrorStep::Ready);
        step(&mut world, 1, MirrorStep::Start);
        assert_eq!((roles(&world), leftovers(&world)), ((1, Some(3)), vec![]));
        world
    };
    let mut world = draining();
    step(&mut world, 1, MirrorStep::InSync);
    assert_eq!(leftovers(&world), [(2, LeftoverKind::Copy); 2]);

    let mut world = draining();
    world.down.insert(NodeId(1));
    assert!(begin(&mut world, 3, TransferKind::Failover { from: NodeId(1) }).is_err());
    begin(&mut world, 2, TransferKind::Failover { from: NodeId(1) }).unwrap();
    assert_eq!(world.cluster.volumes[&ids()[0]].node, NodeId(2));
    assert!(leftovers(&world).iter().all(|(node, kind)| *node != 2 && *kind == LeftoverKind::Diverged));
}

#[test]
fn drained_secondary_first_completes_the_copy_that_it_receives() {
    let mut world = in_sync();
    step(&mut world, 1, MirrorStep::ContinueAlone);
    step(&mut world, 2, MirrorStep::Ready);
    step(&mut world, 1, MirrorStep::Start);
    world.apply(Command::DrainNode { node: NodeId(2), drains: true }).unwrap();
    rest(&mut world);
    assert!(!world.cluster.mirror_needs_change(mirror(&world)));

    step(&mut world, 1, MirrorStep::InSync);
    assert!(world.cluster.mirror_needs_change(mirror(&world)));
}

#[test]
fn image_that_a_full_primary_has_not_enlarged_still_has_to_grow() {
    let mut world = in_sync();
    let [id, _] = ids();
    let size = Bytes(MIRROR_SIZE_MIN.0 * 2);
    world.apply(MirrorCommand::Grow(id.clone(), size).into()).unwrap();
    sync(&mut world);
    assert_eq!(world.cluster.coming_size(mirror(&world), &id), Some(size));
}

#[test]
fn both_nodes_of_a_mirror_have_the_same_sector_size() {
    let mut world = in_sync();
    let get_large_sectors = |world: &mut World, node| {
        let mut facts = world.cluster.nodes[&NodeId(node)].facts.clone();
        facts.offer.large_sectors = true;
        world.apply(Command::RegisterNode(facts)).unwrap();
        rest(world);
    };
    get_large_sectors(&mut world, 1);
    assert_eq!(
        (obstacles(&world), mirror(&world).plan.secondary),
        (vec![Obstacle::SectorSize; 2], Some(NodeId(2)))
    );

    get_large_sectors(&mut world, 3);
    assert_eq!(mirror(&world).plan.secondary, Some(NodeId(3)));
}

#[test]
fn volumes_that_tasks_create_do_not_prevent_a_failover() {
    let with_volume = |name: &str, volume| {
        let mut spec = task(name, name);
        spec.container.volumes = mounting(name, &["data", volume], true).container.volumes;
        spec
    };
    let database =
        ServiceSpec { availability: Some(Availability::High), ..mounting("a", &["data", "wal"], true) };
    let mut dump = with_volume("dump", "dumps");
    (dump.schedule, dump.on_deploy) = (Some("0 0 1 6 *".to_owned()), Some(false));
    let mut world = in_sync_with(vec![database.clone()]);
    world.begin(&project("shop", vec![database], vec![dump.clone()]), DeployKind::Deploy);
    rest(&mut world);

    for (id, spec) in [("dump-aaaa", dump), ("shell-aaaa", with_volume("shell", "scratch"))] {
        let (id, project, spec) = (id.parse().unwrap(), "shop".parse().unwrap(), Arc::new(spec));
        world.apply(Command::SpawnTask { id, project, spec, by: "ann".to_owned() }).unwrap();
        world.decide();
    }
    let awaits_mirror = |id: &str| world.cluster.volumes[&id.parse::<VolumeId>().unwrap()].awaits_mirror;
    assert_eq!(["shop/dumps", "shop/scratch"].map(awaits_mirror), [true, false]);
    assert_eq!(world.cluster.unmirrored_neighbour(mirror(&world)), None);
}

#[test]
fn volume_that_can_not_join_on_the_secondary_takes_the_others_to_another_node() {
    let mut world = in_sync();
    let larger = ServiceSpec {
        availability: Some(Availability::High),
        ..mounting("a", &["data", "wal", "files"], false)
    };
    world.begin(&project("shop", vec![larger], vec![]), DeployKind::Deploy);
    rest(&mut world);
    let files: VolumeId = "shop/files".parse().unwrap();
    let stamp = world.cluster.volumes[&files].stamp();
    let (volume, presence) = (files.clone(), Presence::Present);
    let report = PresenceReport { volume, node: NodeId(1), stamp, presence, fingerprint: None };
    world.apply(DataCommand::ReportPresence(report).into()).unwrap();
    rest(&mut world);

    let Mirror { id, pair, .. } = *world.cluster.mirror_of(&files).unwrap();
    let sizes = [(files.name, MIRROR_SIZE_MIN)].into();
    let step = MirrorStep::ContinueAlone;
    let request = MirrorRequest { id, node: NodeId(1), epoch: pair.epoch, phase: pair.phase, step, sizes };
    world.apply(MirrorCommand::Advance(request).into()).unwrap();
    let report = MirrorReport { trouble: Some("the disk is full".to_owned()), copied_percent: None };
    world.apply(MirrorCommand::Report { id, node: NodeId(2), report }.into()).unwrap();
    rest(&mut world);
    world.pass(Duration::from_secs(200));
    rest(&mut world);

    let planned: Vec<_> = world.cluster.mirrors.values().map(|mirror| mirror.plan.secondary).collect();
    assert_eq!(planned, [Some(NodeId(3)); 2]);
}

#[test]
fn replacements_leave_the_room_that_the_secondary_keeps() {
    let web = ServiceSpec {
        depends_on: vec!["a".parse().unwrap()],
        ..reserving(service("web", "web", 3, &[]), 335)
    };
    let mut world = in_sync_with(vec![reserving(database(Availability::High), 470), web]);
    world.down.insert(NodeId(1));
    world.pass(Duration::from_secs(60));
    rest(&mut world);
    let mut reachable = world.spread("shop/web");
    reachable.remove(&1);
    assert_eq!(reachable, [(2, 1), (3, 2)].into());

    step(&mut world, 2, MirrorStep::Promote);
    assert_eq!(world.spread("shop/a"), [(2, 1)].into());
}

#[test]
fn cluster_that_has_lost_a_node_takes_a_fix_but_nothing_worse() {
    let mut world = in_sync();
    world.apply(Command::RemoveNode(NodeId(3))).unwrap();
    let refusals = |world: &World, services: Vec<ServiceSpec>| {
        let target = project("shop", services, vec![]);
        let steps = world.cluster.preview(&target, DeployKind::Deploy, &BTreeSet::new());
        let voters = world.cluster.nodes.keys().copied().collect();
        let losses = requirements::broken_by(&world.cluster, &world.down, &voters, &target, &steps);
        losses.into_iter().map(|loss| loss.obstacle).collect::<Vec<_>>()
    };
    let fixed = reserving(database(Availability::High), 100);
    let mut once = ServiceSpec { availability: Some(Availability::High), ..service("once", "once", 1, &[]) };
    once.update.order = UpdateOrder::StopFirst;
    assert_eq!(refusals(&world, vec![fixed.clone()]), []);
    assert_eq!(refusals(&world, vec![fixed.clone(), once]), [Obstacle::RunsOnce]);

    world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    rest(&mut world);
    assert_eq!(refusals(&world, vec![fixed]), []);
}

#[test]
fn mirror_outlives_its_project_but_not_the_requirement() {
    let mut world = in_sync();
    world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    rest(&mut world);
    assert!(!world.cluster.mirror_needs_change(mirror(&world)));

    deploy(&mut world, vec![database(Availability::Normal)]);
    rest(&mut world);
    step(&mut world, 1, MirrorStep::ContinueAlone);
    assert!(world.cluster.mirrors.is_empty());
    assert_eq!(leftovers(&world), [(2, LeftoverKind::Copy); 2]);
}

#[test]
fn deploy_that_drops_the_requirement_does_not_wait_for_a_broken_mirror() {
    for (trouble, planned) in [(None, 2), (Some("it is broken".to_owned()), 0)] {
        let mut world = in_sync();
        let report = MirrorReport { trouble, copied_percent: None };
        world.apply(MirrorCommand::Report { id: mirror(&world).id, node: NodeId(1), report }.into()).unwrap();
        let changed = reserving(database(Availability::Normal), 100);
        world.begin(&project("shop", vec![changed], vec![]), DeployKind::Deploy);
        while world.decide() {}
        assert_eq!(mirror(&world).plan.volumes.len(), planned);
    }
}

#[test]
fn drain_for_a_reboot_switches_to_the_secondary() {
    let mut world = in_sync();
    let impacts = super::super::reboots::forecast(&world.cluster, &world.down, NodeId(1));
    assert_eq!(impacts[0].effect, RebootEffect::Restarts);

    world.apply(Command::DrainStateless(NodeId(1))).unwrap();
    rest(&mut world);
    let switch = world.cluster.switch_of(mirror(&world)).unwrap().id;
    assert!(matches!(world.cluster.transfers[&switch].state, TransferState::Paused { .. }));
    assert_eq!(world.spread("shop/a"), [].into());

    step(&mut world, 2, MirrorStep::Promote);
    assert!(matches!(world.cluster.transfers[&switch].state, TransferState::Done { .. }));
    assert_eq!((world.spread("shop/a"), roles(&world)), ([(2, 1)].into(), (2, Some(1))));
    assert!(!world.cluster.mirror_needs_change(mirror(&world)));
}

#[test]
fn switch_lets_the_service_run_again_while_the_mirror_catches_up() {
    let mut world = in_sync();
    let switch = begin(&mut world, 2, TransferKind::Move { from: NodeId(1), is_for_drain: false }).unwrap();
    rest(&mut world);
    step(&mut world, 1, MirrorStep::ContinueAlone);
    assert_eq!(world.spread("shop/a"), [(1, 1)].into());

    world.apply(DataCommand::AdvanceTransfer(switch, TransferStep::Cancel).into()).unwrap();
    assert_eq!(leftovers(&world), []);
}

#[test]
fn move_to_a_third_node_keeps_a_second_copy_all_the_time() {
    let kind = || TransferKind::Move { from: NodeId(1), is_for_drain: false };
    let mut world = in_sync();
    let switch = begin(&mut world, 3, kind()).unwrap();
    rest(&mut world);
    assert_eq!(world.cluster.transfers[&switch].state, TransferState::Copying);
    step(&mut world, 1, MirrorStep::ContinueAlone);
    assert_eq!(mirror(&world).old_copy().map(|copy| copy.node), Some(NodeId(2)));
    step(&mut world, 3, MirrorStep::Ready);
    step(&mut world, 1, MirrorStep::Start);
    step(&mut world, 1, MirrorStep::InSync);
    step(&mut world, 3, MirrorStep::Promote);
    assert!(matches!(world.cluster.transfers[&switch].state, TransferState::Done { .. }));
    assert_eq!((world.spread("shop/a"), roles(&world)), ([(3, 1)].into(), (3, Some(1))));

    let mut world = in_sync();
    let switch = begin(&mut world, 3, kind()).unwrap();
    step(&mut world, 2, MirrorStep::Promote);
    assert!(matches!(world.cluster.transfers[&switch].state, TransferState::Cancelled { .. }));
}

#[test]
fn move_to_a_node_without_drbd_keeps_the_second_copy() {
    let mut world = in_sync();
    let mut facts = world.cluster.nodes[&NodeId(3)].facts.clone();
    facts.offer.mirrors = false;
    world.apply(Command::RegisterNode(facts)).unwrap();
    let id = begin(&mut world, 3, TransferKind::Move { from: NodeId(1), is_for_drain: false }).unwrap();
    world.apply(DataCommand::AdvanceTransfer(id, TransferStep::Copied(Bytes(1))).into()).unwrap();
    rest(&mut world);

    let TransferState::Paused { at } = world.cluster.transfers[&id].state else { panic!("it isn't paused") };
    let complete = TransferStep::Complete { paused_at: Some(at), bytes: Bytes(1) };
    world.apply(DataCommand::AdvanceTransfer(id, complete).into()).unwrap();
    assert_eq!(kept_mirror_copies(&world), [2, 2]);
}

#[test]
fn dead_secondary_is_replaced_despite_a_switch_to_it_and_an_open_deploy() {
    let mut world = in_sync();
    let switch = begin(&mut world, 2, TransferKind::Move { from: NodeId(1), is_for_drain: false }).unwrap();
    world.down.insert(NodeId(2));
    step(&mut world, 1, MirrorStep::ContinueAlone);
    world.apply(MirrorCommand::Grow(ids()[0].clone(), Bytes(MIRROR_SIZE_MIN.0 * 2)).into()).unwrap();
    world.pass(Duration::from_secs(200));
    world.decide();
    assert!(matches!(world.cluster.transfers[&switch].state, TransferState::Failed { .. }));

    let services = vec![database(Availability::High), service("web", "web", 1, &[])];
    let deploy = world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
    while world.decide() {}
    assert!(world.deploy(deploy).is_active());
    assert_eq!(mirror(&world).plan.secondary, Some(NodeId(3)));
}

#[test]
fn old_copy_is_used_only_on_request_and_no_restore_replaces_it() {
    let mut world = in_sync();
    step(&mut world, 1, MirrorStep::ContinueAlone);
    assert!(world.apply(request(&world, 2, MirrorStep::Promote)).is_err());

    let mut removed = in_sync();
    step(&mut removed, 1, MirrorStep::ContinueAlone);
    removed.apply(Command::RemoveNode(NodeId(1))).unwrap();
    let restore = TransferKind::Restore { backup: "ab".to_owned() };
    assert_eq!(begin(&mut removed, 3, restore), Err(DataRefusal::OnlyMirror(ids()[0].clone()).into()));

    world.down.insert(NodeId(1));
    begin(&mut world, 2, TransferKind::Failover { from: NodeId(1) }).unwrap();
    rest(&mut world);
    assert_eq!(world.spread("shop/a"), [(2, 1)].into());
    assert_eq!(leftovers(&world), [(1, LeftoverKind::Diverged); 2]);
}

#[test]
fn copy_that_is_being_overwritten_is_never_used_but_outlives_the_primary() {
    let mut world = in_sync();
    step(&mut world, 1, MirrorStep::ContinueAlone);
    step(&mut world, 2, MirrorStep::Ready);
    step(&mut world, 1, MirrorStep::Start);
    assert!(begin(&mut world, 2, TransferKind::Failover { from: NodeId(1) }).is_err());

    world.apply(Command::RemoveNode(NodeId(1))).unwrap();
    assert!(world.cluster.mirrors.is_empty());
    assert_eq!(leftovers(&world), [(2, LeftoverKind::Diverged); 2]);
}
