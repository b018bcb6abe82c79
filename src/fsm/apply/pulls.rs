//! Remembers the images that were pulled for services before their first deploy. A project's origin has those of the others.

use std::collections::BTreeMap;

use mill_model::limits::{PROJECTS_WITH_PULLS_MAX, WORKLOADS_PER_PROJECT_MAX};
use mill_model::{ImageRef, ProjectName, WorkloadName};

use crate::{Cluster, CommandOutput};

impl Cluster {
    pub fn pulled_images(&self, project: &ProjectName) -> BTreeMap<WorkloadName, ImageRef> {
        self.pulls
            .iter()
            .find(|(own, _)| own == project)
            .map(|(_, images)| images.clone())
            .unwrap_or_default()
    }

    pub(super) fn record_pulls(
        &mut self,
        project: ProjectName,
        mut images: BTreeMap<WorkloadName, ImageRef>,
    ) -> CommandOutput {
        for (name, image) in self.pulled_images(&project) {
            if images.len() < WORKLOADS_PER_PROJECT_MAX {
                images.entry(name).or_insert(image);
            }
        }
        self.forget_pulls(&project, |_| true);
        self.pulls.push_back((project, images));
        if self.pulls.len() > PROJECTS_WITH_PULLS_MAX {
            self.pulls.pop_front();
        }
        CommandOutput::Plain
    }

    pub(crate) fn forget_pulls(&mut self, project: &ProjectName, is_meant: impl Fn(&WorkloadName) -> bool) {
        let rest = self.pulls.iter().cloned().map(|(own, mut images)| {
            images.retain(|name, _| own != *project || !is_meant(name));
            (own, images)
        });
        self.pulls = rest.filter(|(_, images)| !images.is_empty()).collect();
    }
}
