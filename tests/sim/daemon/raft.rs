//! The log and the state: recovered at the start, written bit by bit.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use mill_consensus::{Payload, Role};
use mill_control::node::AgentCore;
use mill_control::replica::{Config, Effects, Replica, Snapshot};
use mill_control::steady_clock::SteadyClock;
use mill_control::takeover::state_of_log;
use mill_drivers_storage::disk::{Directory, Disk, LogFiles};
use mill_drivers_system::error_chain;
use mill_fsm::{Cluster, Command, CommandOutput, Entry, Rejected, request_of};
use mill_model::{NodeId, Term};
use mill_volume::{ErrorKind, OperationError, Reply};
use mill_wal::{Batch, Op, Recovery, recover};

use super::agent::Agent;
use super::{Daemon, Due, MailboxId, SimMessage};
use crate::world::log::note;
use crate::world::machine::FIRST;
use crate::world::{Halt, SimResult, World, broken};

pub(crate) const DIRECTORY: &str = "/var/lib/mill/raft";
const LOG: u64 = 0x6d69_6c6c;

/// Source of a proposal, which receives the result.
#[derive(Debug)]
pub(crate) enum Proposer {
    /// `mill init`, and a node that says what it is.
    Node,
    User,
    Leader,
    /// The operation of a volume with this number.
    Volume(u64),
    Session {
        node: NodeId,
        serial: u64,
        sequence: Option<u64>,
    },
}

/// This node's replica.
pub(crate) struct Raft {
    pub(super) replica: Replica,
    directory: Box<dyn Directory>,
    batch: Option<(u64, VecDeque<Op>)>,
    pub(crate) cluster: Cluster,
    pub(super) applied: u64,
    term: Term,
    pub(super) leads: bool,
    pending: BTreeMap<u64, (u64, Proposer)>,
    /// Write requests sent to leaders, by the number in each request.
    pub(super) sent: BTreeMap<u64, Proposer>,
    /// States that others may need, by their index.
    pub(super) states: VecDeque<(u64, Vec<u8>)>,
    answers: Vec<(Proposer, Result<CommandOutput, Rejected>)>,
    changed: bool,
    /// Index of the last entry by which this node has another removed.
    pub(super) removing: u64,
    /// Node that is to be removed once the others can do without its vote, and the time of the request.
    pub(super) leaving: Option<(NodeId, std::time::Duration)>,
    /// The leader's too.
    pub(super) pace: SteadyClock,
}

impl World {
    /// Starts the daemon: recovers its log, takes its allocs over.
    pub(crate) fn boot(&mut self) -> SimResult {
        note!(self, "======== the daemon starts");
        let directory = match self.here.disk.open(Path::new(DIRECTORY)) {
            Ok(directory) => directory,
            Err(error) => return broken(format!("the log's directory can't be opened: {error}")),
        };
        let here = self.here.id;
        let mut config = Config::new(here.0, self.dice.draw());
        config.log.segment_bytes = 64 << 10;
        config.snapshot_after_bytes = 48 << 10;
        let opened = match recover(&LogFiles(&*directory), config.log) {
            Ok(Recovery::Empty) if here != FIRST => Replica::join(&config, LOG),
            // The first snapshot is published before it is on the disk, and is not confirmed to any client.
            Ok(Recovery::Empty) if self.truth.as_ref().is_some_and(|(index, _)| *index > 1) => {
                return broken("the log is gone");
            }
            Ok(Recovery::Empty) => Replica::bootstrap(&config, LOG, Cluster::default().to_snapshot()),
            Ok(Recovery::Log(recovered)) if self.takes_over() => {
                match state_of_log(&recovered, &|node| node != here) {
                    Ok(state) => {
                        self.forget_lost_writes(&state)?;
                        Replica::take_over(&config, *recovered, state)
                    }
                    Err(error) => return broken(format!("the node can't take over: {error}")),
                }
            }
            Ok(Recovery::Log(recovered)) => Replica::open(&config, *recovered),
            Err(error) => return self.refused(&error),
        };
        let replica = match opened {
            Ok(replica) => replica,
            Err(error) => return broken(format!("the log can't be used: {error}")),
        };
        // What was read so is as good as if it were right.
        self.here.rot = None;
        let raft = Raft {
            replica,
            directory,
            batch: None,
            cluster: Cluster::default(),
            applied: 0,
            term: Term(0),
            leads: false,
            pending: BTreeMap::new(),
            sent: BTreeMap::new(),
            states: VecDeque::new(),
            answers: vec![],
            changed: false,
            removing: 0,
            leaving: None,
            pace: SteadyClock::new(self.timings.clock_jump_min),
        };
        let first_port = u16::try_from(20_000 + self.dice.below(10_000)).unwrap_or(20_000);
        self.here.daemon = Some(Daemon {
            raft,
            leader: None,
            talks: BTreeMap::new(),
            agent: Agent::new(AgentCore::new(first_port)),
            volumes: Default::default(),
            leases: Default::default(),
            pulls: BTreeMap::new(),
            hands_over: false,
            leaves: false,
            mail: BTreeMap::new(),
        });
        self.here.dead_since = None;
        let tick = self.timings.raft_tick.as_millis();
        self.due_in(u64::try_from(tick).unwrap_or(1), Due::Tick);
        self.restore_allocs()?;
        self.raft_goes_on()
    }

    /// Refuses a log that can't be trusted, with the name of the file. The daemon may be started again after a
    /// repair.
    fn refused(&mut self, error: &impl std::error::Error) -> SimResult {
        let text = error_chain(error);
        let Some(rot) = &self.here.rot else { return broken(format!("the log can't be recovered: {text}")) };
        if !text.contains(&rot.file) {
            return broken(format!("{} is damaged, and this is said: {text}", rot.file));
        }
        note!(self, "the log is refused: {text}");
        self.tally.refusals += 1;
        self.mend_log();
        self.at(1000, crate::world::Event::Boot);
        Ok(())
    }

    pub(super) fn raft_ticks(&mut self) -> SimResult {
        self.daemon()?.raft.replica.tick();
        let tick = self.timings.raft_tick.as_millis();
        self.due_in(u64::try_from(tick).unwrap_or(1), Due::Tick);
        self.request_renewal()?;
        if self.is_cluster() {
            self.register()?;
            if self.leaves()? {
                return Ok(());
            }
        }
        self.raft_goes_on()
    }

    /// Offers a command to the log.
    pub(crate) fn propose(&mut self, command: Command, by: Proposer) -> SimResult {
        self.spark()?;
        note!(self, "{by:?} proposes {}", brief(&command));
        let (wall, up) = (self.wall(), self.up());
        let raft = &mut self.daemon()?.raft;
        let now = raft.pace.now(wall, up, &raft.cluster).now;
        let entry = Entry { now, command };
        if raft.replica.role() != Role::Leader {
            return self.forward(&entry, by);
        }
        let removes = entry.command.removes();
        if let Some(node) = removes
            && !self.can_remove(node)?
        {
            return Ok(());
        }
        let raft = &mut self.daemon()?.raft;
        match raft.replica.propose(entry.encode()) {
            Ok(place) => {
                raft.pending.insert(place.index, (place.term, by));
                raft.removing = removes.map_or(raft.removing, |_| place.index);
            }
            Err(_) if self.is_cluster() => return self.not_written(&by),
            // No other node could lead, and few proposals are pending.
            Err(error) => return broken(format!("a proposal is refused: {error}")),
        }
        self.raft_goes_on()
    }

    /// The disk does one thing of a batch.
    pub(super) fn disk_works(&mut self) -> SimResult {
        self.spark()?;
        let pause = self.dice.below(3);
        let raft = &mut self.daemon()?.raft;
        let Some((number, ops)) = &mut raft.batch else { return Ok(()) };
        let number = *number;
        if let Some(op) = ops.pop_front()
            && raft.directory.perform(&op).is_err()
        {
            // Nothing is known about the disk any more: opening it anew is how the daemon starts.
            return Err(Halt::Died);
        }
        if ops.is_empty() {
            raft.batch = None;
            raft.replica.persisted(number);
            return self.raft_goes_on();
        }
        self.due_in(pause, Due::Disk);
        Ok(())
    }

    pub(super) fn raft_goes_on(&mut self) -> SimResult {
        loop {
            let effects = self.daemon()?.raft.replica.effects();
            if !self.carry_out_of_raft(effects)? {
                break;
            }
        }
        let raft = &mut self.daemon()?.raft;
        let answers = std::mem::take(&mut raft.answers);
        if std::mem::take(&mut raft.changed) {
            self.publish()?;
        }
        self.renew_leases()?;
        for (by, result) in answers {
            self.answer(&by, result)?;
        }
        Ok(())
    }

    /// True when there was something.
    fn carry_out_of_raft(&mut self, effects: Effects) -> SimResult<bool> {
        let Effects { send, write, install, apply, snapshot_wanted, fault, role, reads, .. } = effects;
        self.daemon()?.leases.confirm(reads);
        let busy =
            write.is_some() || install.is_some() || !apply.is_empty() || snapshot_wanted || role.is_some();
        if fault.is_some() {
            return broken("the log can't take an entry");
        }
        if let Some((role, term)) = role {
            let raft = &mut self.daemon()?.raft;
            raft.leads &= role == Role::Leader && raft.term.0 == term;
            raft.term = Term(term);
            if role != Role::Leader {
                self.end_reign()?;
            }
        }
        self.send_all(send)?;
        if let Some(Snapshot { index, data }) = install {
            let raft = &mut self.daemon()?.raft;
            match Cluster::from_snapshot(&data) {
                Ok(cluster) => raft.cluster = cluster,
                Err(halt) => return broken(format!("a snapshot can't be read: {halt}")),
            }
            raft.applied = index;
            raft.changed = true;
            raft.replica.applied(index);
            raft.hold(index, data);
            self.compare(index)?;
        }
        for committed in apply {
            self.apply(committed.index, committed.term, &committed.payload)?;
        }
        if let Some(Batch { number, ops }) = write {
            self.daemon()?.raft.batch = Some((number, ops.into()));
            let pause = self.dice.below(3);
            self.due_in(pause, Due::Disk);
        }
        if snapshot_wanted {
            let raft = &mut self.daemon()?.raft;
            let state = raft.cluster.to_snapshot();
            raft.hold(raft.applied, state.clone());
            raft.replica.snapshot_made(raft.applied, state);
        }
        Ok(busy)
    }

    fn apply(&mut self, index: u64, term: u64, payload: &Payload) -> SimResult {
        self.judge_entry(index, term, payload)?;
        let raft = &mut self.daemon()?.raft;
        if let Payload::Command(entry) = payload {
            match raft.cluster.apply(entry) {
                Ok(Err(Rejected::Invariant(what))) => {
                    return broken(format!("a command would have broken an invariant: {what}"));
                }
                Ok(result) => {
                    raft.changed = true;
                    if let Some((_, by)) = raft.pending.remove(&index).filter(|(mine, _)| *mine == term) {
                        raft.answers.push((by, result));
                    } else if let Some(by) = request_of(entry).and_then(|request| raft.sent.remove(&request))
                    {
                        raft.answers.push((by, result));
                    }
                }
                Err(halt) => return broken(format!("an entry can't be applied: {halt}")),
            }
        }
        raft.applied = index;
        raft.replica.applied(index);
        let new_leader = !raft.leads && raft.term.0 == term && raft.replica.role() == Role::Leader;
        if new_leader {
            raft.leads = true;
            raft.changed = true;
        }
        self.compare(index)
    }

    /// Checks that the state published before a crash is exactly the same after it.
    fn compare(&mut self, index: u64) -> SimResult {
        let Some((published, truth)) = &self.truth else { return Ok(()) };
        let Some(daemon) = &self.here.daemon else { return Ok(()) };
        let raft = &daemon.raft;
        if index == *published && raft.cluster != *truth {
            return broken(format!("the state at index {index} isn't what it was before the crash"));
        }
        Ok(())
    }

    fn publish(&mut self) -> SimResult {
        let raft = &mut self.daemon()?.raft;
        let (applied, leads, term) = (raft.applied, raft.leads, raft.term);
        let cluster = raft.cluster.clone();
        if let Some((before, _)) = &self.truth
            && leads
            && applied < *before
            && !self.is_cluster()
        {
            return broken(format!("the log ends at {applied}, and {before} was acknowledged"));
        }
        let is_news = |before: u64| before < applied || (before == applied && !self.is_cluster());
        if self.truth.as_ref().is_none_or(|(before, _)| is_news(*before)) {
            self.judge_state(&cluster)?;
            self.follow_volumes(&cluster)?;
            self.judge_protection(&cluster)?;
            if let Some((_, before)) = &self.truth {
                self.tally.count_deploys(before, &cluster);
                self.tally.count_transfers(before, &cluster);
            }
            self.truth = Some((applied, cluster));
            self.judge_data()?;
        }
        self.wake_volumes()?;
        if !leads || self.daemon()?.leaves {
            return Ok(());
        }
        if self.daemon()?.leader.as_ref().is_none_or(|leader| leader.term != term) {
            return self.begin_reign(term);
        }
        let daemon = self.daemon()?;
        daemon.post_change(MailboxId::Leader);
        let nodes: Vec<NodeId> = daemon.talks.keys().copied().collect();
        nodes.into_iter().for_each(|node| daemon.post_change(MailboxId::Session(node)));
        Ok(())
    }

    fn answer(&mut self, by: &Proposer, result: Result<CommandOutput, Rejected>) -> SimResult {
        if let Err(rejected) = &result {
            note!(self, "{by:?} is refused: {rejected}");
            self.tally.secrets_kept += u64::from(matches!(rejected, Rejected::SecretUsed { .. }));
        }
        match by {
            Proposer::Node => {}
            Proposer::Volume(number) => {
                let result = result
                    .map(|_| Reply::Done)
                    .map_err(|error| OperationError::new(ErrorKind::Refused, error));
                self.finish_operation(*number, result);
            }
            Proposer::User => {
                self.tally.secrets += u64::from(matches!(result, Ok(CommandOutput::SecretVersion(_))));
                if let Ok(CommandOutput::Deploy(id)) = result {
                    let deploy = self.daemon()?.raft.cluster.deploys.get(&id);
                    let Some(project) = deploy.map(|deploy| deploy.project.clone()) else {
                        return broken(format!("deploy {id} is acknowledged and isn't there"));
                    };
                    self.acked.insert(id, project);
                }
            }
            Proposer::Leader => {
                self.daemon()?.post(MailboxId::Leader, SimMessage::Decided { applied: result.is_ok() });
            }
            &Proposer::Session { node, serial, sequence } => {
                let daemon = self.daemon()?;
                if daemon.talks.get(&node).is_some_and(|talk| talk.line.serial == serial) {
                    daemon.post(MailboxId::Session(node), SimMessage::Written { sequence, result });
                }
            }
        }
        Ok(())
    }
}

/// A command in a few words.
fn brief(command: &Command) -> String {
    match command {
        Command::Bootstrap { .. } => "bootstrap".to_owned(),
        Command::RegisterNode(_) => "register".to_owned(),
        Command::BeginDeploy(mill_fsm::NewDeploy { target, kind, replace, .. }) => {
            let services = target.services.iter().map(|spec| {
                let image = spec.container.image.tag.clone().unwrap_or_default();
                format!("{}×{} {image} {:?}", spec.name, spec.replicas, spec.update.order)
            });
            let services: Vec<String> = services.collect();
            format!("{kind:?} of {} (replace: {replace}): {}", target.name, services.join(", "))
        }
        Command::PlaceAllocs(allocs) => {
            let allocs: Vec<String> = allocs.iter().map(|new| format!("{}#{}", new.id, new.index)).collect();
            format!("place {}", allocs.join(" "))
        }
        Command::ReportAllocs { statuses, .. } => {
            let statuses = statuses.iter().map(|status| {
                format!("{}.{} {} r{}", status.id, status.incarnation, status.phase, status.revision)
            });
            format!("report {}", statuses.collect::<Vec<_>>().join(", "))
        }
        other => format!("{other:?}"),
    }
}
