//! Filters the state by the access rights of a user.
//!
//! # Why
//! The access rights of a deployer aren't checked at each place that shows something: there are many such places, and
//! a forgotten check is a leak. Instead, answers to a deployer are made from a state without the other projects. So
//! no list, no name, no suggestion for a misspelt name and no number of a deploy reveals others.
//!
//! Nodes stay, with their reserved resources: all users share the machines.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use mill_model::mirror::MirrorKey;
use mill_model::{ProjectName, Role};

use crate::cluster::Cluster;
use crate::event::{Event, EventKind};
use crate::index::OnNode;
use crate::keys::SharedKeys;
use crate::mirror::Mirror;
use crate::notify::Receiver;
use crate::timeline::Notice;

impl Cluster {
    /// Returns the part of the state that `role` may see: all of it, or a copy without the projects that the role has
    /// no access to.
    ///
    /// Only an admin's state contains tokens, the audit log and the registries' logins. The copy is for display only:
    /// its derived sums are those of the whole state, and no entry may be applied to it.
    pub fn visible_to(self: &Arc<Self>, role: &Role) -> Arc<Self> {
        if *role == Role::Admin {
            return Arc::clone(self);
        }
        let mut seen = self.as_ref().clone();
        seen.tokens.clear();
        seen.purges.clear();
        seen.purged_projects.clear();
        seen.audit.clear();
        seen.once.clear();
        seen.registries.clear();
        Arc::make_mut(&mut seen.certificates).account = None;
        Arc::make_mut(&mut seen.certificates).external_key = None;
        Arc::make_mut(&mut seen.certificates).dns_key = None;
        Arc::make_mut(&mut seen.certificates).revocations.clear();
        seen.leftovers.clear();
        for (id, mirror) in &self.mirrors {
            seen.mirrors.insert(*id, Mirror { key: MirrorKey::default(), ..mirror.clone() });
        }
        if let Some(store) = &mut seen.backup_store {
            store.sealed = Arc::default();
            // They may name other projects' volumes and images.
            store.status.saved = Default::default();
            store.status.verified.failures.retain(|failure| {
                failure.volume.as_ref().map_or(role.only().is_none(), |id| role.sees(&id.project))
            });
        }
        if let Some(provider) = &mut seen.provider {
            provider.sealed = Arc::default();
        }
        if let Some(shipping) = &mut seen.shipping {
            shipping.sealed = Arc::default();
        }
        let without_address =
            |receiver| Receiver { sealed: Arc::default(), announced: Arc::default(), ..receiver };
        seen.receivers = seen.receivers.into_iter().map(|(name, it)| (name, without_address(it))).collect();
        seen.ca_key = None;
        seen.keys = SharedKeys::default();
        if role.only().is_some() {
            seen.keep_projects(&|project| role.sees(project));
        }
        Arc::new(seen)
    }

    /// Returns the projects of a scoped role: those that it names, and the existing ones that its patterns match.
    pub fn projects_in_scope(&self, role: &Role) -> Option<BTreeSet<ProjectName>> {
        let mut projects = role.named_projects()?;
        projects.extend(self.projects.keys().filter(|project| role.sees(project)).cloned());
        Some(projects)
    }

    fn keep_projects(&mut self, sees: &dyn Fn(&ProjectName) -> bool) {
        self.receivers.clear();
        self.projects = kept(&self.projects, |name, _| sees(name));
        self.origins = kept(&self.origins, |name, _| sees(name));
        self.adoptions = kept(&self.adoptions, |name, _| sees(name));
        self.storage = kept(&self.storage, |name, _| sees(name));
        self.deploys = kept(&self.deploys, |_, deploy| sees(&deploy.project));
        self.allocs = kept(&self.allocs, |_, alloc| sees(&alloc.workload.project));
        self.spawns = kept(&self.spawns, |_, spawn| sees(&spawn.workload.project));
        self.ended = kept(&self.ended, |_, alloc| sees(&alloc.workload.project));
        self.by_workload = kept(&self.by_workload, |workload, _| sees(&workload.project));
        let mine = |on_node: &OnNode| {
            let mut mine = on_node.clone();
            mine.allocs = kept(&on_node.allocs, |_, alloc| sees(&alloc.workload.project));
            mine
        };
        self.by_node = self.by_node.iter().map(|(node, on_node)| (*node, mine(on_node))).collect();
        // A shared one may be used by every project; who does so shows only in projects.
        self.secrets = kept(&self.secrets, |id, _| id.scope.project().is_none_or(sees));
        self.retained_secrets =
            kept(&self.retained_secrets, |pin, _| pin.secret.scope.project().is_none_or(sees));
        self.backup_watches = kept(&self.backup_watches, |id, _| sees(&id.project));
        self.rehearsals = kept(&self.rehearsals, |name, _| sees(name));
        self.verified_starts = kept(&self.verified_starts, |name, _| sees(name));
        if let Some(store) = &mut self.backup_store {
            store.schedule.rehearsed.retain(sees);
        }
        self.addresses = kept(&self.addresses, |workload, _| sees(&workload.project));
        self.former_addresses =
            self.former_addresses.iter().filter(|(workload, _)| sees(&workload.project)).cloned().collect();
        self.volumes = kept(&self.volumes, |id, _| sees(&id.project));
        self.mirrors = kept(&self.mirrors, |_, mirror| sees(&mirror.project));
        self.written_paths =
            self.written_paths.iter().filter(|(project, _)| sees(project)).cloned().collect();
        self.deletions = kept(&self.deletions, |id, _| sees(&id.project));
        self.former_data = self.former_data.iter().filter(|it| sees(&it.volume.project)).cloned().collect();
        self.pulls = self.pulls.iter().filter(|(project, _)| sees(project)).cloned().collect();
        self.recovery.pending.retain(|id| sees(&id.project));
        self.recovery.failures.retain(|id, _| sees(&id.project));
        self.transfers = kept(&self.transfers, |_, transfer| sees(&transfer.project));
        self.images = kept(&self.images, |id, _| sees(&id.repository.project));
        let hosts = self.routed_hosts().into_iter();
        let names = hosts.flat_map(|host| [Some(host), self.certificates.shown(host).map(|(name, _)| name)]);
        let routed: BTreeSet<String> = names.flatten().map(str::to_owned).collect();
        let is_routed = |name: &String| {
            routed
                .iter()
                .any(|host| host == name || mill_model::route::wildcard_above(host).as_ref() == Some(name))
        };
        self.domains = kept(&self.domains, |name, _| is_routed(name));
        let certificates = Arc::make_mut(&mut self.certificates);
        certificates.hosts = kept(&certificates.hosts, |host, _| routed.contains(host));
        self.prune_runnables();
        self.keep_events(sees);
    }

    /// The domains must be filtered already.
    fn keep_events(&mut self, sees: &dyn Fn(&ProjectName) -> bool) {
        self.oldest_event = Some(self.oldest_event());
        let is_visible = |event: &&Event| match &event.kind {
            EventKind::Notice(Notice { project: None, subject: Some(domain), .. }) => {
                self.domains.contains_key(domain)
            }
            kind => kind.project().is_none_or(sees),
        };
        // Into a new vector: `Vector::retain` corrupts memory (see `.clippy.toml`).
        self.events = self.events.iter().filter(is_visible).cloned().collect();
        self.timeline.notices = self.timeline.notices.iter().filter(is_visible).cloned().collect();
        for incident in self.timeline.incidents.iter_mut() {
            incident.projects.retain(|project, _| sees(project));
        }
    }
}

fn kept<K: Ord + Clone, V: Clone>(map: &OrdMap<K, V>, keep: impl Fn(&K, &V) -> bool) -> OrdMap<K, V> {
    let kept = map.iter().filter(|(key, value)| keep(key, value));
    kept.map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl EventKind {
    /// The project that it happened in, if any.
    pub fn project(&self) -> Option<&ProjectName> {
        match self {
            Self::NodeAdmitted { .. }
            | Self::NodeRegistered { .. }
            | Self::NodeDraining { .. }
            | Self::NodeRemoved { .. } => None,
            Self::DeployChanged { project, .. }
            | Self::CertificateIssued { project, .. }
            | Self::CertificateFailed { project, .. } => Some(project),
            Self::Notice(notice) => notice.project.as_ref(),
            Self::SecretSet { secret, .. } | Self::SecretDeleted { secret, .. } => secret.scope.project(),
            Self::StepChanged { workload, .. }
            | Self::TaskSpawned { workload, .. }
            | Self::TaskCalledOff { workload, .. }
            | Self::AllocPlaced { workload, .. }
            | Self::AllocStopping { workload, .. }
            | Self::AllocChanged { workload, .. } => Some(&workload.project),
        }
    }
}

#[cfg(test)]
mod tests {
    use mill_model::{Projects, limits};

    use super::*;
    use crate::tests::{apply, busy};
    use crate::{Command, Event};

    #[test]
    fn a_deployer_of_one_project_finds_no_trace_of_another() {
        let cluster = Arc::new(busy());
        for (mine, other) in [("shop", "blog"), ("blog", "shop")] {
            let name: ProjectName = mine.parse().unwrap();
            let seen = cluster.visible_to(&Role::Deployer(Projects::Only([name.clone().into()].into())));
            let text = format!("{seen:?}");
            assert!(text.contains(mine) && !text.contains(other), "{text}");
            assert_eq!(seen.projects.get(&name), cluster.projects.get(&name));
            let of =
                |cluster: &Cluster| cluster.deploys.values().filter(|deploy| deploy.project == name).count();
            assert_eq!((of(&seen), seen.deploys.len()), (of(&cluster), of(&cluster)));
            // A stream that knows an event from before the first that it may see has missed nothing.
            assert!(seen.events_after(cluster.events.front().unwrap().id).is_some());
        }
    }

    #[test]
    fn events_are_filtered_rightly_once_the_oldest_are_forgotten() {
        let mut cluster = busy();
        let set = |number: usize| {
            let secret = if number.is_multiple_of(3) { "blog/key" } else { "shop/key" };
            Command::SetSecret { secret: secret.parse().unwrap(), sealed: vec![1], by: String::new() }
        };
        // Forgotten events leave a gap at the front of the vector's first chunk.
        for number in 0..limits::EVENTS_KEPT + 100 {
            apply(&mut cluster, 9, set(number)).unwrap();
        }
        let cluster = Arc::new(cluster);
        let shop: ProjectName = "shop".parse().unwrap();
        let role = Role::Deployer(Projects::Only([shop.clone().into()].into()));
        let of_shop = |event: &&Event| event.kind.project().is_none_or(|project| *project == shop);
        let visible: Vec<Event> = cluster.events.iter().filter(of_shop).cloned().collect();
        for _ in 0..10 {
            assert!(cluster.visible_to(&role).events.iter().eq(&visible));
        }
        assert_eq!(cluster.events.len(), limits::EVENTS_KEPT);
    }

    #[test]
    fn only_an_admin_sees_who_may_do_what() {
        let cluster = Arc::new(busy());
        assert!(!cluster.tokens.is_empty());
        assert!(Arc::ptr_eq(&cluster, &cluster.visible_to(&Role::Admin)));
        for role in [Role::Viewer, Role::Deployer(Projects::All)] {
            let seen = cluster.visible_to(&role);
            assert!(seen.tokens.is_empty() && seen.audit.is_empty() && seen.registries.is_empty());
            assert_eq!((&seen.projects, &seen.events), (&cluster.projects, &cluster.events));
        }
    }
}
