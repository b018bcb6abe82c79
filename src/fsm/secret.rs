//! Stores secrets in the replicated state: encrypted, in versions, with a count of their users.
//!
//! # Why
//! - **A new value changes nothing that runs.** Services name the version that they run with ([`Pin`]) in their spec.
//!   So the version is part of their hash, a rollback restores the old one, and a container that is started again
//!   years later gets the same value.
//! - **Named versions are kept.** These are the versions named by a running service or task, by a deploy on its way
//!   or by the history. Of the others the newest few are kept. A secret that is used can't be deleted.
//! - **A number is never reused** while anything names a version: a deleted secret keeps its last number, and nothing
//!   else, until the history has forgotten it. Otherwise a rollback could run with another value than it names.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use mill_model::{AllocId, ContainerSpec, DeployId, NodeId, Pin, SecretId, Timestamp, Workload};

use crate::cluster::Cluster;

/// A secret with the versions that are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Secret {
    /// The number of its last version.
    pub latest: u32,
    /// By number. None: it was deleted, and the history still names it.
    pub versions: OrdMap<u32, SecretVersion>,
    /// The last version that a purge has deleted, while that can be undone. See [`crate::deletion`].
    pub purged: Option<u32>,
}

impl Secret {
    fn exists(&self) -> bool {
        !self.versions.is_empty() && self.purged != Some(self.latest)
    }
}

/// One value that a secret had or has.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretVersion {
    /// Sealed to the cluster's key.
    pub sealed: Arc<[u8]>,
    pub at: Timestamp,
    pub by: String,
    /// True if the value is encrypted with the previous cluster key.
    pub has_old_key: bool,
}

impl fmt::Debug for SecretVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sealed, at, by, has_old_key: _ } = self;
        write!(f, "{} sealed bytes of {at} by {by}", sealed.len())
    }
}

/// User of a secret, which would lack it after a deletion.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretUser {
    /// A service or task runs with it, or can.
    Workload(Workload),
    /// A deploy waits or is under way that brings it or goes back to it.
    Deploy(DeployId),
    /// An alloc of an earlier version hasn't ended.
    Alloc(AllocId),
}

impl fmt::Display for SecretUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Workload(workload) => write!(f, "{workload}"),
            Self::Deploy(deploy) => write!(f, "deploy #{deploy}"),
            Self::Alloc(alloc) => write!(f, "{alloc}"),
        }
    }
}

impl Cluster {
    /// All secrets, sealed.
    pub fn secrets(&self) -> impl Iterator<Item = (&SecretId, &Arc<Secret>)> {
        self.secrets.iter().filter(|(_, secret)| secret.exists())
    }

    /// A secret, sealed.
    pub fn secret(&self, id: &SecretId) -> Option<&Arc<Secret>> {
        self.secrets.get(id).filter(|secret| secret.exists())
    }

    /// The numbers continue after a deletion or a purge, because the earlier versions may still be stored.
    pub fn next_secret_version(&self, id: &SecretId) -> u32 {
        let retained = self.retained_versions(id).next_back().map_or(0, |pin| pin.version);
        self.secrets.get(id).map_or(0, |secret| secret.latest).max(retained).saturating_add(1)
    }

    /// The version of a secret that a pin names.
    pub fn sealed(&self, pin: &Pin) -> Option<&SecretVersion> {
        self.secrets.get(&pin.secret)?.versions.get(&pin.version)
    }

    /// Returns everything that runs with a secret or is about to. Allocs are listed only if their service or task no
    /// longer uses it.
    pub fn secret_users(&self, id: &SecretId) -> BTreeSet<SecretUser> {
        let users: BTreeSet<_> =
            self.used_pins().filter(|(pin, _)| pin.secret == *id).map(|(_, user)| user).collect();
        let is_news = |user: &SecretUser| match user {
            SecretUser::Alloc(id) => self
                .allocs
                .get(id)
                .is_none_or(|alloc| !users.contains(&SecretUser::Workload(alloc.workload.clone()))),
            SecretUser::Workload(_) | SecretUser::Deploy(_) => true,
        };
        users.iter().filter(|user| is_news(user)).cloned().collect()
    }

    /// Secrets that containers on a node run with, or ran with as far as the state has them still.
    pub fn secrets_used_on(&self, node: NodeId) -> BTreeSet<&SecretId> {
        let runnables = self.allocs_on(node).filter_map(|alloc| self.runnables.get(&alloc.version.hash));
        runnables.flat_map(|runnable| &runnable.container().pins).map(|pin| &pin.secret).collect()
    }

    /// Versions that something may be started with, and what.
    pub(crate) fn used_pins(&self) -> impl Iterator<Item = (&Pin, SecretUser)> {
        self.of_projects()
            .chain(self.of_open_deploys())
            .chain(self.of_live_allocs())
            .chain(self.of_waiting_spawns())
    }

    fn of_projects(&self) -> impl Iterator<Item = (&Pin, SecretUser)> {
        self.projects.values().flat_map(|project| {
            let services = project.services.iter().map(|(name, service)| (name, &service.spec.container));
            let tasks = project.tasks.iter().map(|(name, task)| (name, &task.spec.container));
            services.chain(tasks).flat_map(move |(name, container)| {
                let workload = Workload { project: project.name.clone(), name: name.clone() };
                container.pins.iter().map(move |pin| (pin, SecretUser::Workload(workload.clone())))
            })
        })
    }

    fn of_open_deploys(&self) -> impl Iterator<Item = (&Pin, SecretUser)> {
        let open = self.deploys.values().filter(|deploy| deploy.outcome.is_none());
        open.flat_map(|deploy| {
            let before = deploy.before.values().flat_map(|service| &service.spec.container.pins);
            deploy.target.pins().chain(before).map(move |pin| (pin, SecretUser::Deploy(deploy.id)))
        })
    }

    /// Those whose version no project's text has any more too: they may be started again until they end.
    fn of_live_allocs(&self) -> impl Iterator<Item = (&Pin, SecretUser)> {
        let with_pins: Vec<_> =
            self.runnables_with_pins().map(|(hash, container)| (*hash, container)).collect();
        let live = self.allocs.values().filter(|alloc| alloc.is_live());
        // Most clusters' most services have none: allocs aren't even looked at then.
        let live = live.take(if with_pins.is_empty() { 0 } else { usize::MAX });
        live.flat_map(move |alloc| {
            let container = with_pins.iter().find(|(hash, _)| *hash == alloc.version.hash);
            let pins = container.map(|(_, container)| container.pins.as_slice()).unwrap_or_default();
            pins.iter().map(move |pin| (pin, SecretUser::Alloc(alloc.id.clone())))
        })
    }

    fn of_waiting_spawns(&self) -> impl Iterator<Item = (&Pin, SecretUser)> {
        self.waiting_spawns().flat_map(|spawn| {
            let runnable = self.runnables.get(&spawn.hash);
            let pins = runnable.map(|runnable| runnable.container().pins.as_slice()).unwrap_or_default();
            pins.iter().map(|pin| (pin, SecretUser::Alloc(spawn.id.clone())))
        })
    }

    fn runnables_with_pins(&self) -> impl Iterator<Item = (&mill_model::SpecHash, &ContainerSpec)> {
        let containers = self.runnables.iter().map(|(hash, runnable)| (hash, runnable.container()));
        containers.filter(|(_, container)| !container.pins.is_empty())
    }

    /// Versions that anything names, the history too.
    pub(crate) fn named_pins(&self) -> BTreeSet<&Pin> {
        let past = self.projects.values().flat_map(|project| &project.history);
        let past = past.flat_map(|past| past.target.pins());
        let runnable = self.runnables_with_pins().flat_map(|(_, container)| &container.pins);
        self.used_pins().map(|(pin, _)| pin).chain(past).chain(runnable).collect()
    }
}
