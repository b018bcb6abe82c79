//! Finds what a purge of a project deletes, the time at which a preview is purged, and the tokens that may undo a purge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mill_model::adoption::Adoption;
use mill_model::choices::ServicePort;
use mill_model::compose::ProjectOrigin;
use mill_model::limits::PURGED_NAMES_MAX;
use mill_model::spec::defaults::UPDATE_DEADLINE;
use mill_model::{ImageId, ProjectName, SecretId, Timestamp, TokenId, VolumeId};

use crate::level::{BACKUP_HISTORY, PURGE_RECORDS};
use crate::{Cluster, DeployKind, Secret};

/// Purged projects whose settings are kept. Each takes a few KB.
const PURGED_PROJECTS_MAX: usize = 256;

/// The things of a project that outlive its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectData {
    pub volumes: Vec<VolumeId>,
    pub secrets: Vec<SecretId>,
    /// Its pushed images, except those that another project runs.
    pub images: Vec<ImageId>,
    /// Its hosts that have an ordered certificate, and no route of another project.
    pub certificates: Vec<String>,
}

/// The end of one use of a project's name. A later token may be for another tenant, who must not get the earlier data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Purge {
    pub at: Timestamp,
    pub first_later_token: TokenId,
}

/// The settings that a purge has removed. They return with the project's data, which a closed port may protect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgedProject {
    pub at: Timestamp,
    pub origin: Option<ProjectOrigin>,
    pub adoption: Option<Adoption>,
}

impl Cluster {
    /// Returns the time of the project's last purge before this token was created.
    pub fn purge_before(&self, project: &ProjectName, token: TokenId) -> Option<Timestamp> {
        let mut purges = self.purges.get(project)?.iter();
        purges.rfind(|purge| purge.first_later_token <= token).map(|purge| purge.at)
    }

    /// Hides the secrets that a purge before this token has kept for backups, unless the project runs with them again.
    /// No entry may be applied to the copy.
    pub fn without_earlier_secrets(self: Arc<Self>, token: TokenId) -> Arc<Self> {
        let mut seen = Arc::clone(&self);
        for (id, secret) in self.secrets() {
            let purged_at = id.scope.project().and_then(|project| self.purge_before(project, token));
            let is_earlier = |at| secret.versions.get(&secret.latest).is_some_and(|newest| newest.at <= at);
            if purged_at.is_some_and(is_earlier) && self.secret_users(id).is_empty() {
                let hidden = Secret { purged: Some(secret.latest), ..Secret::clone(secret) };
                Arc::make_mut(&mut seen).secrets.insert(id.clone(), Arc::new(hidden));
            }
        }
        seen
    }

    /// Removes a project's origin and adoption, and keeps them for a revert or a restore.
    pub(crate) fn purge_settings(&mut self, project: &ProjectName) {
        let is_kept = self.level >= BACKUP_HISTORY && !self.is_preview(project);
        let origin = self.origins.remove(project);
        let adoption = self.adoptions.remove(project);
        if !is_kept || origin.is_none() && adoption.is_none() {
            return;
        }

        // The images that it names are deleted. The data of an earlier purge may return too.
        let mut origin = origin.map(|origin| ProjectOrigin { images: BTreeMap::new(), ..origin });
        let earlier = self.purged_projects.remove(project);
        if let Some(origin) = &mut origin {
            keep_choices(origin, earlier.as_ref().and_then(|it| it.origin.as_ref()));
        }
        let adoption = adoption.or(earlier.and_then(|it| it.adoption));
        self.purged_projects.insert(project.clone(), PurgedProject { at: self.time, origin, adoption });

        if self.purged_projects.len() > PURGED_PROJECTS_MAX
            && let Some((_, oldest)) =
                self.purged_projects.iter().map(|(name, it)| (it.at, name.clone())).min()
        {
            self.purged_projects.remove(&oldest);
        }
    }

    /// Lists the ports that were closed before a purge, and have been published since without `--open-port`. They would serve
    /// the data that returns.
    pub fn ports_reopened_since_purge(&self, project: &ProjectName) -> BTreeSet<ServicePort> {
        let mut ports = BTreeSet::new();
        let earlier = self.purged_projects.get(project).and_then(|it| it.origin.as_ref()?.choices.as_ref());
        let (Some(earlier), Some(present)) = (earlier, self.projects.get(project)) else { return ports };
        let deployed = present.spec();
        for spec in self.open_deploys(project).map(|deploy| &*deploy.target).chain([&deployed]) {
            ports.extend(ServicePort::all(spec).map(|(port, _)| port));
        }
        let opened = self.choices(project).open_ports;
        ports.retain(|port| earlier.closed_ports.contains(port) && !opened.contains(port));
        ports
    }

    pub(crate) fn restore_settings(&mut self, project: &ProjectName) {
        let Some(PurgedProject { origin, adoption, .. }) = self.purged_projects.remove(project) else {
            return;
        };
        if let Some(present) = self.origins.get_mut(project) {
            let opened = present.choices.as_ref().map(|it| it.open_ports.clone()).unwrap_or_default();
            keep_choices(present, origin.as_ref());
            if let Some(choices) = &mut present.choices {
                choices.closed_ports.retain(|port| !opened.contains(port));
                choices.open_ports = opened;
            }
        } else if let Some(origin) = origin {
            self.origins.insert(project.clone(), origin);
        }
        if let Some(adoption) = adoption {
            self.adoptions.entry(project.clone()).or_insert(adoption);
        }
        self.note_change_to_save();
    }

    pub(crate) fn record_purge(&mut self, project: &ProjectName) {
        if self.level < PURGE_RECORDS {
            return;
        }
        // An earlier purge matters only to the tokens that were created between it and the next one.
        let mut purges = self.purges.get(project).cloned().unwrap_or_default();
        purges.retain(|purge| {
            self.tokens.values().any(|token| self.purge_before(project, token.id) == Some(purge.at))
        });
        purges.push(Purge { at: self.time, first_later_token: self.next_token });
        self.purges.insert(project.clone(), purges);

        if self.purges.len() > PURGED_NAMES_MAX {
            let oldest = self.purges.iter().min_by_key(|(_, purges)| purges.last().map(|purge| purge.at));
            if let Some(name) = oldest.map(|(name, _)| name.clone()) {
                self.purges.remove(&name);
            }
        }
    }

    pub fn is_preview(&self, project: &ProjectName) -> bool {
        self.origins.get(project).is_some_and(|origin| origin.preview.is_some())
    }

    pub fn project_data(&self, project: &ProjectName) -> ProjectData {
        let volumes = self.volumes.iter().filter(|(id, volume)| id.project == *project && !volume.is_deleted);
        let secrets = self.secrets().filter(|(id, _)| id.scope.project() == Some(project));
        let foreign_uses = self.image_uses().filter(|(_, user)| user.project != *project);
        let used: BTreeSet<ImageId> = foreign_uses.map(|(id, _)| id).collect();
        let images = self.images.keys().filter(|id| id.repository.project == *project && !used.contains(id));
        ProjectData {
            volumes: volumes.map(|(id, _)| id.clone()).collect(),
            secrets: secrets.map(|(id, _)| id.clone()).collect(),
            images: images.cloned().collect(),
            certificates: self.own_hosts_with_certificates(project),
        }
    }

    /// Returns what the expiry of a preview deletes. A volume that stays may be useless without the passwords, so they stay too.
    pub(crate) fn preview_data(&self, project: &ProjectName) -> ProjectData {
        let mut data = self.project_data(project);
        let preview = self.origins.get(project).and_then(|origin| origin.preview.as_ref());
        let all = data.volumes.len();
        data.volumes.retain(|id| preview.is_none_or(|preview| !preview.kept_volumes.contains(&id.name)));
        if data.volumes.len() < all {
            data.secrets.clear();
        }
        data
    }

    fn own_hosts_with_certificates(&self, project: &ProjectName) -> Vec<String> {
        let history = self.projects.get(project).into_iter().flat_map(|project| &project.history);
        let routes = history.flat_map(|past| &past.target.services).flat_map(|service| &service.routes);
        let domains = self.origins.get(project).into_iter().flat_map(|origin| &origin.domains);
        let mut hosts: BTreeSet<&String> =
            routes.map(|route| &route.host).chain(domains.map(|domain| &domain.host)).collect();
        for (host, _) in self.routes_elsewhere(project).keys() {
            hosts.remove(host);
        }
        let is_ordered = |host: &&String| {
            let known = self.certificates.hosts.get(*host);
            known.is_some_and(|known| known.issued.as_ref().is_none_or(|issued| !issued.is_own))
        };
        hosts.into_iter().filter(is_ordered).cloned().collect()
    }

    /// Returns the time at which a preview is removed. A deploy postpones it, because its new expiry is recorded only after it has
    /// begun. It doesn't do so for long, or canaries that are never promoted would keep the preview for ever.
    pub fn expiry(&self, project: &ProjectName) -> Option<Timestamp> {
        let recorded = self.origins.get(project)?.preview.as_ref()?.expires_at?;
        let open = self.deploys.values().filter(|deploy| {
            deploy.project == *project && deploy.outcome.is_none() && deploy.kind != DeployKind::Undeploy
        });
        Some(open.map(|deploy| deploy.created_at.after(UPDATE_DEADLINE)).fold(recorded, Timestamp::max))
    }
}

/// Adds what an earlier use of the name has left out of its deploys.
fn keep_choices(origin: &mut ProjectOrigin, earlier: Option<&ProjectOrigin>) {
    let Some(earlier) = earlier.and_then(|it| it.choices.as_ref()) else { return };
    let choices = origin.choices.get_or_insert_default();
    choices.open_ports.retain(|port| !earlier.closed_ports.contains(port));
    choices.closed_ports.extend(earlier.closed_ports.iter().cloned());
    choices.skips_override |= earlier.skips_override;
    choices.skips_env_file |= earlier.skips_env_file;
}
