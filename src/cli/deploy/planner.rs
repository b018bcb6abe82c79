//! Reads a project's files, plans, and begins the deploy. If another client has come first, it does all that again.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_api::deploys::DeployRequest;
use mill_api::{Api, ClientError, Code};
use mill_compose::is_pulling;
use mill_model::WorkloadName;
use mill_model::limits::DEPLOYS_WAITING_MAX;
use mill_project::{Audience, Deployment, Goal, Intent, Plan};

use super::apply::BegunDeploy;
use super::review::Review;
use super::{UpOptions, apply};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::{Draft, FileArgs, Format};
use crate::ui::Ui;

/// Plans for one deploy. Of the clients that deploy at once one wins each round, so this many fill the project's queue.
const PLANS_MAX: usize = DEPLOYS_WAITING_MAX + 2;

/// A command that plans, with its options.
#[derive(Clone, Copy)]
pub(crate) struct DeployCommand<'a> {
    pub(crate) invocation: &'a Invocation,
    pub(crate) goal: Goal,
    pub(crate) audience: Audience,
    pub(crate) options: &'a UpOptions,
}

pub(crate) struct Planner<'a> {
    pub(crate) command: DeployCommand<'a>,
    pub(crate) file: &'a FileArgs,
    pub(crate) format: Format,
    pub(crate) watch: Option<Duration>,
}

impl DeployCommand<'_> {
    pub(crate) fn intent(&self) -> Intent {
        Intent {
            goal: self.goal,
            audience: self.audience,
            options: self.options.for_plan(),
            is_on_node: self.invocation.connection().is_on_node(),
            environments: self.invocation.environments().clone(),
            image_stores: self.invocation.shell().image_stores(),
        }
    }
}

impl Planner<'_> {
    /// Converts the files for the project's present state.
    pub(crate) async fn read(&self) -> Result<Draft, CliError> {
        self.read_building(BTreeSet::new()).await
    }

    pub(crate) async fn plan(&self, api: &Api, mut deployment: Deployment) -> Result<Plan, CliError> {
        let unpullable = unpullable(api, &deployment).await;
        if !unpullable.is_empty() {
            deployment = Box::pin(self.read_building(unpullable)).await?.require_state()?;
        }

        Ok(Box::pin(mill_project::plan(api, &self.command.intent(), deployment)).await?)
    }

    /// Plans, asks, and begins the deploy.
    pub(crate) async fn deploy(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        draft: Draft,
    ) -> Result<BegunDeploy, CliError> {
        let mut review = Review::new(self.command.audience, "Deploy anyway?");
        self.deploy_after(ui, api, draft, &mut review).await
    }

    /// As [`Self::deploy`], for a user who has accepted some findings already.
    pub(crate) async fn deploy_after(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        mut draft: Draft,
        review: &mut Review,
    ) -> Result<BegunDeploy, CliError> {
        let mut plans = 1;
        loop {
            let attempt = async {
                let mut plan = self.plan(api, draft.require_state()?).await?;
                review.accept_plan(ui, &mut plan)?;
                Box::pin(apply::deploy(ui, api, &self.command.intent(), plan, review)).await
            };
            match Box::pin(attempt).await {
                Err(error) if plans < PLANS_MAX && error.refusal == Some(Code::Outdated) => {
                    ui.say(&format!("{}; planning again", error.message))?;
                }
                // An image that was built after the question may have other volumes.
                Err(error)
                    if plans < PLANS_MAX
                        && error.refusal == Some(Code::DataAtRisk)
                        && self.command.audience == Audience::Terminal => {}
                result => return result,
            }
            plans += 1;
            draft = self.read().await?;
        }
    }

    async fn read_building(&self, unpullable: BTreeSet<WorkloadName>) -> Result<Draft, CliError> {
        let DeployCommand { invocation, goal, options, .. } = self.command;
        let intent = self.command.intent();
        let mut format = self.format.clone();
        options.change(&mut format)?;
        if let Format::Compose(files) = &mut format {
            files.proposes_choices = intent.proposes_choices();
            files.request.builds = intent.build_policy();
            files.request.unpullable.clone_from(&unpullable);
        }

        let mut draft = Box::pin(self.file.read_format(format, &options.services, invocation)).await?;
        let deployment = &mut draft.deployment;
        options.apply(deployment, goal.follows_docker());
        deployment.unpullable = unpullable;
        deployment.request.watch = self.watch;
        deployment.request.replace = goal == Goal::Deploy { replace: true };
        Ok(draft)
    }
}

/// Lists the services that could be built, and whose images the cluster can't pull.
async fn unpullable(api: &Api, deployment: &Deployment) -> BTreeSet<WorkloadName> {
    let mut unpullable = BTreeSet::new();
    for service in deployment.compose.iter().flat_map(|project| project.model.summaries()) {
        let name = service.name;
        let Some((_, container, _)) = deployment.spec.workloads().find(|(own, ..)| **own == name) else {
            continue;
        };
        if !service.is_built
            || !is_pulling(&service.pull_policy)
            || deployment.request.images.contains_key(&name)
        {
            continue;
        }

        // The dry run of a config with only this image resolves its tag, and records nothing.
        let source = format!("service \"{name}\" {{ image \"{}\"; }}", container.image);
        let probe = DeployRequest::new(source, &deployment.request.file, deployment.spec.name.clone());
        if matches!(api.plan(&probe).await, Err(ClientError::Refused(error)) if error.code == Code::NoImage) {
            unpullable.insert(name);
        }
    }
    unpullable
}
