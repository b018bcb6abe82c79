//! Decides which services keep the image that their tag meant when it was last pulled or deployed.

use mill_api::Api;
use mill_local::image::digest_of;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{ImageRef, WorkloadName};

use crate::deployment::Deployment;
use crate::error::ProjectError;

/// The rule for resolving the tag of an image again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullPolicy {
    /// Resolve every tag again.
    Always,
    /// Resolve only tags that are new to their service.
    Missing,
    /// Use only the images that the project or this machine has.
    Never,
    /// Follow each service's `pull_policy`.
    Policy,
}

#[derive(Debug, Default, Clone, Copy)]
pub struct Pull {
    pub option: Option<PullPolicy>,
    /// True if a service without `pull_policy` keeps its image, as under Docker.
    pub keeps_by_default: bool,
}

impl Pull {
    /// Returns the policy for a service. `Policy` means that neither the option nor the file has one.
    pub(crate) fn policy(self, pull_policy: &str) -> PullPolicy {
        match (self.option, pull_policy) {
            (Some(option), _) if option != PullPolicy::Policy => option,
            (_, "") => PullPolicy::Policy,
            (_, "missing" | "if_not_present") => PullPolicy::Missing,
            (_, "never") => PullPolicy::Never,
            _ => PullPolicy::Always,
        }
    }

    fn keeps(self, pull_policy: &str) -> bool {
        match self.policy(pull_policy) {
            PullPolicy::Always => false,
            PullPolicy::Missing | PullPolicy::Never => true,
            PullPolicy::Policy => self.keeps_by_default,
        }
    }
}

/// Returns the tag of an adopted image that Docker had under this name, and that came from no registry.
pub fn adopted_tag(name: &ImageRef) -> Option<String> {
    Some(format!("docker-{:.12}", digest_of(name.to_string().as_bytes()).ok()?.hex()))
}

impl Deployment {
    /// Lists the adopted images whose names the file still has. In a registry, such a name may be a stranger's.
    pub(crate) fn adopted_images(&self) -> Vec<(WorkloadName, ImageRef)> {
        let adopted = self.spec.workloads().filter_map(|(name, container, _)| {
            let known = self.compose.as_ref()?.model.deployed().images.get(name)?;
            (known.registry == CLUSTER_REGISTRY && known.tag == adopted_tag(&container.image))
                .then(|| (name.clone(), known.clone()))
        });
        adopted.collect()
    }

    /// Returns true if a service has `auto-update`, and the cluster knows that setting.
    pub(crate) async fn has_auto_updates(&self, api: &Api) -> Result<bool, ProjectError> {
        if self.spec.services.iter().all(|service| service.auto_update.is_none()) {
            return Ok(false);
        }
        Ok(api.project_state(&self.spec.name).await?.is_some_and(|state| !state.lacks_project_updates))
    }

    /// Tells the cluster which images the user has asked for by name, and which only by their tags.
    pub(crate) fn respect_auto_updates(&mut self) {
        self.request.pinned.extend(self.overridden.iter().cloned());
        self.request.skips_refused_images = self.pull.option != Some(PullPolicy::Always);
    }

    /// Pins the images that are kept, and has the cluster resolve the others. It must come before the builds.
    pub fn choose_images(&mut self, pull: Pull) {
        self.pull = pull;
        let Some(project) = &self.compose else { return };
        self.request.images.retain(|name, _| self.overridden.contains(name));
        if pull.option != Some(PullPolicy::Always) {
            for (name, image) in self.adopted_images() {
                self.request.images.entry(name).or_insert(image);
            }
        }
        let kept = project.model.summaries().into_iter().filter(|service| pull.keeps(&service.pull_policy));
        for name in kept.map(|service| service.name).filter(|name| !self.overridden.contains(name)) {
            let Some((_, container, _)) = self.spec.workloads().find(|(own, ..)| **own == name) else {
                continue;
            };
            let has_same_tag = |known: &&ImageRef| known.unpinned() == container.image;
            let known = project.model.deployed().images.get(&name).filter(has_same_tag);
            // An image that is built or pushed to the cluster has no registry to pull it from.
            if let Some(known) = known.filter(|known| known.registry != CLUSTER_REGISTRY) {
                self.request.images.insert(name, known.clone());
            }
        }
    }
}
