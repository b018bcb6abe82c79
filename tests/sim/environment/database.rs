//! Simulates a user with a database: backs it up, restores, moves and deletes its volumes, and cancels these actions.

use std::time::Duration;

use mill_control::leader::disks::next_node;
use mill_control::leader::transfers::{group_of, new_transfer};
use mill_fsm::backup::{BackupStatus, BackupStore, StateSaved, StoreStatus};
use mill_fsm::cloud::{CloudCommand, DiskStep, Provider};
use mill_fsm::transfer::{TransferKind, TransferState, TransferStep};
use mill_fsm::{Cluster, Command, DataCommand, DeployKind};
use mill_model::cloud::{ProviderName, Server};
use mill_model::spec::{StandbyPolicy, UpdateOrder, VolumeKind, VolumeMount};
use mill_model::{
    Bytes, Digest, ImageRef, Millicores, NodeId, ProjectSpec, Resources, ServiceSpec, VolumeId,
};
use mill_volume::new_copy;

use super::Kind;
use super::storage::Content;
use super::user::{begin, name};
use crate::daemon::raft::Proposer;
use crate::world::{Event, SimResult, World};

const PROJECT: &str = "db";

/// Returns true if the user of this seed has a database.
pub(crate) const fn has_database(seed: u64, machines: u64) -> bool {
    if machines > 1 { seed % 2 == 1 } else { seed.is_multiple_of(8) }
}

impl World {
    pub(crate) fn database_user_acts(&mut self) -> SimResult {
        if !self.wild {
            return Ok(());
        }
        let next = self.dice.between(200, 6000);
        self.at(next, Event::DatabaseUser);
        // Some clients go away before they upload.
        if self.dice.percent(70) {
            self.upload()?;
        }
        self.visit_any();
        let Some(daemon) = self.here.daemon.as_ref().filter(|it| it.leader.is_some() || self.is_cluster())
        else {
            return Ok(());
        };
        let cluster = daemon.raft.cluster.clone();
        let command =
            cluster.is_bootstrapped().then(|| self.set_up(&cluster).or_else(|| self.act_on_volume(&cluster)));
        command.flatten().map_or(Ok(()), |command| self.propose(command, Proposer::User))
    }

    /// Does the work of the leader's jobs that volumes wait for: finds the nodes' servers, and saves the state. Also resets
    /// lost volumes, as an operator would.
    pub(crate) fn run_leader_jobs(&mut self) -> SimResult {
        let Some(daemon) = self.here.daemon.as_ref().filter(|daemon| daemon.leader.is_some()) else {
            return Ok(());
        };
        let cluster = &daemon.raft.cluster;
        let servers = cluster.provider.as_ref().and_then(|provider| {
            let servers =
                cluster.nodes.keys().map(|node| (*node, Server { id: node.0, region: "near".to_owned() }));
            Some(servers.collect()).filter(|servers| *servers != provider.servers)
        });
        let status = cluster.backup_store.as_ref().map(|store| &store.status);
        let saved = status
            .filter(|it| it.changes > it.saved.changes)
            .map(|it| StateSaved { changes: it.changes, ..it.saved.clone() });
        let commands = [
            servers.map(|it| CloudCommand::SetServers(it).into()),
            saved.map(|it| DataCommand::StateSaved(it).into()),
            self.lost_volume(cluster).map(Command::ResetVolume),
        ];
        commands.into_iter().flatten().try_for_each(|command| self.propose(command, Proposer::Node))
    }

    /// Does the work of the API for an import that waits for its files.
    fn upload(&mut self) -> SimResult {
        let Some((_, cluster)) = &self.truth else { return Ok(()) };
        let import = cluster
            .active_transfers()
            .find(|it| it.kind == TransferKind::Import && it.state == TransferState::Copying);
        let Some((import, id)) = import.and_then(|it| Some((it, it.volume_ids().next()?))) else {
            return Ok(());
        };
        let (transfer, node, copy) = (import.id, import.to, new_copy(cluster, import, &id));

        self.visit(node);
        if self.here.id != node || self.here.daemon.is_none() {
            return Ok(());
        }
        let content = Content::Written(self.number());
        let content = *self.volumes.uploads.entry(copy.stamp).or_insert(content);
        if !self
            .files_for(&id, copy)
            .is_some_and(|files| files.stage(copy) && files.fill(copy.stamp, content))
        {
            return Ok(());
        }
        self.propose(
            DataCommand::AdvanceTransfer(transfer, TransferStep::Copied(Bytes(1))).into(),
            Proposer::User,
        )
    }

    fn set_up(&mut self, cluster: &Cluster) -> Option<Command> {
        if cluster.backup_store.is_none() {
            return Some(set_store());
        }
        if cluster.provider.is_none() {
            let name = ProviderName::Hetzner;
            let provider =
                Provider { name, endpoint: None, sealed: [1].into(), has_old_key: false, servers: [].into() };
            return Some(CloudCommand::SetProvider(Some(provider)).into());
        }
        let is_deployed = cluster.deploys.values().any(|deploy| deploy.project.as_str() == PROJECT);
        (!is_deployed).then(|| self.deploy_database(1))?
    }

    /// One service has two volumes on its node's disk, mostly with standby copies, the other two cloud volumes.
    fn deploy_database(&mut self, replicas: u32) -> Option<Command> {
        let digest: Digest = format!("sha256:{:064x}", 0).parse().ok()?;
        self.kinds.insert(digest.clone(), Kind::Good);
        let image = "r.test/db:v1".parse::<ImageRef>().ok()?.pinned(digest);
        let size = Some(Bytes(self.dice.between(1, 2) * (10 << 30)));
        let service = |kind: &str| {
            let mut service = ServiceSpec::new(name(kind.to_owned())?, image.clone());
            service.replicas = replicas;
            service.update.order = UpdateOrder::StopFirst;
            service.container.stop.drain = Duration::ZERO;
            service.container.resources = Resources { cpu: Millicores(100), memory: Bytes(64 << 20) };
            for part in ["data", "wal"] {
                let mount = VolumeMount::new(
                    name(format!("{kind}-{part}"))?,
                    format!("/{part}"),
                    VolumeKind::Persistent { size },
                );
                service.container.volumes.push(VolumeMount { cloud: kind == "cloud", ..mount });
            }
            Some(service)
        };
        let mut local = service("local")?;
        if self.dice.percent(70) {
            let every = Duration::from_secs(self.dice.between(2, 10));
            local.standbys.push(StandbyPolicy { volume: name("local-data".to_owned())?, every, node: None });
        }
        let services = vec![service("cloud")?, local];
        let spec = ProjectSpec { name: name(PROJECT.to_owned())?, services, tasks: vec![] };
        Some(begin(DeployKind::Deploy, spec, false))
    }

    fn act_on_volume(&mut self, cluster: &Cluster) -> Option<Command> {
        let ids: Vec<&VolumeId> = cluster.volumes.keys().collect();
        // A user acts first on what a failed node has.
        let is_away = |id: &&VolumeId| {
            cluster.volumes.get(*id).is_some_and(|it| it.is_missing() || self.down_since(it.node).is_some())
        };
        let away: Vec<&VolumeId> = ids.iter().copied().filter(is_away).collect();
        let id = (*self.dice.pick(if away.is_empty() { &ids } else { &away })?).clone();
        let volume = cluster.volumes.get(&id)?;
        let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        let node = *self.dice.pick(&nodes)?;
        let home = Some(volume.node).filter(|home| nodes.contains(home)).unwrap_or(node);
        let transfer_id = cluster.next_transfer(self.wall());
        let transfer = |volumes, to, kind| {
            DataCommand::BeginTransfer(new_transfer(transfer_id, (id.project.clone(), volumes), to, kind))
                .into()
        };
        let standby = volume.standby.as_ref().map(|standby| standby.node);
        Some(match self.dice.below(100) {
            // A user may be wrong about a node being down.
            roll if let Some(to) = standby
                && (roll % 8 == 0
                    || volume.is_missing() && roll % 2 == 0
                    || self.down_since(volume.node).is_some()) =>
            {
                transfer(group_of(cluster, &id), to, TransferKind::Failover { from: volume.node })
            }
            0..35 if volume.is_cloud() => {
                let (group, to) = next_node(cluster, &[].into(), &id, Some(node));
                let is_away = self.down_since(volume.node).is_some();
                cluster.disk_step(
                    group,
                    if is_away { DiskStep::Fence(to.ok()?) } else { DiskStep::Leave(to.ok()?) },
                )
            }
            0..35 => transfer(
                group_of(cluster, &id),
                standby.filter(|_| self.dice.percent(60)).unwrap_or(node),
                TransferKind::Move { from: volume.node, is_for_drain: false },
            ),
            35..60 => DataCommand::RequestBackup(id).into(),
            60..77 => {
                let backup = volume.backups.last.as_ref()?.id.clone();
                let mut volumes = group_of(cluster, &id);
                let saved = &self.volumes.backups.get(&backup)?.volumes;
                volumes.retain(|name, _| saved.contains_key(&VolumeId::new(&id.project, name)));
                let is_verification = self.dice.percent(20) && !volumes.is_empty();
                let kind = if is_verification {
                    TransferKind::Verify { backup }
                } else {
                    TransferKind::Restore { backup }
                };
                transfer(volumes, home, kind)
            }
            77..82 => transfer([(id.name.clone(), volume.size)].into(), home, TransferKind::Import),
            82..88 => DataCommand::AdvanceTransfer(cluster.transfer_of(&id)?.id, TransferStep::Cancel).into(),
            88..90 => DataCommand::CancelBackup(id).into(),
            90..95 => {
                let replicas = u32::from(self.dice.percent(60));
                self.deploy_database(replicas)?
            }
            // The API refuses this while the node may still run a writer.
            _ if self.down_since(volume.node).is_some() => return None,
            _ => Command::ResetVolume(id),
        })
    }
}

/// Returns the command that gives the cluster a backup store.
pub(crate) fn set_store() -> Command {
    let store = BackupStore {
        location: "/store".to_owned(),
        series: "sim".to_owned(),
        sealed: [1].into(),
        has_old_key: false,
        state_backups: BackupStatus::default(),
        former_series: vec![],
        status: StoreStatus::default(),
        schedule: Default::default(),
    };
    DataCommand::SetStore(Some(Box::new(store))).into()
}
