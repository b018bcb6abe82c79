//! The leader: decides, proposes, decides again when all of it is answered.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_control::leader::{Decision, DecisionTurn, DownNodes, LeaderInput, LostReplicas, decide};
use mill_control::members;
use mill_control::prefetch::PrefetchTracker;
use mill_fsm::{Admission, Command};
use mill_model::node::{NodeFacts, NodeOffer};
use mill_model::{AllocId, Millicores, Networks, NodeId, NodeName, Phase, Resources, Roles, Term, Timestamp};

use super::raft::Proposer;
use super::{Due, MailboxId, SimMessage};
use crate::world::log::note;
use crate::world::machine::FIRST;
use crate::world::{START, SimResult, World, broken};

#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) term: Term,
    pub(crate) elected_at: Timestamp,
    /// Proposals without an answer, and whether any was applied.
    writing: usize,
    applied: bool,
    turn: DecisionTurn,
    timer: u64,
    pub(crate) fetching: PrefetchTracker,
    lost_replicas: LostReplicas,
    /// The nodes whose runtime was silent at the last decision. A change wakes their sessions.
    silent_runtimes: DownNodes,
}

impl World {
    /// The log says that this node leads.
    pub(super) fn begin_reign(&mut self, term: Term) -> SimResult {
        let elected_at = self.now;
        let daemon = self.daemon()?;
        let known = daemon.raft.cluster.is_bootstrapped();
        daemon.leader = Some(Leader {
            term,
            elected_at,
            writing: 0,
            applied: false,
            turn: DecisionTurn::default(),
            timer: 0,
            fetching: PrefetchTracker::default(),
            lost_replicas: LostReplicas::default(),
            silent_runtimes: DownNodes::new(),
        });
        daemon.post_change(MailboxId::Leader);
        daemon.talks.clear();
        self.tally.reigns += 1;
        let here = self.here.id;
        let Some(node) = self.facts(here) else { return broken("the node has no name") };
        let command = match known {
            true => Command::RegisterNode(node),
            false => Command::Bootstrap {
                level: self.level,
                cluster_id: "sim".to_owned(),
                node,
                admin_token_hash: [1; 32],
                ca_certificate: String::new(),
                networks: Networks::default(),
            },
        };
        self.propose(command, Proposer::Node)?;
        self.admit_nodes()?;
        if self.wild && self.dice.percent(self.weather.leader_is_late) {
            let ms = self.dice.below(200_000);
            note!(self, "no leader speaks to the node for {ms} ms");
            self.tally.leaderless += 1;
            self.due_in(ms, Due::SessionAgain(here));
            return Ok(());
        }
        self.begin_session(here)
    }

    /// Lets the other machines join, in the order of their numbers.
    fn admit_nodes(&mut self) -> SimResult {
        let set = self.labels_of(FIRST);
        let cluster = &self.daemon()?.raft.cluster;
        if !set.is_empty()
            && !cluster.was_removed(FIRST)
            && cluster.nodes.get(&FIRST).is_none_or(|it| it.labels != set)
        {
            self.propose(Command::LabelNode { node: FIRST, set, unset: vec![] }, Proposer::Node)?;
        }
        for node in self.nodes().into_iter().filter(|node| *node != FIRST) {
            let cluster = &self.daemon()?.raft.cluster;
            if cluster.nodes.contains_key(&node) || cluster.was_removed(node) {
                continue;
            }
            let Some(facts) = self.facts(node) else { return broken("the node has no name") };
            let key = [u8::try_from(node.0).unwrap_or_default(); 32];
            let admission =
                Admission { key, facts, labels: self.labels_of(node), replaces: None, token: None };
            self.propose(Command::AdmitNode(admission), Proposer::Node)?;
        }
        Ok(())
    }

    /// One that was admitted says what it is, until all know it.
    pub(super) fn register(&mut self) -> SimResult {
        let here = self.here.id;
        let known = self.daemon()?.raft.cluster.nodes.get(&here);
        if known.is_none_or(|node| node.is_member) || !self.dice.percent(30) {
            return Ok(());
        }
        match self.facts(here) {
            Some(facts) => self.propose(Command::RegisterNode(facts), Proposer::Node),
            None => broken("the node has no name"),
        }
    }

    fn facts(&self, id: NodeId) -> Option<NodeFacts> {
        let capacity = Resources { cpu: Millicores(self.user.capacity), memory: self.user.memory };
        Some(NodeFacts {
            id,
            name: NodeName::new(format!("node-{id}")).ok()?,
            advertise: std::net::Ipv4Addr::from(0x0a00_0000 + u32::try_from(id.0).ok()?).into(),
            capacity,
            version: "0".to_owned(),
            roles: Roles::Both,
            mesh_keys: vec![],
            allowed: Default::default(),
            tls_key: None,
            offer: NodeOffer { mirrors: self.operator.is_some(), ..NodeOffer::default() },
        })
    }

    pub(super) fn leader_reads(&mut self, letter: SimMessage) -> SimResult {
        let Some(leader) = &mut self.daemon()?.leader else { return Ok(()) };
        match letter {
            SimMessage::Decided { applied } => {
                leader.applied |= applied;
                leader.writing = leader.writing.saturating_sub(1);
                if leader.writing > 0 {
                    return Ok(());
                }
                let applied = std::mem::take(&mut leader.applied);
                if leader.turn.answered(applied) { self.decide() } else { Ok(()) }
            }
            SimMessage::Fetched(node, images) => {
                leader.fetching.said.insert(node, images);
                self.decide()
            }
            _ => self.decide(),
        }
    }

    pub(super) fn leader_round(&mut self, generation: u64) -> SimResult {
        let daemon = self.daemon()?;
        if daemon.leader.as_ref().is_some_and(|leader| leader.timer == generation) {
            daemon.post(MailboxId::Leader, SimMessage::Round);
            self.run_leader_jobs()?;
        }
        if self.is_cluster() {
            self.admit_nodes()?;
            self.meet_nodes()?;
            self.look_after_members()?;
        }
        Ok(())
    }

    /// Updates the members that take part in consensus.
    fn look_after_members(&mut self) -> SimResult {
        let Some(change) = self.ask_about_members(|facts| members::next(facts).change)? else {
            return Ok(());
        };
        let taken = self.daemon()?.raft.replica.change(&change).is_ok();
        note!(self, "members of the log change (taken: {taken}): {change:?}");
        self.raft_goes_on()
    }

    fn ask_about_members<T>(
        &mut self,
        question: impl FnOnce(&members::MembershipInput<'_>) -> T,
    ) -> SimResult<T> {
        let silent = self.nodes().into_iter().filter_map(|node| Some((node, self.down_since(node)?)));
        let down = silent.map(|(node, since)| (node, since.since(START))).collect();
        let (leader, now, timings) = (self.here.id, self.up(), std::sync::Arc::clone(&self.timings));
        let raft = &self.daemon()?.raft;
        Ok(question(&members::MembershipInput {
            cluster: &raft.cluster,
            leader,
            members: &raft.replica.members(),
            matched: &raft.replica.matched(),
            down: &down,
            leaving: raft.leaving,
            now,
            timings: &timings,
        }))
    }

    /// Returns true if the cluster can do without a node that the user wants removed. Nodes are removed one at a
    /// time.
    pub(super) fn can_remove(&mut self, node: NodeId) -> SimResult<bool> {
        let raft = &self.daemon()?.raft;
        let is_free = raft.removing <= raft.applied && self.daemon()?.leader.is_some();
        let may = self.ask_about_members(|facts| members::may_remove(facts, node))?;
        let now = self.up();
        self.daemon()?.raft.leaving = may.err().filter(|needed| needed.is_passing).map(|_| (node, now));
        let can = is_free && may.is_ok();
        match can {
            true => self.tally.removed += 1,
            false => self.tally.needed += 1,
        }
        Ok(can)
    }

    /// Machines that were silent for too long.
    fn given_up(&self) -> DownNodes {
        let silence = |node: &NodeId| self.down_since(*node).map(|since| self.now.since(since));
        let is_given_up = |node: &NodeId| silence(node).is_some_and(|silence| silence >= self.node_timeout);
        self.nodes().into_iter().filter(is_given_up).collect()
    }

    /// Machines that answer others, and not this one.
    fn unreached(&self) -> DownNodes {
        let is_silent = |node: &NodeId| {
            let silence = self.silent_since(*node).map(|since| self.now.since(since));
            silence.is_some_and(|silence| silence >= self.timings.session_grace)
        };
        self.nodes().into_iter().filter(is_silent).collect()
    }

    /// Machines whose container runtime has been silent for so long.
    pub(super) fn without_runtime(&self, time: Duration) -> DownNodes {
        let silent = self.machines().filter(|machine| machine.runtime.is_silent_for(time, self.now));
        silent.map(|machine| machine.id).collect()
    }

    fn decide(&mut self) -> SimResult {
        let (here, wall, up, timer) = (self.here.id, self.wall(), self.up(), self.number());
        let timings = std::sync::Arc::clone(&self.timings);
        let (down, without_session) = (self.given_up(), self.unreached());
        let outages = self.probe_machines(&down);
        let silent_runtimes = self.without_runtime(timings.runtime_silence);
        let unreached = &without_session | &silent_runtimes;
        let mut without_runtime =
            self.without_runtime(timings.runtime_silence + timings.runtime_given_up_after);
        without_runtime.extend(down.iter().filter(|node| self.is_unsupervised_for_long(**node)));
        let daemon = self.daemon()?;
        let cluster = daemon.raft.cluster.clone();
        let Some(leader) = &mut daemon.leader else { return Ok(()) };
        if !leader.turn.begins() {
            return Ok(());
        }
        leader.timer = timer;
        let now = daemon.raft.pace.now(wall, up, &cluster).now;
        let fetching = leader.fetching.clone();
        let facts = LeaderInput {
            cluster: &cluster,
            down: &down,
            outages: &outages,
            unreached: &unreached,
            without_runtime: &without_runtime,
            session_ages: &[].into(),
            fetching: &fetching,
            now,
            timings: &timings,
        };
        let dice = &mut self.dice;
        let mut decision = decide(&facts, &mut || dice.draw());
        if let Some(leader) = &mut self.daemon()?.leader {
            leader.lost_replicas.advance(&facts, &without_session, up, &mut decision);
        }
        let Decision { commands, fetches, wake } = decision;
        let round = wake.map_or(timings.leader_round, |wake| wake.since(now).min(timings.leader_round));
        self.due_in(u64::try_from(round.as_millis()).unwrap_or(1000), Due::Round(timer));
        self.judge_decision(&cluster, &down, &commands)?;
        self.judge_losses(&cluster, &commands)?;
        for command in &commands {
            self.tally.moved += u64::from(matches!(command, Command::MoveReplica(_)));
            let Command::ReportAllocs { statuses, .. } = command else { continue };
            let lost = statuses.iter().filter(|status| status.phase == Phase::Lost).count();
            self.tally.given_up += lost as u64;
            let ended =
                statuses.iter().filter(|status| status.phase == Phase::Stopped).map(|status| &status.id);
            let is_one_of_several = |id: &&AllocId| {
                let runnable = cluster.allocs.get(*id).and_then(|it| cluster.runnables.get(&it.version.hash));
                runnable.is_some_and(|it| !it.container().options.lease)
            };
            self.given_up_replicas.extend(ended.filter(is_one_of_several).cloned());
        }
        let daemon = self.daemon()?;
        if let Some(leader) = &mut daemon.leader {
            leader.writing = commands.len();
            if leader.writing > 0 {
                leader.turn.proposed();
            }
            if leader.fetching.asked != fetches || leader.silent_runtimes != silent_runtimes {
                leader.silent_runtimes = silent_runtimes;
                leader.fetching.asked = fetches;
                let nodes: BTreeSet<NodeId> = daemon.talks.keys().copied().chain([here]).collect();
                nodes.into_iter().for_each(|node| daemon.post_change(MailboxId::Session(node)));
            }
        }
        for command in commands {
            self.propose(command, Proposer::Leader)?;
        }
        Ok(())
    }
}
