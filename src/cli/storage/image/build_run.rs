//! Holds the state that the builds of one command share.

use mill_api::Api;
use mill_model::{ProjectName, Workload};
use mill_project::images::order::PlannedBuild;

use super::destination::Destination;
use super::push::Upload;
use super::steps::Steps;
use crate::error::CliError;
use crate::ui::Ui;

/// The cluster and the output that the builds of one command share.
pub(super) struct BuildRun<'a, 'ui> {
    pub(super) ui: &'a mut Ui<'ui>,
    pub(super) api: &'a Api,
    pub(super) steps: Steps,
    pub(super) project: ProjectName,
    pub(super) platform: String,
    /// True if all lines of a local builder are printed.
    pub(super) shows_output: bool,
    pub(super) tag: &'static str,
}

impl BuildRun<'_, '_> {
    pub(super) fn show(&mut self, line: &str) {
        if self.shows_output {
            // The end of the step reports a closed output.
            let _ = self.steps.say(self.ui, line);
        } else {
            self.steps.update(line);
        }
    }

    pub(super) fn repository(&self, planned: &PlannedBuild) -> Workload {
        Workload { project: self.project.clone(), name: planned.build.name.clone() }
    }

    /// Chooses the node for an image. The upload has no source until the build has ended.
    pub(super) async fn upload(&self, planned: &PlannedBuild) -> Result<Upload<'static>, CliError> {
        let to = Destination::choose(self.api, &self.api.images().await?, self.repository(planned));
        Ok(Upload { to, tag: self.tag, source: None })
    }
}
