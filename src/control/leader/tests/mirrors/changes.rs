//! Tests which volumes a mirror has, and the changes that it makes while it stays in sync.

use mill_fsm::mirror::{Growth, GrowthPhase, MirrorPlan, keeps_anonymous_volume};
use mill_model::spec::AnonymousVolume;

use super::*;

#[test]
fn shrinking_removes_only_the_copy_of_the_dropped_volume_and_only_in_sync() {
    let mut world = in_sync();
    let [kept, dropped] = ids();
    let Mirror { id, pair, .. } = *mirror(&world);
    let plan = MirrorPlan { volumes: [kept.name.clone()].into(), secondary: pair.secondary };
    world.apply(MirrorCommand::Plan(id, plan).into()).unwrap();
    assert!(mirror(&world).is_to_shrink());

    let shrink = |epoch| Command::from(MirrorCommand::Shrink { id, epoch });
    assert_eq!(world.apply(shrink(pair.epoch.next())).map(drop), Err(DataRefusal::Overtaken.into()));
    world.apply(shrink(pair.epoch)).unwrap();
    assert!(mirror(&world).volume_ids().eq([kept]));
    assert!(world.cluster.leftovers.iter().map(|it| (&it.volume, it.node)).eq([(&dropped, NodeId(2))]));
}

#[test]
fn file_system_grows_only_after_the_secondary_has_enlarged_the_devices() {
    let mut world = in_sync();
    let [volume, _] = ids();
    let size = Bytes(2 * MIRROR_SIZE_MIN.0);
    for (node, size, phase, is_accepted) in [
        (2, size, GrowthPhase::Reserved, false),
        (1, size, GrowthPhase::Done, false),
        (1, MIRROR_SIZE_MIN, GrowthPhase::Reserved, false),
        (1, size, GrowthPhase::Reserved, true),
        (1, size, GrowthPhase::Done, false),
        (3, size, GrowthPhase::Resized, false),
        (2, Bytes(size.0 + 1), GrowthPhase::Resized, false),
        (2, size, GrowthPhase::Resized, true),
        (1, size, GrowthPhase::Done, true),
    ] {
        let growth = Growth { size, phase };
        let command = MirrorCommand::AdvanceGrowth {
            volume: volume.clone(),
            node: NodeId(node),
            growth: growth.clone(),
        };
        assert_eq!(world.apply(command.into()).is_ok(), is_accepted, "node {node}: {growth:?}");
    }
    assert_eq!(mirror(&world).volumes[&volume.name].size, size);
}

/// By that epoch a node notices that its disk was restored from a snapshot.
#[test]
fn disk_of_the_primary_must_have_the_epoch_of_its_last_step() {
    let world = in_sync();
    let epoch = mirror(&world).pair.epoch;
    assert_eq!(mirror(&world).pair.primary_epoch, epoch);

    let earlier = mill_fsm::mirror::Pair { primary_epoch: Default::default(), ..mirror(&world).pair };
    let promoted = earlier.after(NodeId(2), epoch, earlier.phase, MirrorStep::Promote).unwrap();
    assert_eq!(promoted.primary_epoch, epoch);
}

#[test]
fn anonymous_volume_is_mirrored_only_for_a_single_replica_that_needs_it() {
    for (availability, replicas, is_disposable, is_mirrored) in [
        (Availability::High, 1, false, true),
        (Availability::High, 2, false, false),
        (Availability::High, 1, true, false),
        (Availability::Normal, 1, false, false),
    ] {
        let mut spec =
            ServiceSpec { availability: Some(availability), replicas, ..mounting("a", &[], false) };
        spec.container.options.anonymous_volumes =
            vec![AnonymousVolume { path: "/data".to_owned(), copy: true, size: None }];
        spec.disposable.extend(is_disposable.then(|| "/data".to_owned()));
        let case = format!("{availability:?}, {replicas} replicas, disposable: {is_disposable}");
        assert_eq!(keeps_anonymous_volume(&spec) && spec.requires_high_availability(), is_mirrored, "{case}");

        let mut world = three_nodes();
        deploy(&mut world, vec![spec]);
        let cluster = &world.cluster;
        let workload = Workload { project: "shop".parse().unwrap(), name: "a".parse().unwrap() };
        let size = cluster.size_for_mirror(&workload, "/data");
        let volumes = cluster.volumes_to_mirror(&workload.project);
        assert_eq!((size.is_some(), volumes.len()), (is_mirrored, usize::from(is_mirrored)), "{case}");
    }
}
