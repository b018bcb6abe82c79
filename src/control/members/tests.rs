use std::net::{IpAddr, Ipv4Addr};

use mill_fsm::{Admission, Command, Entry};
use mill_model::node::NodeFacts;
use mill_model::{Bytes, Labels, Millicores, Networks, Resources, Roles, Timestamp};
use proptest::prelude::*;

use super::*;

mod zones;

/// Machines that come, go, and lag, and a leader that changes the log's members as it is advised.
struct World {
    cluster: Cluster,
    members: Membership,
    matched: BTreeMap<u64, u64>,
    last: u64,
    down: BTreeMap<NodeId, Duration>,
    leaving: Option<(NodeId, Duration)>,
    now: Duration,
    /// All that was changed.
    changes: Vec<Change>,
}

fn machine(id: u64, roles: Roles) -> NodeFacts {
    NodeFacts {
        id: NodeId(id),
        name: format!("node-{id}").parse().unwrap(),
        advertise: IpAddr::V4(Ipv4Addr::from(u32::try_from(id).unwrap())),
        capacity: Resources { cpu: Millicores(1000), memory: Bytes(1 << 30) },
        version: "0".to_owned(),
        roles,
        mesh_keys: vec![],
        allowed: Default::default(),
        tls_key: None,
        offer: Default::default(),
    }
}

fn ids(ids: &[u64]) -> BTreeSet<u64> {
    ids.iter().copied().collect()
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            cluster: Cluster::default(),
            members: Membership::sole(1),
            matched: BTreeMap::from([(1, 5000)]),
            last: 5000,
            down: BTreeMap::new(),
            leaving: None,
            now: Duration::ZERO,
            changes: vec![],
        };
        let bootstrap = Command::Bootstrap {
            level: mill_fsm::level::LEVEL,
            cluster_id: "c".to_owned(),
            node: machine(1, Roles::Both),
            admin_token_hash: [1; 32],
            ca_certificate: String::new(),
            networks: Networks::default(),
        };
        assert!(world.apply(bootstrap));
        world
    }

    /// As many managers that have caught up, and all that was due with them done.
    fn of(managers: u64) -> Self {
        let mut world = Self::new();
        for _ in 1..managers {
            world.join(Roles::Both);
        }
        world.settle();
        world
    }

    fn apply(&mut self, command: Command) -> bool {
        let bytes = Entry { now: Timestamp(1), command }.encode();
        self.cluster.apply(&bytes).unwrap().is_ok()
    }

    fn admit(&mut self, roles: Roles) -> u64 {
        let id =
            1 + self.cluster.nodes.keys().map(|id| id.0).chain(self.matched.keys().copied()).max().unwrap();
        let mut key = [0; 32];
        key[..8].copy_from_slice(&id.to_be_bytes());
        let new =
            Admission { key, facts: machine(id, roles), labels: Labels::new(), replaces: None, token: None };
        assert!(self.apply(Command::AdmitNode(new)));
        self.cluster.nodes.keys().next_back().unwrap().0
    }

    fn register(&mut self, id: u64, roles: Roles) -> bool {
        self.apply(Command::RegisterNode(machine(id, roles)))
    }

    /// Admitted, caught up, a member.
    fn join(&mut self, roles: Roles) -> u64 {
        let id = self.admit(roles);
        self.advance();
        self.matched.insert(id, self.last);
        self.register(id, roles);
        id
    }

    /// Returns true if the other nodes can reach this one. They ignore a removed machine.
    fn is_up(&self, id: u64) -> bool {
        let node = NodeId(id);
        !self.down.contains_key(&node) && self.cluster.nodes.contains_key(&node)
    }

    /// Returns the leader: a voter that a majority can follow.
    fn leader(&self) -> Option<u64> {
        let majority = |voters: &BTreeSet<u64>| {
            voters.is_empty() || spare(voters.iter().filter(|id| self.is_up(**id)).count(), voters.len()) >= 0
        };
        let up = self.members.voters.iter().copied().find(|id| self.is_up(*id));
        up.filter(|_| majority(&self.members.voters) && majority(&self.members.outgoing))
    }

    fn advice(&self, leader: u64) -> MembershipDecision {
        self.ask(leader, next)
    }

    fn removes(&mut self, id: u64) -> Result<(), QuorumAtRisk> {
        if let Some(leader) = self.leader() {
            let may = self.ask(leader, |facts| may_remove(facts, NodeId(id)));
            self.leaving = may.err().filter(|needed| needed.is_passing).map(|_| (NodeId(id), self.now));
            may?;
            self.apply(Command::RemoveNode(NodeId(id)));
        }
        Ok(())
    }

    fn ask<T>(&self, leader: u64, question: impl Fn(&MembershipInput<'_>) -> T) -> T {
        let matched: Vec<(u64, u64)> = self
            .matched
            .iter()
            .filter(|(id, _)| self.members.contains(**id))
            .map(|(id, at)| (*id, *at))
            .collect();
        let timings = Timings::default();
        question(&MembershipInput {
            cluster: &self.cluster,
            leader: NodeId(leader),
            members: &self.members,
            matched: &matched,
            down: &self.down,
            leaving: self.leaving,
            now: self.now,
            timings: &timings,
        })
    }

    /// Voters that may fail, of those that the state lets vote.
    fn may_fail(&self, members: &Membership) -> i64 {
        let there = |id: &&u64| {
            let node = self.cluster.nodes.get(&NodeId(**id));
            node.is_some_and(|node| node.is_member && node.facts.roles.is_manager()) && self.is_up(**id)
        };
        let majority = members.voters.len() / 2 + 1;
        i64::try_from(members.voters.iter().filter(there).count()).unwrap() - i64::try_from(majority).unwrap()
    }

    /// Does what is advised, if anything is; leaves a joint configuration.
    fn advance(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        if !self.members.outgoing.is_empty() {
            assert_eq!(self.advice(leader).change, None, "nothing changes while a change is under way");
            self.members.outgoing.clear();
            return true;
        }
        let Some(change) = self.advice(leader).change else { return false };
        let mut after = change.check(&self.members).unwrap();
        let worse = self.may_fail(&after) < self.may_fail(&self.members).max(0);
        assert!(after.voters == self.members.voters || !worse, "{change:?} {:?}", self.members);
        for id in &change.promote {
            assert!(self.cluster.nodes[&NodeId(*id)].facts.roles.is_manager() && self.is_up(*id));
        }
        if after.voters != self.members.voters {
            after.outgoing.clone_from(&self.members.voters);
        }
        self.members = after;
        self.changes.push(change);
        true
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            if !self.advance() {
                return;
            }
        }
        panic!("the members never come to rest: {:?}", self.changes);
    }

    fn fails(&mut self, id: u64) {
        self.down.entry(NodeId(id)).or_insert(self.now);
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
    }

    fn minute(&mut self) {
        self.pass(Timings::default().voter_replaced_after);
        self.settle();
    }
}

#[test]
fn as_many_vote_as_are_odd_and_five_at_most() {
    for (managers, voting) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)] {
        let world = World::of(managers);
        assert_eq!(world.members.voters, (1..=voting).collect(), "{managers} primaries");
        assert_eq!(world.members.learners, (voting + 1..=managers).collect());
        assert_eq!(world.advice(1), MembershipDecision::default(), "nothing is left to do");
    }
}

#[test]
fn workers_and_who_is_not_there_yet_have_the_log_and_no_vote() {
    let mut world = World::of(2);
    world.join(Roles::Worker);
    world.settle();
    assert_eq!((&world.members.voters, &world.members.learners), (&ids(&[1]), &ids(&[2, 3])));
    let late = world.admit(Roles::Manager);
    world.settle();
    assert_eq!(world.members.learners, ids(&[2, 3, late]));
    assert!(world.advice(1).wake.is_some(), "no event tells when it has caught up");
    world.register(late, Roles::Manager);
    for (matched, votes) in [(0, false), (world.last - CAUGHT_UP_WITHIN - 1, false), (world.last, true)] {
        world.matched.insert(late, matched);
        world.settle();
        assert_eq!(world.members.voters.contains(&late), votes, "{matched}");
    }
}

#[test]
fn a_voter_that_is_down_for_long_gives_its_vote_to_a_spare_and_comes_back_as_one() {
    let mut world = World::of(4);
    world.fails(2);
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]), "it may reboot");
    assert_eq!(world.advice(1).wake, Some(Timings::default().voter_replaced_after));
    world.minute();
    assert_eq!((&world.members.voters, &world.members.learners), (&ids(&[1, 3, 4]), &ids(&[2])));
    world.down.clear();
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 3, 4]), "it isn't given back");
}

#[test]
fn leader_that_has_lost_its_majority_does_not_make_itself_the_only_voter() {
    let mut world = World::of(3);
    world.fails(2);
    world.fails(3);
    world.minute();
    assert_eq!(world.advice(1).change, None);
}

#[test]
fn nobody_is_taken_out_for_whom_nobody_stands_by_save_that_others_may_fail() {
    let mut world = World::of(3);
    world.fails(3);
    world.minute();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]));

    let mut world = World::of(5);
    world.fails(5);
    world.minute();
    assert_eq!(world.members.voters.len(), 5);
    world.fails(4);
    world.settle();
    assert_eq!(world.members.voters.len(), 5);
    world.minute();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]), "another may fail");
    world.down.clear();
    world.settle();
    assert_eq!(world.members.voters.len(), 5);
}

#[test]
fn a_removed_voter_leaves_as_soon_as_there_is_a_successor_or_none_will_be() {
    let mut world = World::of(3);
    assert!(world.apply(Command::RemoveNode(NodeId(3))));
    let successor = world.admit(Roles::Both);
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 2, 3]), "a successor is on its way");
    world.matched.insert(successor, world.last);
    world.register(successor, Roles::Both);
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 2, successor]));
    assert!(world.apply(Command::RemoveNode(NodeId(successor))));
    world.settle();
    assert_eq!((&world.members.voters, &world.members.learners), (&ids(&[1]), &ids(&[2])));
}

#[test]
fn who_is_emptied_gives_its_vote_away_and_gets_none() {
    let mut world = World::of(4);
    assert!(world.apply(Command::DrainNode { node: NodeId(2), drains: true }));
    world.settle();
    assert_eq!(world.members.voters, ids(&[1, 3, 4]));
    world.fails(3);
    world.minute();
    assert_eq!(world.members.voters, ids(&[1, 3, 4]));
}

#[test]
fn nobody_is_removed_without_whom_there_would_be_no_majority() {
    let needed = |voters, left, is_passing| Err(QuorumAtRisk { voters, left, is_passing });
    let mut world = World::of(3);
    world.fails(3);
    assert_eq!(world.removes(2), needed(3, 1, false), "the third may never come back");
    assert_eq!(world.removes(3), Ok(()), "it is away anyway");
    assert_eq!(world.removes(2), needed(3, 1, true), "the third votes still");
    world.settle();
    assert_eq!(world.removes(2), Ok(()));
    world.settle();
    assert_eq!(world.members, Membership::sole(1));

    let mut world = World::of(2);
    assert_eq!(world.removes(1), needed(1, 0, true), "the other can vote in its place");
    world.settle();
    assert_eq!(world.removes(1), Ok(()));
    world.settle();
    assert_eq!(world.members, Membership::sole(2));

    let mut world = World::of(2);
    world.fails(2);
    assert_eq!(world.removes(1), needed(1, 0, false), "no node can");
}

/// Event that may happen to a cluster.
#[derive(Debug, Clone)]
enum Event {
    Admit(Roles),
    /// One that was admitted has the log and says so.
    Arrive(usize),
    Remove(usize),
    Drain(usize, bool),
    Roles(usize, Roles),
    Fail(usize),
    Return(usize),
    Pass(u64),
    Lag(usize),
    Advance(u8),
}

fn roles() -> impl Strategy<Value = Roles> {
    prop_oneof![4 => Just(Roles::Both), 1 => Just(Roles::Manager), 1 => Just(Roles::Worker)]
}

fn event() -> impl Strategy<Value = Event> {
    let which = || 0..12_usize;
    prop_oneof![
        3 => roles().prop_map(Event::Admit),
        4 => which().prop_map(Event::Arrive),
        1 => which().prop_map(Event::Remove),
        1 => (which(), any::<bool>()).prop_map(|(which, drains)| Event::Drain(which, drains)),
        1 => (which(), roles()).prop_map(|(which, roles)| Event::Roles(which, roles)),
        2 => which().prop_map(Event::Fail),
        2 => which().prop_map(Event::Return),
        2 => (1..90_u64).prop_map(Event::Pass),
        1 => which().prop_map(Event::Lag),
        6 => (1..6_u8).prop_map(Event::Advance),
    ]
}

impl World {
    fn happens(&mut self, event: &Event) {
        let nodes: Vec<u64> = self.cluster.nodes.keys().map(|id| id.0).collect();
        let node = |which: &usize| nodes[which % nodes.len()];
        match event {
            Event::Admit(roles) => {
                if nodes.len() < 10 {
                    self.admit(*roles);
                }
            }
            Event::Arrive(which) => {
                let id = node(which);
                if self.members.contains(id) && self.is_up(id) {
                    let roles = self.cluster.nodes[&NodeId(id)].facts.roles;
                    self.matched.insert(id, self.last);
                    self.register(id, roles);
                }
            }
            Event::Remove(which) => {
                // A refused removal is reported to its caller.
                let _ = self.removes(node(which));
            }
            Event::Drain(which, drains) => {
                self.apply(Command::DrainNode { node: NodeId(node(which)), drains: *drains });
            }
            Event::Roles(which, roles) => {
                let others = nodes.iter().filter(|id| **id != node(which));
                let votes = |id: &u64| may_vote(&self.cluster.nodes[&NodeId(*id)]);
                if self.cluster.nodes[&NodeId(node(which))].is_member
                    && (roles.is_manager() || others.filter(|id| votes(id)).count() > 0)
                {
                    self.register(node(which), *roles);
                }
            }
            Event::Fail(which) => self.fails(node(which)),
            Event::Return(which) => {
                self.down.remove(&NodeId(node(which)));
            }
            Event::Pass(seconds) => self.pass(Duration::from_secs(*seconds)),
            Event::Lag(which) => {
                self.last += 2 * CAUGHT_UP_WITHIN;
                let lags = node(which);
                for (id, matched) in &mut self.matched {
                    if *id != lags || self.members.voters.contains(id) {
                        *matched = self.last;
                    }
                }
            }
            Event::Advance(times) => {
                (0..*times).for_each(|_| {
                    self.advance();
                });
            }
        }
    }

    /// Everybody is there and has the log.
    fn calm(&mut self) {
        self.down.clear();
        self.pass(Timings::default().ask_deadline);
        let nodes: Vec<(u64, Roles)> =
            self.cluster.nodes.values().map(|node| (node.facts.id.0, node.facts.roles)).collect();
        self.settle();
        for (id, roles) in nodes {
            self.matched.insert(id, self.last);
            self.register(id, roles);
        }
        self.settle();
    }
}

proptest! {
    /// [`World::advance`] looks at each step that no rule of the consensus is broken, and that no fewer may fail.
    #[test]
    fn whatever_happens_the_members_come_to_rest_odd_and_as_many_as_can_be(
        events in proptest::collection::vec(event(), 1..120),
    ) {
        let mut world = World::new();
        for event in &events {
            world.happens(event);
        }
        world.calm();
        let managers = world.cluster.nodes.values().filter(|node| may_vote(node));
        let (draining, others): (Vec<_>, Vec<_>) = managers.partition(|node| node.drains);
        let voters = &world.members.voters;
        prop_assert!(!voters.len().is_multiple_of(2));
        prop_assert!(voters.len() + 2 > others.len().min(VOTERS_MAX), "{} of {}", voters.len(), others.len());
        prop_assert!(voters.len() <= others.len() + draining.len());
        let everybody: BTreeSet<u64> = world.cluster.nodes.keys().map(|id| id.0).collect();
        prop_assert_eq!(voters.union(&world.members.learners).copied().collect::<BTreeSet<_>>(), everybody);
        prop_assert_eq!(world.advice(*voters.first().unwrap()), MembershipDecision::default());
    }
}
