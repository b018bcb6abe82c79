//! Finds the lowest level that understands a command.

use mill_model::compose::ProjectOrigin;
use mill_model::node::NodeFacts;
use mill_model::{AllocStatus, Failure, Issuer, Role, Roles, SettingsChange};

use super::specs::{project_level, task_level};
use super::{
    ACCESS_RULES, ADOPTION_RECORDS, ADOPTIONS, APPLICATIONS, AUTO_UPDATES, AVAILABILITY, BACKUP_HISTORY,
    BACKUP_PAUSES, BACKUP_SETS, BUILDERS, CERTIFICATE_SOURCES, CHOICES, CLEAN_TASKS, COMMITS, CONTAINER_IPV6,
    CONTAINER_NETWORK, DATA_ORIGINS, DELETIONS, DEPLOY_BACKUPS, DNS_PROVIDERS, DOCKER_LIFECYCLE,
    DOMAIN_OWNERSHIP, DOMAINS, GRANTS, HOST_OWNERS, JOIN_USES, JOINT_DRAINS, KEPT_SECRETS, LINK_TARGETS,
    LOCAL_MOVES, LOG_RETENTION, LOST_TASKS, MAINTENANCE, MESH_KEYS, MIRROR_CHANGES, MIRRORS, MONITORING,
    NODE_TIMEOUT, OLDEST, ORIGINS, OWNERSHIP, PRESENCE, PREVIEWS, PRIVILEGES, PROJECT_CHANGES,
    PROJECT_PATTERNS, PROJECT_ROLLBACKS, PROJECT_UPDATES, PROXIES, PULLS, PUSHED_IMAGES, REBALANCE,
    REGISTRY_COPIES, REHEARSALS, REMOTE_VOLUMES, REMOVALS, RENEWALS, REPLACEMENTS, RESTORED_MACHINES,
    REVOCATIONS, ROTATED_KEYS, ROUTES, RUN_ACTIONS, RUN_STATES, SEALED_CA_KEY, SECRET_UPDATES,
    SHARED_VOLUMES, SHIPPING, STANDBYS, STATELESS_DRAINS, TIMELINE, TRANSFERS, TRIALS, VOLUMES, ZONES,
    highest,
};
use crate::alloc::StopReason;
use crate::backup::StoreSchedule;
use crate::command::Command;
use crate::deploy::{DeployKind, StepReason};
use crate::domain::DomainChange;
use crate::image_update::{ImageCheck, UpdateStage};
use crate::mirror::MirrorCommand;
use crate::presence::Presence;
use crate::{DataCommand, NewDeploy};

impl Command {
    /// The lowest level that understands it. A leader doesn't propose what is above its cluster's.
    #[expect(clippy::too_many_lines, reason = "a table of all commands")]
    pub fn level(&self) -> u32 {
        match self {
            Self::AdvanceStep { reason: Some(StepReason::RollbackFailed { .. }), .. } => PROJECT_ROLLBACKS,
            Self::BeginDeploy(deploy) => deploy.level(),
            Self::ApplyProject(change) => change
                .deploy
                .level()
                .max(PROJECT_CHANGES)
                .max(change.origin.as_ref().map_or(OLDEST, origin_level)),
            Self::AdvanceTrial(..)
            | Self::AdvanceStep { reason: Some(StepReason::TakenBackWith { .. }), .. } => TRIALS,
            Self::SpawnTask { spec, .. } => task_level(spec),
            Self::Rehearse(..) => REHEARSALS,
            Self::Observe(_) => TIMELINE,
            Self::StartAllocs(_) => REPLACEMENTS,
            Self::SetMaintenance(..) => MAINTENANCE,
            Self::RecordPulls(..) => PULLS,
            Self::RecordImageCheck(_, _, check) => check_level(check),
            Self::DeployNewerImage(_, tags, _) if tags.len() > 1 => PROJECT_UPDATES,
            Self::DeployNewerImage(..) => AUTO_UPDATES,
            Self::ChangeDomain(_, DomainChange::Claim(..) | DomainChange::Updating(_)) => DOMAIN_OWNERSHIP,
            Self::ChangeDomain(..) => DOMAINS,
            Self::HoldRegistryImage { .. } => REGISTRY_COPIES,
            Self::SetAdoptions(_) => ADOPTION_RECORDS,
            Self::SetOrigin(_, origin) => origin_level(origin),
            Self::PurgeProject { keeps_secrets: true, .. } => KEPT_SECRETS,
            Self::PurgeProject { .. } | Self::ExpireProject(_) => PREVIEWS,
            Self::UpdateSecret { .. } => SECRET_UPDATES,
            Self::DrainStateless(_) => STATELESS_DRAINS,
            Self::DrainNodes(_) => JOINT_DRAINS,
            Self::ReportRoundTrips(..) => ZONES,
            Self::SetShipping(_) => SHIPPING,
            Self::ResealValues(new) if new.shipping.is_some() => SHIPPING,
            Self::Notify(_) => MONITORING,
            Self::ResealValues(new) if !new.receivers.is_empty() => MONITORING,
            Self::CreateToken(new) if !new.grant.is_unlimited() => GRANTS,
            Self::CreateToken(new) if !new.role.wildcards().is_empty() => PROJECT_PATTERNS,
            Self::CreateToken(new) if new.role == Role::Metrics => MONITORING,
            Self::Data(command) => command.level(),
            Self::ResealValues(new) if new.provider.is_some() => REMOTE_VOLUMES,
            Self::ResealValues(new) if new.backup_store.is_some() => TRANSFERS,
            Self::EndRevocation { .. } => REVOCATIONS,
            Self::ResetVolume(_) | Self::AdoptVolume { .. } => SHARED_VOLUMES,
            Self::AddImage(_) | Self::HoldImage { .. } | Self::DeleteImage(_) => PUSHED_IMAGES,
            Self::AdvanceStep { reason: Some(StepReason::Deadline { obstacle: Some(_), .. }), .. } => {
                APPLICATIONS
            }
            Self::ChangeSettings(change) => settings_level(change),
            Self::RegisterNode(facts) => facts_level(facts),
            Self::SetIssuer { issuer, .. } => issuer_level(issuer),
            Self::AddCertificate(_) | Self::RemoveCertificate { .. } | Self::ScheduleRenewal { .. } => {
                CERTIFICATE_SOURCES
            }
            Self::AdmitNode(new) if new.token.is_some() => JOIN_USES,
            Self::CreateToken(new) if new.uses.is_some() => JOIN_USES,
            Self::DeleteVolume(_) | Self::ForgetVolume(_) => VOLUMES,
            Self::BeginRebalance { .. } | Self::MoveReplica(_) | Self::EndRebalance(_) => REBALANCE,
            Self::StopAllocs { reason: StopReason::Moved, .. } => REBALANCE,
            Self::SetAcmeAccount { .. } | Self::FinishOrder(_) => ROUTES,
            Self::ResealValues(new) if !new.certificates.is_empty() => ROUTES,
            Self::RotateKeys(_) | Self::ResealValues(_) => ROTATED_KEYS,
            Self::AdmitNode(new) if new.facts.tls_key.is_some() => ROTATED_KEYS,
            Self::AdmitNode(new) if !new.facts.mesh_keys.is_empty() => MESH_KEYS,
            Self::Bootstrap { level, .. } | Self::RaiseLevel(level) => *level,
            Self::AdmitNode(_) | Self::LabelNode { .. } | Self::DrainNode { .. } | Self::RemoveNode(_) => 3,
            Self::ReportAllocs { statuses, .. } if statuses.iter().any(ended_with_its_node) => LOST_TASKS,
            Self::AdvanceStep {
                reason: Some(StepReason::AllocFailed { failure: Failure::NodeDown, .. }),
                ..
            } => LOST_TASKS,
            Self::CreateToken(new) if new.role == Role::Join => 3,
            Self::RotateCa { sealed_key: Some(_), .. } => SEALED_CA_KEY,
            Self::Audited { command, .. } => command.level(),
            _ => OLDEST,
        }
    }
}

fn check_level(check: &ImageCheck) -> u32 {
    let has_more = check.newer.iter().any(|it| {
        !it.task_images.is_empty() || !it.same_as.is_empty() || matches!(it.stage, UpdateStage::Suspect(_))
    });
    if has_more { PROJECT_UPDATES } else { AUTO_UPDATES }
}

fn facts_level(facts: &NodeFacts) -> u32 {
    highest([
        (PROJECT_UPDATES, facts.offer.architecture.is_some()),
        (MIRROR_CHANGES, facts.offer.large_sectors),
        (MIRRORS, facts.offer.mirrors),
        (CONTAINER_NETWORK, !facts.offer.used_networks.is_empty()),
        (APPLICATIONS, !facts.offer.is_empty()),
        (PRIVILEGES, !facts.allowed.is_empty()),
        (ROTATED_KEYS, facts.tls_key.is_some()),
        (MESH_KEYS, !facts.mesh_keys.is_empty()),
        (3, facts.roles != Roles::default()),
    ])
}

fn issuer_level(issuer: &Issuer) -> u32 {
    highest([
        (DNS_PROVIDERS, issuer.dns_provider.is_some()),
        (CERTIFICATE_SOURCES, issuer.external_account.is_some() || issuer.dns_hook.is_some()),
        (ROUTES, true),
    ])
}

fn origin_level(origin: &ProjectOrigin) -> u32 {
    highest([
        (DATA_ORIGINS, origin.clean_task.is_some()),
        (RUN_ACTIONS, origin.env_file.is_some()),
        (CHOICES, origin.choices.is_some()),
        (GRANTS, !origin.reserved_hosts.is_empty()),
        (LINK_TARGETS, origin.link_targets.is_some()),
        (OWNERSHIP, origin.own_volumes.is_some() || origin.application.is_some()),
        (ORIGINS, true),
    ])
}

impl NewDeploy {
    /// Returns the lowest level that understands the deploy.
    pub fn level(&self) -> u32 {
        let own = highest([
            (BACKUP_HISTORY, !self.awaited_backups.is_empty()),
            (DEPLOY_BACKUPS, !self.backups.is_empty()),
            (RENEWALS, !self.renewed.is_empty()),
            (RUN_ACTIONS, matches!(self.kind, DeployKind::Up { .. })),
            (RUN_ACTIONS, self.target.tasks.iter().any(|task| self.kind.run_action(&task.name).is_some())),
            (REMOVALS, self.kind == DeployKind::Remove),
            (RUN_STATES, matches!(self.kind, DeployKind::RunState { .. })),
            (COMMITS, self.commit.is_some()),
            (DOCKER_LIFECYCLE, self.grace.is_some()),
            (TRIALS, self.watch.is_some()),
            (HOST_OWNERS, self.deployer_projects.is_some()),
        ]);
        own.max(project_level(&self.target))
    }
}

impl DataCommand {
    fn level(&self) -> u32 {
        match self {
            Self::DismissBackupProblems(_)
            | Self::RestoreProject(_)
            | Self::EraseSecrets(_)
            | Self::ReviveSecrets(_) => BACKUP_HISTORY,
            Self::ReportBackup { result: Ok(saved), .. } if saved.interval_days.is_some() => BACKUP_HISTORY,
            Self::SetSchedule(schedule) if !schedule.rehearsed.is_empty() => REHEARSALS,
            Self::SetSchedule(schedule) if keeps_history(schedule) => BACKUP_HISTORY,
            Self::SetStore(Some(store)) if keeps_history(&store.schedule) => BACKUP_HISTORY,
            Self::CancelBackup(_)
            | Self::StateSaved(_)
            | Self::StorePruned(_)
            | Self::SetSchedule(_)
            | Self::StoreVerified(_)
            | Self::FailRecovery(..) => BACKUP_SETS,
            Self::ForgetDeletion(..) | Self::RestoreSecrets(_) => DELETIONS,
            Self::AssignVolume(..) => ADOPTIONS,
            Self::Discard(_) => AVAILABILITY,
            Self::ReportBackup { result: Ok(saved), .. } if saved.pause.is_some() => BACKUP_PAUSES,
            Self::BeginEpoch { .. } => RESTORED_MACHINES,
            Self::ReportPresence(report) if report.presence == Presence::Outdated => RESTORED_MACHINES,
            Self::ReportPresence(_) => PRESENCE,
            Self::Standby(..) => STANDBYS,
            Self::Mirror(
                MirrorCommand::Merge { .. }
                | MirrorCommand::Shrink { .. }
                | MirrorCommand::AdvanceGrowth { .. }
                | MirrorCommand::GiveUp { .. }
                | MirrorCommand::EndWait(_)
                | MirrorCommand::ReportRoom(..),
            ) => MIRROR_CHANGES,
            Self::Mirror(_) => MIRRORS,
            Self::BeginTransfer(new) if new.from() == Some(new.to) => LOCAL_MOVES,
            Self::BeginTransfer(new) if !new.origins.is_empty() => DATA_ORIGINS,
            Self::BeginTransfer(new) if new.clean_task.is_some() => CLEAN_TASKS,
            Self::BeginTransfer(new) if new.is_failover() => STANDBYS,
            Self::BeginTransfer(new) if new.from().is_none() && new.volumes.len() > 1 => BACKUP_SETS,
            Self::Cloud(_) => REMOTE_VOLUMES,
            _ => TRANSFERS,
        }
    }
}

fn keeps_history(schedule: &StoreSchedule) -> bool {
    !schedule.tiers.is_empty() || schedule.protected_days.is_some()
}

fn settings_level(change: &SettingsChange) -> u32 {
    highest([
        (LOG_RETENTION, change.log_retention_seconds.is_some() || change.log_bytes.is_some()),
        (CONTAINER_NETWORK, change.container_network.is_some()),
        (BUILDERS, change.builder.is_some()),
        (CONTAINER_IPV6, change.container_ipv6.is_some()),
        (NODE_TIMEOUT, change.node_timeout_seconds.is_some()),
        (ACCESS_RULES, change.isolate.is_some()),
        (PROXIES, change.trusted_proxies.is_some()),
        (REBALANCE, true),
    ])
}

fn ended_with_its_node(status: &AllocStatus) -> bool {
    status.last_end.as_ref().is_some_and(|end| end.failure == Some(Failure::NodeDown))
}
