//! Watches this node's devices of one mirror, and executes the actions that [`super::decision`] chooses.

use std::collections::BTreeMap;
use std::time::Duration;

use mill_fsm::Alloc;
use mill_fsm::level::MIRROR_CHANGES;
use mill_fsm::mirror::{Mirror, MirrorCommand, MirrorPhase, MirrorReport, MirrorRequest, MirrorStep};
use mill_fsm::transfer::TransferState;
use mill_model::mirror::{
    CopyFiles, CopyState, DiskState, Link, MirrorConnection, MirrorCopy, MirrorEpoch, MirrorId,
};
use mill_model::names::VolumeName;
use mill_model::{Bytes, NodeId, Phase};

use super::MirrorOperation;
use super::connection::ConnectionWatch;
use super::decision::{Action, Facts, Memory, Obstacle, decide};
use super::hang::{HUNG_AFTER, HangWatch};
use super::inflow::InflowWatch;
use crate::context::Context;
use crate::operation::{ErrorKind, Operation, OperationError, Reply};
use crate::runner::{Next, Procedure, Recovery};

/// Time between two looks at the devices. It adds to each failover, and to the stall of commits when a secondary fails.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(500);

/// The longest pause after a failure. Writes may be waiting for the next attempt.
const RETRY_WITHIN: Duration = Duration::from_secs(5);

/// Time in which `mill halt` begins to write a volume's cache, after its containers have ended.
const HALT_WITHIN: Duration = Duration::from_secs(20);

/// The same time while writes keep arriving. They may also come from containers that run on without their daemon.
const BUSY_HALT_WITHIN: Duration = Duration::from_secs(10 * 60);

/// Steps in which the progress of a copy is reported. Each is an entry in the log.
const PROGRESS_STEP_PERCENT: u64 = 10;

pub(super) struct Side {
    id: MirrorId,
    step: Step,
    memory: Memory,
    /// False until the node has heard from a leader. The state of a new daemon may be from before its own requests.
    has_caught_up: bool,
    /// The error of the last action.
    failure: Option<String>,
    /// The reason for which a volume can't be mirrored on this disk.
    misfit: Option<String>,
    connection: ConnectionWatch,
    hang: HangWatch,
    inflow: InflowWatch,
}

enum Step {
    CatchUp,
    /// Waits until this uptime.
    Idle(Duration),
    /// `has_leader` is true right after [`Self::CatchUp`].
    Inspect {
        has_leader: bool,
    },
    Inspecting {
        copies: Vec<MirrorCopy>,
        has_leader: bool,
    },
    Decide(Observation),
    Acting(Action, MirrorEpoch),
    ReportFailure,
    Reporting {
        then_back_off: bool,
    },
    BackOff,
}

/// The state of the mirror's volumes, and then that of the planned ones.
struct Observation {
    copies: Vec<MirrorCopy>,
    states: Vec<CopyState>,
    has_leader: bool,
}

impl Side {
    pub(super) fn new(id: MirrorId) -> Self {
        Self {
            id,
            step: Step::CatchUp,
            memory: Memory::Nothing,
            has_caught_up: false,
            failure: None,
            misfit: None,
            connection: ConnectionWatch::default(),
            hang: HangWatch::default(),
            inflow: InflowWatch::default(),
        }
    }

    fn inspect(&mut self, context: &Context<'_>, mirror: &Mirror, has_leader: bool) -> Next {
        let copies = copies_of(context, mirror);
        self.step = Step::Inspecting { copies: copies.clone(), has_leader };
        Next::Run(Operation::Mirror(MirrorOperation::Inspect(copies)))
    }

    fn catch_up(&mut self) -> Next {
        self.step = Step::CatchUp;
        Next::Run(Operation::CatchUp)
    }

    fn act(&mut self, context: &Context<'_>, mirror: &Mirror, seen: &Observation) -> Next {
        if seen.copies != copies_of(context, mirror) {
            return self.inspect(context, mirror, seen.has_leader);
        }
        let states = &member_states(mirror, seen);
        self.hang.observe(states, context.uptime);
        self.inflow.observe(Bytes(states.iter().map(|state| state.received.0).sum()), context.uptime);
        let links: Vec<Link> = states.iter().filter_map(|state| Some(state.device?.link)).collect();
        let Some(is_overdue) = self.connection.observe(mirror.pair, &links, context.uptime, seen.has_leader)
        else {
            return self.catch_up();
        };

        let cluster = context.cluster;
        let switch = cluster.switch_of(mirror).filter(|it| matches!(it.state, TransferState::Paused { .. }));
        let may_take_over = cluster.unmirrored_neighbour(mirror).is_none();
        let action = decide(&Facts {
            pair: mirror.pair,
            node: context.node,
            copies: states,
            memory: self.memory,
            needs_change: cluster.mirror_needs_change(mirror),
            is_handing_over: switch.is_some_and(|it| cluster.transfer_users(it).next().is_none()),
            may_take_over,
            is_overdue: is_overdue || may_take_over && is_abandoned(context, mirror, &links, &self.inflow),
        });
        let action = unless_leftovers(context, mirror, states, action);
        self.misfit = misfit(context, mirror, seen);
        match action {
            // A marked volume can be mounted only through its mirror.
            Action::Close if mirror.volumes.is_empty() && self.misfit.is_some() => {
                self.rest(context, mirror, states, Action::Wait)
            }
            // Without a leader, a closed connection would stop the primary's writes for nothing.
            Action::Close if !seen.has_leader => self.catch_up(),
            Action::Wait
                if self.hang.is_hung()
                    && let Some(give_up) = cluster.give_up_primary(mirror) =>
            {
                self.step = Step::Acting(action, mirror.pair.epoch);
                Next::Run(Operation::write(give_up))
            }
            Action::Wait if may_shrink(context, mirror, states) => {
                self.step = Step::Acting(action, mirror.pair.epoch);
                Next::Run(Operation::write(MirrorCommand::Shrink { id: mirror.id, epoch: mirror.pair.epoch }))
            }
            _ => match operation_for(context, mirror, seen, action) {
                Some(operation) => {
                    self.step = Step::Acting(action, mirror.pair.epoch);
                    Next::Run(operation)
                }
                None => self.rest(context, mirror, states, action),
            },
        }
    }

    /// Updates this node's report if necessary, and waits for the next inspection.
    fn rest(&mut self, context: &Context<'_>, mirror: &Mirror, states: &[CopyState], action: Action) -> Next {
        let is_copying = mirror.pair.phase == MirrorPhase::Copying && mirror.pair.primary == context.node;
        let report = MirrorReport {
            trouble: self.trouble(context, mirror, action),
            copied_percent: if is_copying { copied_percent(mirror, states) } else { None },
        };
        if let Some(write) = report_change(context, mirror, report) {
            self.step = Step::Reporting { then_back_off: false };
            return Next::Run(write);
        }

        let until = context.uptime + INSPECTION_INTERVAL;
        self.step = Step::Idle(until);
        Next::WaitUntil(phase_name(mirror), until)
    }

    fn trouble(&mut self, context: &Context<'_>, mirror: &Mirror, action: Action) -> Option<String> {
        if mirror.is_in_sync() {
            self.failure = None;
        }
        let here = context.name_of(context.node);
        let peer =
            peer_of(context, mirror).map_or_else(|| "its peer".to_owned(), |node| context.name_of(node));
        match action {
            Action::Blocked(Obstacle::Secondary) => {
                Some(format!("{here} has restarted, and waits for {peer}, which may have newer data"))
            }
            Action::Blocked(Obstacle::Unreadable) => Some(format!("{here} can't read its disk")),
            Action::Blocked(Obstacle::Missing) => Some(format!("{here} doesn't find the data")),
            Action::Blocked(Obstacle::Outdated) => {
                Some(format!("the disk of {here} was restored to an earlier state"))
            }
            _ if self.hang.is_hung() => {
                Some(format!("the disk of {here} hasn't answered for more than {} s", HUNG_AFTER.as_secs()))
            }
            _ if self.connection.has_timed_out() && self.failure.is_none() => {
                let ports: Vec<String> = mirror.volumes.values().map(|it| it.port.to_string()).collect();
                Some(format!("{here} can't connect to {peer} at TCP port {}", ports.join(", ")))
            }
            _ => self.misfit.clone().or_else(|| self.failure.clone()),
        }
    }
}

impl Procedure for Side {
    fn next(&mut self, context: &Context<'_>) -> Result<Next, OperationError> {
        let Some(mirror) = context.cluster.mirrors.get(&self.id) else { return Ok(Next::Done) };
        if !self.has_caught_up {
            return Ok(self.catch_up());
        }
        Ok(match std::mem::replace(&mut self.step, Step::Inspect { has_leader: false }) {
            Step::Idle(until) if context.uptime < until => {
                self.step = Step::Idle(until);
                Next::WaitUntil(phase_name(mirror), until)
            }
            Step::Inspect { has_leader } => self.inspect(context, mirror, has_leader),
            Step::Decide(seen) => self.act(context, mirror, &seen),
            Step::ReportFailure => {
                let trouble = self.misfit.clone().or_else(|| self.failure.clone());
                let report = MirrorReport { trouble, copied_percent: None };
                let Some(write) = report_change(context, mirror, report) else { return Ok(Next::Backoff) };
                self.step = Step::Reporting { then_back_off: true };
                Next::Run(write)
            }
            Step::BackOff => Next::Backoff,
            _ => self.inspect(context, mirror, false),
        })
    }

    fn finish(&mut self, context: &Context<'_>, reply: Reply) -> Result<(), OperationError> {
        let inspect = Step::Inspect { has_leader: false };
        self.step = match (std::mem::replace(&mut self.step, Step::BackOff), reply) {
            (Step::CatchUp, _) => {
                self.has_caught_up = true;
                Step::Inspect { has_leader: true }
            }
            (Step::Inspecting { copies, has_leader }, Reply::Copies(states)) => {
                Step::Decide(Observation { copies, states, has_leader })
            }
            (Step::Acting(action, epoch), _) => {
                self.memory = Memory::after(action, epoch);
                if matches!(action, Action::Serve | Action::Connect | Action::Resume) {
                    self.failure = None;
                }
                // If the new epoch doesn't help, the next one must not follow at once.
                if action == Action::Serve {
                    Step::Idle(context.uptime + INSPECTION_INTERVAL)
                } else {
                    inspect
                }
            }
            (Step::Reporting { then_back_off: true }, _) => Step::BackOff,
            _ => inspect,
        };
        Ok(())
    }

    fn fail(&mut self, context: &Context<'_>, error: &OperationError) -> Recovery {
        let mirror = context.cluster.mirrors.get(&self.id);
        if error.kind == ErrorKind::Unavailable {
            self.connection.restart_wait();
        }
        // A new plan may remove the cause.
        if self.memory == Memory::Granted && mirror.is_some_and(|it| context.cluster.mirror_needs_change(it))
        {
            self.memory = Memory::Nothing;
        }
        self.step = if error.is_transient() {
            Step::Idle(context.uptime + INSPECTION_INTERVAL)
        } else {
            self.failure = Some(context.reason(error));
            Step::ReportFailure
        };
        if self.has_caught_up { Recovery::Continue } else { Recovery::Backoff }
    }

    fn backoff(&self, _: &Context<'_>, failures: u32) -> Duration {
        let limit = if self.has_caught_up { RETRY_WITHIN } else { INSPECTION_INTERVAL };
        INSPECTION_INTERVAL.saturating_mul(failures).min(limit)
    }
}

/// Returns the states of the mirror's own volumes, with the epochs for which their marks stand.
fn member_states(mirror: &Mirror, seen: &Observation) -> Vec<CopyState> {
    let renumber = |(name, state): (_, &CopyState)| CopyState {
        files: state.files.map(|files| CopyFiles { epoch: mirror.epoch_of_mark(name, files.epoch), ..files }),
        ..*state
    };
    mirror.volumes.keys().zip(&seen.states).map(renumber).collect()
}

fn misfit(context: &Context<'_>, mirror: &Mirror, seen: &Observation) -> Option<String> {
    let is_misfit = |state: &CopyState| state.files.is_some_and(|files| files.has_too_small_blocks);
    let index = seen.states.iter().position(is_misfit).filter(|_| mirror.pair.primary == context.node)?;
    let id = &seen.copies.get(index)?.volume;
    let here = context.name_of(context.node);
    Some(format!(
        "the disk of {here} has sectors of 4 KiB, and {id} has smaller blocks. `mill volume move {id} {here} --size SIZE` with a \
         larger size copies it into a new file system"
    ))
}

/// The secondary's copy of a volume is removed only if the primary's is complete.
fn may_shrink(context: &Context<'_>, mirror: &Mirror, states: &[CopyState]) -> bool {
    let is_complete = |state: &CopyState| state.device.is_some_and(|it| it.disk == DiskState::Complete);
    context.cluster.level >= MIRROR_CHANGES
        && mirror.pair.primary == context.node
        && mirror.is_in_sync()
        && mirror.is_to_shrink()
        && context.cluster.switch_of(mirror).is_none()
        && states.iter().all(is_complete)
}

/// Returns `None` for an action that only waits.
fn operation_for(
    context: &Context<'_>,
    mirror: &Mirror,
    seen: &Observation,
    action: Action,
) -> Option<Operation> {
    let is_primary = mirror.pair.primary == context.node;
    let members = || seen.copies.iter().take(mirror.volumes.len()).cloned().collect();
    Some(Operation::Mirror(match action {
        Action::Wait | Action::Blocked(_) => return None,
        Action::Ask(step) => return Some(request(context, mirror, seen, step)),
        Action::Close => MirrorOperation::Close(seen.copies.clone(), is_primary.then_some(mirror.pair.epoch)),
        Action::Serve => MirrorOperation::Serve(members()),
        Action::Connect if is_primary => MirrorOperation::Connect(members(), connection(context, mirror)?),
        // The new image is empty until the primary fills it, and the state must not offer it for a failover meanwhile.
        Action::Connect | Action::Resume
            if mirror.copy_complete_at.is_some() && missing_images(context, seen).next().is_some() =>
        {
            let missing = missing_images(context, seen).map(|name| (name.clone(), Bytes(0)));
            return Some(write_request(context, mirror, MirrorStep::Leave, missing.collect()));
        }
        Action::Connect => MirrorOperation::Receive(members(), connection(context, mirror)?),
        Action::Resume => {
            let connection = MirrorConnection { resumes: true, ..connection(context, mirror)? };
            MirrorOperation::Receive(members(), connection)
        }
        Action::Release => MirrorOperation::Release(mirror.volume_ids().collect()),
        Action::Stop => MirrorOperation::Stop(mirror.volume_ids().collect()),
    }))
}

fn request(context: &Context<'_>, mirror: &Mirror, seen: &Observation, step: MirrorStep) -> Operation {
    let epoch = mirror.pair.epoch;
    let mut sizes = BTreeMap::new();
    if matches!(step, MirrorStep::ContinueAlone | MirrorStep::InSync) {
        for (copy, state) in seen.copies.iter().zip(&seen.states) {
            // A volume that was planned after the connection was closed lacks this epoch, and would count as outdated.
            let files = state.files.filter(|files| files.epoch == epoch);
            sizes.extend(files.and_then(|files| files.size).map(|size| (copy.volume.name.clone(), size)));
        }
    }
    write_request(context, mirror, step, sizes)
}

fn write_request(
    context: &Context<'_>,
    mirror: &Mirror,
    step: MirrorStep,
    sizes: BTreeMap<VolumeName, Bytes>,
) -> Operation {
    Operation::write(MirrorCommand::Advance(MirrorRequest {
        id: mirror.id,
        node: context.node,
        epoch: mirror.pair.epoch,
        phase: mirror.pair.phase,
        step,
        sizes,
    }))
}

/// Lists the volumes of which this node has no image. An earlier level can't record that.
fn missing_images<'a>(
    context: &Context<'_>,
    seen: &'a Observation,
) -> impl Iterator<Item = &'a VolumeName> + use<'a> {
    let can_record = context.cluster.level >= MIRROR_CHANGES;
    let copies = seen.copies.iter().zip(&seen.states);
    let missing =
        copies.filter(move |(_, state)| can_record && state.files.is_some_and(|files| files.size.is_none()));
    missing.map(|(copy, _)| &copy.volume.name)
}

/// Lists the mirror's volumes, followed on the primary by the planned ones.
fn copies_of(context: &Context<'_>, mirror: &Mirror) -> Vec<MirrorCopy> {
    let copy = |volume| context.cluster.mirror_copy(mirror, volume, context.node);
    let mut copies: Vec<MirrorCopy> = mirror.volume_ids().map(copy).collect();
    if mirror.pair.primary == context.node {
        copies.extend(mirror.planned_ids().map(copy));
    }
    copies
}

fn connection(context: &Context<'_>, mirror: &Mirror) -> Option<MirrorConnection> {
    let address = |node| context.cluster.nodes.get(&node).map(mill_fsm::Node::address);
    Some(MirrorConnection {
        epoch: mirror.pair.epoch,
        key: mirror.key,
        own_address: address(context.node)?,
        peer_address: address(peer_of(context, mirror)?)?,
        resumes: false,
    })
}

fn peer_of(context: &Context<'_>, mirror: &Mirror) -> Option<NodeId> {
    if mirror.pair.primary == context.node { mirror.pair.secondary } else { Some(mirror.pair.primary) }
}

/// Returns true on a secondary if the cluster has given up the primary, or the containers on it. While the primary's kernel still answers,
/// they may be shutting down without their daemon, and their last writes are still in its cache.
fn is_abandoned(context: &Context<'_>, mirror: &Mirror, links: &[Link], inflow: &InflowWatch) -> bool {
    let cluster = context.cluster;
    let halt_within = if inflow.is_quiet() { HALT_WITHIN } else { BUSY_HALT_WITHIN };
    let is_connected = links.iter().all(|link| matches!(link, Link::Connected { .. }));
    let has_had_time = |user: &Alloc| {
        let grace = cluster.runnables.get(&user.version.hash).map(|it| it.container().stop.grace);
        user.status.since.after(grace.unwrap_or_default()).after(halt_within) <= context.now
    };
    let is_lost = |user: &Alloc| user.status.phase == Phase::Lost && (!is_connected || has_had_time(user));
    mirror.is_in_sync()
        && mirror.pair.primary != context.node
        && (mirror.is_primary_given_up
            || mirror.volume_ids().any(|id| cluster.volume_users(&id).any(|(user, _)| is_lost(user))))
}

/// A secondary connects only after its leftovers are gone, because they may have the stamp of the new copy. They can't be removed
/// while they have a device.
fn unless_leftovers(context: &Context<'_>, mirror: &Mirror, states: &[CopyState], action: Action) -> Action {
    let is_waiting = matches!(action, Action::Connect | Action::Resume)
        && mirror.pair.primary != context.node
        && context.cluster.leftovers.iter().any(|it| it.node == context.node && mirror.has(&it.volume));
    if !is_waiting {
        action
    } else if states.iter().any(|state| state.device.is_some()) {
        Action::Stop
    } else {
        Action::Wait
    }
}

fn report_change(context: &Context<'_>, mirror: &Mirror, report: MirrorReport) -> Option<Operation> {
    let is_primary = mirror.pair.primary == context.node;
    let known = if is_primary { &mirror.primary_report } else { &mirror.secondary_report };
    (*known != report)
        .then(|| Operation::write(MirrorCommand::Report { id: mirror.id, node: context.node, report }))
}

fn copied_percent(mirror: &Mirror, states: &[CopyState]) -> Option<u8> {
    let is_connected = |it: &CopyState| it.device.is_some_and(|it| matches!(it.link, Link::Connected { .. }));
    if !states.iter().all(is_connected) {
        return None;
    }
    let total = mirror.volumes.values().fold(0_u64, |sum, it| sum.saturating_add(it.size.0));
    let remaining = states.iter().fold(0_u64, |sum, it| sum.saturating_add(it.remaining.0));
    let percent = total.saturating_sub(remaining).saturating_mul(100).checked_div(total)?;
    u8::try_from(percent / PROGRESS_STEP_PERCENT * PROGRESS_STEP_PERCENT).ok()
}

const fn phase_name(mirror: &Mirror) -> &'static str {
    match mirror.pair.phase {
        MirrorPhase::InSync => "in sync",
        MirrorPhase::Copying => "copying",
        MirrorPhase::Left | MirrorPhase::Alone | MirrorPhase::Ready | MirrorPhase::Ahead => "not connected",
    }
}
