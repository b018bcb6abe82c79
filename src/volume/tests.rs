//! Tests the cases that the simulation doesn't reach, or reaches too rarely.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_control::leader::transfers::new_transfer;
use mill_fsm::backup::BackupStatus;
use mill_fsm::cloud::{CloudDisk, DiskPhase};
use mill_fsm::presence::Presence;
use mill_fsm::transfer::{Leftover, LeftoverKind, Transfer, TransferKind, TransferState, TransferStep};
use mill_fsm::volume::Volume;
use mill_fsm::{Cluster, DataCommand};
use mill_model::cloud::Server;
use mill_model::{Bytes, NodeId, Timestamp, Timings, TransferId, VolumeId};

use super::*;

const HERE: NodeId = NodeId(1);
const TRANSFER: TransferId = TransferId(20);

fn id() -> VolumeId {
    "shop/data".parse().unwrap()
}

fn volume(created_at: u64) -> Volume {
    Volume {
        node: HERE,
        node_name: "node-1".parse().unwrap(),
        size: Some(Bytes(1 << 30)),
        created_at: Timestamp(created_at),
        is_deleted: false,
        is_stamped: true,
        awaits_mirror: false,
        written_until: None,
        copied_at: None,
        clean_task: None,
        copied_from: None,
        data_created_at: None,
        backups: BackupStatus::default(),
        disk: None,
        owner: None,
        directory: None,
        standby: None,
        presence: Presence::New,
        fingerprint: None,
    }
}

fn disk(phase: DiskPhase) -> CloudDisk {
    CloudDisk {
        phase,
        since: Timestamp(10),
        server: Server { id: 1, region: "fra1".to_owned() },
        former: None,
        earlier: vec![],
        block: None,
        usable: None,
        trouble: None,
    }
}

fn transfer(kind: TransferKind) -> Transfer {
    new_transfer(TRANSFER, (id().project, [(id().name, Some(Bytes(1 << 30)))].into()), HERE, kind)
}

struct TestVolume {
    cluster: Cluster,
    machine: VolumeStateMachine,
    uptime: Duration,
    running: BTreeMap<Activity, Operation>,
    timer: Duration,
    warnings: usize,
}

impl TestVolume {
    fn new(prepare: impl FnOnce(&mut Cluster)) -> Self {
        let mut test = Self {
            cluster: Cluster::default(),
            machine: VolumeStateMachine::new(id()),
            uptime: Duration::ZERO,
            running: BTreeMap::new(),
            timer: Duration::ZERO,
            warnings: 0,
        };
        test.cluster.volumes.insert(id(), volume(10));
        prepare(&mut test.cluster);
        test.step(Input::Changed);
        test
    }

    fn step(&mut self, input: Input<Activity>) {
        let context = Context {
            cluster: &self.cluster,
            node: HERE,
            now: Timestamp(100),
            uptime: self.uptime,
            timings: &Timings::default(),
            is_sealed: false,
            disks: &BTreeMap::new(),
        };
        for effect in self.machine.step(&context, input) {
            match effect {
                Effect::Run(activity, operation) => {
                    assert!(self.running.insert(activity, operation).is_none());
                }
                Effect::Release(activity) => _ = self.running.remove(&activity),
                Effect::Warn(..) => self.warnings += 1,
                Effect::SetTimer(after) => self.timer = after,
            }
        }
    }

    /// Ends the activity's operation, and returns its next one.
    fn finish(&mut self, activity: &Activity, result: OperationResult) -> Option<Operation> {
        self.running.remove(activity).unwrap();
        self.step(Input::Finished(activity.clone(), result));
        self.running.get(activity).cloned()
    }

    fn wait(&mut self, time: Duration) {
        self.uptime += time;
        self.step(Input::Changed);
    }

    fn failures(&self) -> Vec<u32> {
        self.machine.activities().filter_map(|status| Some(status.trouble?.failures)).collect()
    }
}

#[test]
fn old_state_of_a_deleted_volume_does_not_touch_its_successor() {
    let mut test = TestVolume::new(|cluster| cluster.volumes[&id()].is_deleted = true);
    assert_eq!(Vec::from_iter(test.running.values()), [&Operation::CatchUp]);
    test.cluster.volumes.insert(id(), volume(30));
    assert_eq!(test.finish(&Activity::Remove(Some(Timestamp(10))), Ok(Reply::Done)), None);
    assert!(test.running.is_empty());
}

#[test]
fn copy_of_a_failed_transfer_is_removed_only_if_it_never_was_the_volume() {
    let leftover =
        Leftover { volume: id(), node: HERE, stamp: Some(TRANSFER.stamp()), kind: LeftoverKind::Copy };
    let mut test = TestVolume::new(|cluster| {
        let state = TransferState::Cancelled { at: Timestamp(50) };
        cluster.transfers.insert(TRANSFER, Transfer { state, ..transfer(TransferKind::Import) });
        cluster.leftovers.insert(leftover.clone());
    });
    assert_eq!(
        test.finish(&Activity::CleanUp(leftover), Ok(Reply::Done)),
        Some(Operation::Storage(id(), StorageOperation::DiscardIncoming(TRANSFER.stamp())))
    );
}

#[test]
fn copy_is_set_aside_before_it_is_removed() {
    let removal = Leftover { volume: id(), node: HERE, stamp: Some(Timestamp(10)), kind: LeftoverKind::Copy };
    let to_set_aside = Leftover { kind: LeftoverKind::Diverged, ..removal.clone() };
    let test = TestVolume::new(|cluster| {
        cluster.volumes[&id()].node = NodeId(2);
        cluster.leftovers.extend([removal, to_set_aside.clone()]);
    });
    assert_eq!(Vec::from_iter(test.running.keys()), [&Activity::CleanUp(to_set_aside)]);
}

#[test]
fn old_copy_is_kept_for_a_day_only_on_the_node_whose_data_was_replaced() {
    let stamp = Some(Timestamp(10));
    let leftover = Leftover { volume: id(), node: HERE, stamp, kind: LeftoverKind::Copy };
    for (node, expected) in [
        (HERE, StorageOperation::KeepReplaced { stamp, at: Timestamp(50) }),
        (NodeId(2), StorageOperation::Discard(stamp)),
    ] {
        let mut test = TestVolume::new(|cluster| {
            cluster.level = mill_fsm::level::LEVEL;
            cluster.volumes.insert(id(), Volume { node, copied_at: Some(TRANSFER.stamp()), ..volume(10) });
            let state = TransferState::Done { paused_at: None, at: Timestamp(50) };
            cluster.transfers.insert(TRANSFER, Transfer { state, ..transfer(TransferKind::Import) });
            cluster.leftovers.insert(leftover.clone());
        });
        let next = test.finish(&Activity::CleanUp(leftover.clone()), Ok(Reply::Done));
        assert_eq!(next, Some(Operation::Storage(id(), expected)));
    }
}

#[test]
fn copy_on_a_cloud_volume_is_forgotten_without_its_disk_only_if_that_disk_is_gone() {
    for (node, stamp, kind, is_forgotten) in [
        (NodeId(2), 5, LeftoverKind::Copy, true),
        (NodeId(2), 10, LeftoverKind::Copy, false),
        (NodeId(2), 15, LeftoverKind::Copy, false),
        (NodeId(2), 5, LeftoverKind::Diverged, false),
        (HERE, 5, LeftoverKind::Copy, false),
    ] {
        let leftover = Leftover { volume: id(), node: HERE, stamp: Some(Timestamp(stamp)), kind };
        let mut test = TestVolume::new(|cluster| {
            cluster.volumes.insert(id(), Volume { node, disk: Some(disk(DiskPhase::Mounted)), ..volume(10) });
            cluster.leftovers.insert(leftover.clone());
        });
        let activity = Activity::CleanUp(leftover.clone());
        let next = test.running.contains_key(&activity).then(|| test.finish(&activity, Ok(Reply::Done)));
        let forget = Operation::write(DataCommand::ForgetLeftover(leftover.clone()));
        assert_eq!(next.flatten(), is_forgotten.then_some(forget), "{leftover:?} of {node:?}");
    }
}

#[test]
fn restore_that_fills_its_copy_is_repeated_once_with_a_dense_file_system() {
    let kind = TransferKind::Restore { backup: "f688".to_owned() };
    let mut test = TestVolume::new(|cluster| _ = cluster.transfers.insert(TRANSFER, transfer(kind)));
    let receive = Activity::Receive(TRANSFER);
    let full = || Err(OperationError::new(ErrorKind::Full(id()), "it is full"));
    let is_dense = |operation| match operation {
        Some(Operation::Receive(_, TransferOperation::Restore { copy, .. })) => copy.is_dense,
        other => panic!("{other:?}"),
    };
    assert!(!is_dense(test.finish(&receive, Ok(Reply::Done))));
    let discard = Operation::Storage(id(), StorageOperation::DiscardIncoming(TRANSFER.stamp()));
    assert_eq!(test.finish(&receive, full()), Some(discard));
    assert!(is_dense(test.finish(&receive, Ok(Reply::Done))));
    let fail = TransferStep::Fail("node 1: it is full".to_owned());
    assert_eq!(
        test.finish(&receive, full()),
        Some(Operation::write(DataCommand::AdvanceTransfer(TRANSFER, fail)))
    );
}

#[test]
fn restore_does_not_overwrite_a_copy_that_it_may_have_reported() {
    let receive = Activity::Receive(TRANSFER);
    let report = |step| Operation::write(DataCommand::AdvanceTransfer(TRANSFER, step));
    let restoring = || {
        let kind = TransferKind::Restore { backup: "f688".to_owned() };
        let mut test = TestVolume::new(|cluster| _ = cluster.transfers.insert(TRANSFER, transfer(kind)));
        test.finish(&receive, Ok(Reply::Done));
        test
    };
    let mut test = restoring();
    test.finish(&receive, Ok(Reply::Copied(Bytes(7))));
    assert_eq!(test.finish(&receive, Err(OperationError::unavailable("no leader"))), None);
    test.wait(test.timer);
    assert_eq!(test.running[&receive], report(TransferStep::Copied(Bytes(7))));

    let mut test = restoring();
    test.cluster.transfers[&TRANSFER].state = TransferState::Copied;
    test.step(Input::Changed);
    let reason = "the node's daemon was restarted while it finished the copy".to_owned();
    assert_eq!(test.running[&receive], report(TransferStep::Fail(reason)));
}

#[test]
fn failing_move_backs_off_warns_once_and_recovers_during_a_long_pass() {
    let kind = TransferKind::Move { from: NodeId(2), is_for_drain: false };
    let mut test = TestVolume::new(|cluster| _ = cluster.transfers.insert(TRANSFER, transfer(kind)));
    let receive = Activity::Receive(TRANSFER);
    let begin_pass = |test: &mut TestVolume| {
        test.finish(&receive, Ok(Reply::Done));
        assert_eq!(test.finish(&receive, Ok(Reply::Done)).unwrap().phase(), "copying");
    };
    for pause in [1, 2, 5, 5].map(Duration::from_secs) {
        begin_pass(&mut test);
        assert_eq!(test.finish(&receive, Err(OperationError::unavailable("reset"))), None);
        assert_eq!(test.timer, pause);
        test.wait(pause);
    }
    begin_pass(&mut test);
    assert_eq!((test.failures(), test.warnings), (vec![4], 1));
    test.wait(test.timer);
    assert_eq!(test.failures(), [0; 0]);
}

#[test]
fn cloud_volume_is_not_unmounted_on_old_state_and_is_restored_on_its_device() {
    let mut test =
        TestVolume::new(|cluster| cluster.volumes[&id()].disk = Some(disk(DiskPhase::Leaving(NodeId(2)))));
    assert_eq!(test.running[&Activity::Mount], Operation::CatchUp);

    test.cluster.volumes[&id()].disk = Some(disk(DiskPhase::Mounted));
    test.cluster.transfers.insert(TRANSFER, transfer(TransferKind::Restore { backup: "f688".to_owned() }));
    assert_eq!(test.finish(&Activity::Mount, Ok(Reply::Done)), None);
    let restore = test.finish(&Activity::Receive(TRANSFER), Ok(Reply::Done));
    assert!(
        matches!(&restore, Some(Operation::Receive(_, TransferOperation::Restore { copy, .. })) if copy.is_cloud),
        "{restore:?}"
    );
}
