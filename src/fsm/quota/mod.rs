//! Keeps a token within its budget, and previews within their share of the cluster's limits.
//!
//! # Why
//! - **The state machine checks them**, so requests that reach several nodes at once can't exceed them together.
//! - **It compares the states before and after a command.** Only growth is refused, so a project that is over a limit can still
//!   be updated, scaled down and removed.

mod usage;

use mill_model::limits::{
    BUDGETED_CPU, BUDGETED_DISK, BUDGETED_MEMORY, BUDGETED_PIDS, BUDGETED_VOLUME, PREVIEW_SHARE_PERCENT,
    PUSHED_IMAGES_MAX, SECRETS_BYTES_MAX, SECRETS_MAX, TASKS_MAX, VOLUMES_MAX,
};
use mill_model::text::space;
use mill_model::{Bytes, Millicores, ProjectName, TokenId, TokenName};
use thiserror::Error;

use self::usage::Usage;
use crate::level::GRANTS;
use crate::{Author, Cluster, Command, DataCommand, Token};

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum QuotaError {
    #[error("the projects of the token `{token}` would have {}, and its budget is {}", resource.amount(*needed), resource.amount(*budget))]
    Budget { token: TokenName, resource: Resource, needed: u64, budget: u64 },
    #[error("previews can't take the cluster above {PREVIEW_SHARE_PERCENT}% of its limit of {0}")]
    PreviewShare(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Cpu,
    Memory,
    Pids,
    Storage,
}

/// The limits that apply to one command.
#[derive(Default)]
pub(crate) struct Quota<'a> {
    token: Option<&'a Token>,
    is_for_preview: bool,
}

struct SharedLimit {
    name: &'static str,
    used: u64,
    most: u64,
}

impl Cluster {
    pub(crate) fn quota_for(&self, author: Option<&Author>, command: &Command) -> Quota<'_> {
        let Some((author, project)) = author.zip(growing_project(command)) else { return Quota::default() };
        if self.level < GRANTS {
            return Quota::default();
        }

        let token = self
            .tokens
            .values()
            .find(|token| token.name.as_str() == author.token && token.role.deploys(project));
        let is_preview = match command {
            Command::ApplyProject(change) if let Some(origin) = &change.origin => origin.preview.is_some(),
            _ => self.is_preview(project),
        };
        // A preview gets its images, volumes and variables before its first deploy.
        let may_become_one = |token: &Token| {
            !self.projects.contains_key(project)
                && token.role.named_projects().is_some_and(|named| !named.contains(project))
        };
        let is_preview_token =
            token.is_some_and(|token| token.grant.max_lifetime.is_some() || may_become_one(token));
        Quota { token, is_for_preview: is_preview || is_preview_token }
    }

    /// Checks a token's storage budget with data that only the nodes know of.
    ///
    /// # Errors
    /// The token's projects and these bytes exceed it.
    pub fn check_storage(&self, token: TokenId, extra: u64) -> Result<(), QuotaError> {
        let Some(token) = self.tokens.values().find(|it| it.id == token) else { return Ok(()) };
        let needed = usage_of(self, token, false).storage().saturating_add(extra);
        match token.grant.storage {
            Some(Bytes(budget)) if needed > budget => Err(QuotaError::Budget {
                token: token.name.clone(),
                resource: Resource::Storage,
                needed,
                budget,
            }),
            _ => Ok(()),
        }
    }

    fn shared_limits(&self) -> [SharedLimit; 6] {
        let limit =
            |name, used: usize, most: usize| SharedLimit { name, used: used as u64, most: most as u64 };
        [
            limit("secrets", self.secrets.len(), SECRETS_MAX),
            limit("bytes in secrets", self.secrets_bytes(), SECRETS_BYTES_MAX),
            limit("pushed images", self.images.len(), PUSHED_IMAGES_MAX),
            limit("tasks", self.spawns.values().filter(|spawn| self.is_open(spawn)).count(), TASKS_MAX),
            limit("service addresses", self.addresses.len(), self.networks.services.hosts().count()),
            SharedLimit {
                name: "volumes",
                used: Usage::of(self, |_| true).volumes,
                most: VOLUMES_MAX as u64,
            },
        ]
    }
}

impl Quota<'_> {
    pub(crate) fn check(&self, before: &Cluster, after: &Cluster) -> Result<(), QuotaError> {
        if let Some(token) = self.token.filter(|token| token.grant.has_budget()) {
            check_budget(token, before, after, false)?;
            check_budget(token, before, after, true)?;
        }
        if self.is_for_preview {
            for (old, new) in before.shared_limits().into_iter().zip(after.shared_limits()) {
                if new.used > old.used.max(new.most * PREVIEW_SHARE_PERCENT / 100) {
                    return Err(QuotaError::PreviewShare(new.name));
                }
            }
        }
        Ok(())
    }
}

impl Resource {
    /// Says how much counts where a config sets no limit.
    pub fn default_rule(self) -> String {
        let amount = match self {
            Self::Cpu => format!("{BUDGETED_CPU} CPU"),
            Self::Memory => self.amount(BUDGETED_MEMORY.0),
            Self::Pids => self.amount(BUDGETED_PIDS.into()),
            Self::Storage => {
                format!(
                    "{}, and a volume without a size as {}",
                    space(BUDGETED_DISK.0),
                    space(BUDGETED_VOLUME.0)
                )
            }
        };
        format!("a container without a limit counts as {amount}")
    }

    fn amount(self, amount: u64) -> String {
        match self {
            Self::Cpu => format!("{} CPUs", Millicores(u32::try_from(amount).unwrap_or(u32::MAX))),
            Self::Memory => format!("{} of memory", space(amount)),
            Self::Pids => format!("{amount} processes"),
            Self::Storage => format!("{} of storage", space(amount)),
        }
    }
}

/// Adds up a token's projects, or the copies of their rehearsals. The copies have the budget a second time, so that they never
/// keep a project from being deployed.
fn usage_of(cluster: &Cluster, token: &Token, of_copies: bool) -> Usage {
    Usage::of(cluster, |it| token.role.deploys(it) && cluster.rehearsal_in(it).is_some() == of_copies)
}

fn check_budget(token: &Token, before: &Cluster, after: &Cluster, of_copies: bool) -> Result<(), QuotaError> {
    let (old, new) = (usage_of(before, token, of_copies), usage_of(after, token, of_copies));
    let grant = &token.grant;
    for (resource, used, needed, budget) in [
        (Resource::Memory, old.memory, new.memory, grant.memory.map(|size| size.0)),
        (Resource::Cpu, old.cpu, new.cpu, grant.cpu.map(|cpu| cpu.0.into())),
        (Resource::Pids, old.pids, new.pids, grant.pids.map(u64::from)),
        (Resource::Storage, old.storage(), new.storage(), grant.storage.map(|size| size.0)),
    ] {
        if let Some(budget) = budget.filter(|budget| needed > used.max(*budget)) {
            return Err(QuotaError::Budget { token: token.name.clone(), resource, needed, budget });
        }
    }
    Ok(())
}

/// Returns the project that a user's command can make larger.
fn growing_project(command: &Command) -> Option<&ProjectName> {
    match command {
        Command::ApplyProject(change) => Some(&change.deploy.project),
        Command::BeginDeploy(deploy) => Some(&deploy.project),
        Command::SpawnTask { project, .. } => Some(project),
        Command::SetSecret { secret, .. } | Command::UpdateSecret { secret, .. } => secret.scope.project(),
        Command::AddImage(image) => Some(&image.id.repository.project),
        Command::Data(DataCommand::BeginTransfer(transfer)) => Some(&transfer.project),
        _ => None,
    }
}
