//! Lists the operations on a mirrored project, and carries out their steps as the command line and the API would.

use std::sync::Arc;

use mill_control::leader::availability::requirements;
use mill_control::leader::mirrors::switch_target;
use mill_control::leader::transfers::{choose_node, group_of, new_transfer, pass_over};
use mill_control::leader::{DownNodes, forecast};
use mill_drivers_storage::disk::Crash;
use mill_fsm::transfer::TransferKind;
use mill_fsm::{Cluster, Command, DataCommand, DeployKind};
use mill_model::availability::Availability;
use mill_model::{AllocId, Bytes, NodeId, ProjectName, ProjectSpec, RunAction, TaskSpec, VolumeId};

use super::protection::Exception;
use crate::daemon::raft::Proposer;
use crate::environment::database::set_store;
use crate::environment::shop::{self, DATA};
use crate::environment::user::begin;
use crate::world::log::note;
use crate::world::{SimResult, World, broken};

/// A request that was sent to a former leader is repeated after 10 s. The cluster looks as if it were at rest meanwhile.
const GROWTH_RESTS: u8 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Update,
    AddVolume,
    AddService,
    /// Gives one service `availability: normal`.
    ExemptService,
    /// Adds a scheduled task that mounts volumes and a directory, runs it, and takes it away again.
    AddDump,
    DeployNeighbour,
    RunTask,
    StopAndStart,
    RunWhileDown,
    Grow,
    GrowWithoutRoom,
    Resize,
    Restore,
    Switch,
    /// Moves the volumes to a node that has no copy.
    MoveAway,
    Drain,
    Reboot,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    SetStore,
    /// Deploys the present config.
    Deploy,
    RunDump,
    RemoveDump,
    DeployNeighbour,
    Run(RunAction),
    Down,
    RunTask,
    /// Fills [`DATA`] to this percentage.
    Fill(u64),
    /// Fails unless [`DATA`] has free space again after so many further rests.
    ExpectGrowth(u8),
    FillDisk(NodeId),
    FreeDisks,
    BackUp,
    Restore,
    Switch,
    MoveAway,
    Drain(NodeId),
    DrainForReboot(NodeId),
    Reboot(NodeId),
    Resume(NodeId),
}

impl Operation {
    pub(crate) const ALL: &[Self] = &[
        Self::Update,
        Self::AddVolume,
        Self::AddService,
        Self::ExemptService,
        Self::AddDump,
        Self::DeployNeighbour,
        Self::RunTask,
        Self::StopAndStart,
        Self::RunWhileDown,
        Self::Grow,
        Self::GrowWithoutRoom,
        Self::Resize,
        Self::Restore,
        Self::Switch,
        Self::MoveAway,
        Self::Drain,
        Self::Reboot,
    ];
}

impl World {
    /// Changes the config for an operation, and lists its steps.
    pub(super) fn plan_operation(&mut self, cluster: &Cluster, operation: Operation) -> SimResult {
        let Some(pair) = cluster.mirror_of(&data()?).map(|mirror| mirror.pair) else {
            return broken(format!("{DATA} has no mirror"));
        };
        let secondary = pair.secondary.unwrap_or(pair.primary);
        let nodes = self.nodes();
        let any = self.dice.pick(&nodes).copied().unwrap_or(secondary);
        let node = *self.dice.pick(&[pair.primary, secondary, any]).unwrap_or(&any);

        let operator = self.operator()?;
        let shop = &mut operator.shop;
        match operation {
            Operation::Update => shop.version += 1,
            Operation::AddVolume => shop.extra_volumes += 1,
            Operation::AddService => shop.queue = shop.queue.or(Some(Availability::High)),
            Operation::ExemptService => shop.queue = shop.queue.map(|_| Availability::Normal),
            Operation::AddDump => {
                shop.dump_node = cluster.nodes.get(&pair.primary).map(|it| it.facts.name.clone());
            }
            Operation::Resize => shop.extra_size = Bytes(shop.extra_size.0 * 2),
            _ => {}
        }
        operator.steps = steps_of(operation, node, secondary).into();
        Ok(())
    }

    pub(super) fn take_step(&mut self, cluster: &Cluster, step: Step) -> SimResult {
        note!(self, "======== the operator takes the step {step:?}");
        self.schedule_fault()?;
        self.visit_any();
        match step {
            Step::Fill(percent) => self.fill(cluster, percent),
            Step::ExpectGrowth(rests) => self.expect_growth(cluster, rests),
            Step::FillDisk(node) => {
                self.visit(node);
                self.here.is_volume_disk_full = true;
                Ok(())
            }
            Step::FreeDisks => {
                self.on_each(|world| world.here.is_volume_disk_full = false);
                Ok(())
            }
            Step::Reboot(node) => self.reboot(cluster, node),
            _ => match self.command_for(cluster, step)? {
                Some(command) => self.propose(command, Proposer::User),
                None => Ok(()),
            },
        }
    }

    /// Returns `None` if Mill would refuse the step.
    fn command_for(&mut self, cluster: &Cluster, step: Step) -> SimResult<Option<Command>> {
        let id = data()?;
        Ok(match step {
            Step::SetStore => Some(set_store()),
            Step::Deploy | Step::RemoveDump => {
                let shop = &mut self.operator()?.shop;
                shop.dump_node.take_if(|_| step == Step::RemoveDump);
                let spec = shop.spec();
                self.admit(cluster, DeployKind::Deploy, spec)?
            }
            Step::DeployNeighbour => {
                let replicas = u32::try_from(self.dice.between(1, 6)).unwrap_or(1);
                self.admit(cluster, DeployKind::Deploy, shop::neighbour(replicas))?
            }
            Step::Run(action) => cluster.projects.get(&id.project).map(|project| {
                let services = project.services.keys().cloned().collect();
                begin(DeployKind::RunState { action, services }, project.spec(), false)
            }),
            Step::Down => {
                let spec = ProjectSpec { name: id.project, services: vec![], tasks: vec![] };
                Some(begin(DeployKind::Undeploy, spec, false))
            }
            Step::RunTask => shop::one_off().map(|spec| self.spawn(id.project, spec)),
            Step::RunDump => {
                let tasks = cluster.projects.get(&id.project).map(|project| project.spec().tasks);
                tasks.and_then(|mut tasks| tasks.pop()).map(|spec| self.spawn(id.project, spec))
            }
            Step::BackUp => Some(DataCommand::RequestBackup(id).into()),
            Step::Restore | Step::Switch | Step::MoveAway => self.transfer(cluster, step)?,
            Step::Drain(node) | Step::DrainForReboot(node) => {
                self.allow_for_node(cluster, node)?;
                let full = Command::DrainNode { node, drains: true };
                Some(if step == Step::Drain(node) { full } else { Command::DrainStateless(node) })
            }
            Step::Resume(node) => Some(Command::DrainNode { node, drains: false }),
            Step::Fill(_) | Step::ExpectGrowth(_) | Step::FillDisk(_) | Step::FreeDisks | Step::Reboot(_) => {
                None
            }
        })
    }

    fn spawn(&mut self, project: ProjectName, spec: TaskSpec) -> Command {
        let id = AllocId::derive(&spec.name, self.dice.draw());
        Command::SpawnTask { id, project, spec: Arc::new(spec), by: "user".to_owned() }
    }

    /// Refuses a deploy as the API does: if it doesn't fit, or would break a requirement.
    fn admit(
        &mut self,
        cluster: &Cluster,
        kind: DeployKind,
        target: Option<ProjectSpec>,
    ) -> SimResult<Option<Command>> {
        let Some(target) = target.map(Arc::new) else { return broken("the config is invalid") };
        let none = DownNodes::new();
        let steps = cluster.preview(&target, kind.clone(), &[].into());
        let fits = forecast(cluster, &none, &target, &steps).values().all(|it| it.unplaceable.is_none());
        let losses = requirements::broken_by(cluster, &none, &self.voters(), &target, &steps);
        if !fits || !losses.is_empty() {
            note!(self, "the deploy is refused; it fits: {fits}, {losses:?}");
            return Ok(None);
        }

        self.operator()?.protection.follow_config(&target);
        Ok(Some(begin(kind, Arc::unwrap_or_clone(target), false)))
    }

    fn transfer(&mut self, cluster: &Cluster, step: Step) -> SimResult<Option<Command>> {
        let id = data()?;
        let Some(volume) = cluster.volumes.get(&id) else { return broken(format!("{id} is gone")) };
        let mut volumes = group_of(cluster, &id);
        let (to, kind, exception) = if step == Step::Switch {
            let Some(to) = switch_target(cluster, &DownNodes::new(), &id) else { return Ok(None) };
            (to, TransferKind::Move { from: volume.node, is_for_drain: false }, Exception::Switch)
        } else if step == Step::MoveAway {
            let has_copy = |node| cluster.mirror_of(&id).is_none_or(|mirror| mirror.pair.has(node));
            let veto = |node| pass_over(has_copy(node));
            let Ok(to) = choose_node(cluster, &DownNodes::new(), (&id.project, &volumes), veto) else {
                return Ok(None);
            };
            (to, TransferKind::Move { from: volume.node, is_for_drain: false }, Exception::Maintenance)
        } else {
            let Some(backup) = volume.backups.last.as_ref().map(|it| it.id.clone()) else { return Ok(None) };
            let saved = self.volumes.backups.get(&backup).map(|it| &it.volumes);
            volumes
                .retain(|name, _| saved.is_some_and(|it| it.contains_key(&VolumeId::new(&id.project, name))));
            (volume.node, TransferKind::Restore { backup }, Exception::Restore)
        };

        self.operator()?.protection.allow(exception);
        let transfer = new_transfer(cluster.next_transfer(self.wall()), (id.project, volumes), to, kind);
        Ok(Some(DataCommand::BeginTransfer(transfer).into()))
    }

    fn fill(&mut self, cluster: &Cluster, percent: u64) -> SimResult {
        let id = data()?;
        if cluster.volume_users(&id).next().is_none() {
            return Ok(());
        }
        let stamp = cluster.volumes.get(&id).and_then(|volume| volume.stamp());
        let Some(usage) = self.volumes.usage.get_mut(&(id, stamp)) else {
            return broken(format!("{DATA} was never measured"));
        };
        usage.used = usage.used.max(Bytes(usage.size.0 / 100 * percent));
        if percent >= mill_model::limits::VOLUME_NEARLY_FULL_PERCENT {
            self.operator()?.protection.allow(Exception::GrowthWithoutRoom);
        }
        Ok(())
    }

    fn expect_growth(&mut self, cluster: &Cluster, rests: u8) -> SimResult {
        let id = data()?;
        let Some(volume) = cluster.volumes.get(&id) else { return broken(format!("{id} is gone")) };
        let has_room = self.machine(volume.node).is_some_and(|machine| !machine.is_volume_disk_full);
        let usage = self.volumes.usage.get(&(id, volume.stamp()));
        let Some(usage) = usage.filter(|it| has_room && it.used.0 > it.size.0 / 2) else { return Ok(()) };
        let Some(rests) = rests.checked_sub(1) else {
            return broken(format!("{DATA} hasn't grown: {usage:?}"));
        };
        self.operator()?.steps.push_front(Step::ExpectGrowth(rests));
        Ok(())
    }

    /// The machine shuts down in order, and boots again.
    fn reboot(&mut self, cluster: &Cluster, node: NodeId) -> SimResult {
        self.allow_for_node(cluster, node)?;
        self.operator()?.protection.allow(Exception::MissingVoter);
        self.visit(node);
        self.stop_mirrors();
        self.die(Crash::Forgetful)
    }

    fn allow_for_node(&mut self, cluster: &Cluster, node: NodeId) -> SimResult {
        if cluster.mirrors.values().any(|mirror| mirror.pair.has(node)) {
            self.operator()?.protection.allow(Exception::Maintenance);
        }
        Ok(())
    }
}

pub(super) fn data() -> SimResult<VolumeId> {
    DATA.parse().map_or_else(|_| broken("the volume's name is invalid"), Ok)
}

/// `node` is any one, and often one of the mirror's.
fn steps_of(operation: Operation, node: NodeId, secondary: NodeId) -> Vec<Step> {
    match operation {
        Operation::Update
        | Operation::AddVolume
        | Operation::AddService
        | Operation::ExemptService
        | Operation::Resize => vec![Step::Deploy],
        Operation::AddDump => vec![Step::Deploy, Step::RunDump, Step::RemoveDump],
        Operation::DeployNeighbour => vec![Step::DeployNeighbour],
        Operation::RunTask => vec![Step::RunTask],
        Operation::StopAndStart => vec![Step::Run(RunAction::Stop), Step::Run(RunAction::Start)],
        Operation::RunWhileDown => vec![Step::Down, Step::RunTask, Step::Deploy],
        Operation::Grow => vec![Step::Fill(75), Step::ExpectGrowth(GROWTH_RESTS)],
        Operation::GrowWithoutRoom => {
            vec![
                Step::FillDisk(secondary),
                Step::Fill(75),
                Step::Fill(90),
                Step::ExpectGrowth(GROWTH_RESTS),
                Step::FreeDisks,
            ]
        }
        Operation::Restore => vec![Step::BackUp, Step::Restore],
        Operation::Switch => vec![Step::Switch],
        Operation::MoveAway => vec![Step::MoveAway],
        Operation::Drain => vec![Step::Drain(node), Step::Resume(node)],
        Operation::Reboot => vec![Step::DrainForReboot(node), Step::Reboot(node), Step::Resume(node)],
    }
}
