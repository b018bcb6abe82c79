//! Checks [`super::decision`] and [`mill_fsm::mirror::Pair`] against a model of two nodes with DRBD.
//!
//! A breadth-first search tries every order of events with a limited number of faults. Views of the agreement lag, requests arrive
//! late, and anything may happen between a node's look at its device and its action.

mod event;
mod world;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash as _, Hasher};

use mill_fsm::mirror::{MirrorPhase, Pair};
use mill_model::mirror::{CopyFiles, CopyState, MirrorEpoch};
use mill_model::{Bytes, NodeId};

use super::decision::{Action, Facts, Memory, Obstacle, decide};
use event::{Event, Fault, Omission};
use world::World;

/// The shortest known losses under simpler rules need three faults.
const FAULTS_MAX: u8 = 3;

/// The longest recovery takes about 30 events.
const RECOVERY_EVENTS_MAX: usize = 100;

#[test]
fn no_order_of_events_loses_an_acknowledged_write() {
    assert_eq!(search(World::new(None), FAULTS_MAX, |world| world.has_lost_a_write), None);
}

#[test]
fn each_rule_is_needed() {
    for omission in Omission::ALL {
        let found = search(World::new(Some(omission)), FAULTS_MAX, |world| world.has_lost_a_write);
        assert!(found.is_some(), "nothing is lost with {omission:?}");
    }
}

#[test]
fn mirror_returns_to_sync_after_any_one_fault() {
    let is_stuck = |world: &World| {
        let settled = settle(*world, None);
        !(settled.pair.phase == MirrorPhase::InSync && settled.is_serving())
    };
    assert_eq!(search(settle(World::new(None), None), 1, is_stuck), None);
}

#[test]
fn survivor_serves_while_the_other_node_stays_off() {
    let in_sync = settle(World::new(None), None);
    for dead in [0, 1] {
        let cut = in_sync.after(Event::Fault(Fault::PowerCut(dead)));
        assert!(settle(cut, Some(dead)).is_serving(), "without node {dead}");
    }
}

#[test]
fn node_that_has_shut_down_in_sync_keeps_its_metadata() {
    let in_sync = settle(World::new(None), None);
    for node in [0, 1] {
        for (fault, resumes) in [(Fault::Reboot(node), true), (Fault::PowerCut(node), false)] {
            let alone = settle(in_sync.after(Event::Fault(fault)), Some(node)).after(Event::CatchUp(node));
            assert_eq!(alone.resumes(node), resumes, "{fault:?}");
        }
    }
}

#[test]
fn primary_without_its_image_does_not_continue_alone() {
    let epoch = MirrorEpoch::default();
    let files =
        CopyFiles { size: None, epoch, is_ahead: false, is_clean: false, has_too_small_blocks: false };
    let copy = CopyState {
        files: Some(files),
        device: None,
        remaining: Bytes(0),
        waiting_io: None,
        received: Bytes(0),
    };
    let (primary, secondary) = (NodeId(1), Some(NodeId(2)));
    let facts = Facts {
        pair: Pair { epoch, primary, secondary, phase: MirrorPhase::Left, primary_epoch: epoch },
        node: primary,
        copies: &[copy],
        memory: Memory::Closed(epoch),
        needs_change: false,
        is_handing_over: false,
        may_take_over: true,
        is_overdue: false,
    };
    assert_eq!(decide(&facts), Action::Blocked(Obstacle::Missing));
}

#[test]
fn secondary_that_has_only_lost_its_connection_keeps_its_device() {
    let broken = settle(World::new(None), None).after(Event::Fault(Fault::BreakConnection(0)));
    let alone = settle(broken, Some(1)).after(Event::CatchUp(1));
    assert!(alone.resumes(1));
}

/// Returns a sequence of events with the fewest faults that leads to a bad state.
fn search(start: World, faults_max: u8, is_bad: impl Fn(&World) -> bool) -> Option<Vec<Event>> {
    let mut origins: BTreeMap<u64, Option<(u64, Event)>> = BTreeMap::new();
    let mut queue = VecDeque::from([(start, None)]);
    let mut with_more_faults = VecDeque::new();
    while let Some((world, origin)) = queue.pop_front() {
        let id = fingerprint(world);
        if let Entry::Vacant(unseen) = origins.entry(id) {
            unseen.insert(origin);
            if is_bad(&world) {
                let steps = std::iter::successors(origin, |(earlier, _)| origins[earlier]);
                let mut events: Vec<Event> = steps.map(|(_, event)| event).collect();
                events.reverse();
                return Some(events);
            }
            for event in world.events(faults_max) {
                let level = if matches!(event, Event::Fault(_)) { &mut with_more_faults } else { &mut queue };
                level.push_back((world.after(event), Some((id, event))));
            }
        }
        if queue.is_empty() {
            std::mem::swap(&mut queue, &mut with_more_faults);
        }
    }
    None
}

/// Lets the nodes work without a fault until they rest. A timer fires only when nothing else can happen.
fn settle(mut world: World, dead: Option<usize>) -> World {
    for _ in 0..RECOVERY_EVENTS_MAX {
        let mut events = world.events(0);
        events.retain(|event| !matches!(event, Event::Write(_)) && (dead.is_none() || event.node() != dead));
        let Some(event) = events.iter().min_by_key(|event| matches!(event, Event::TimeOut(_))) else { break };
        world = world.after(*event);
    }
    world
}

/// A state that was reached with fewer faults needs no second visit.
fn fingerprint(mut world: World) -> u64 {
    world.faults = 0;
    let mut hasher = Fingerprint(0);
    world.hash(&mut hasher);
    hasher.finish()
}

/// A hash without a random key, which is quick in a build without optimization.
struct Fingerprint(u64);

impl Hasher for Fingerprint {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(value.into());
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = (self.0 ^ value ^ 1 << 63).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
}
