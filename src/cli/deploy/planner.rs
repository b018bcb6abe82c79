//! Reads a project's files, plans, and begins the deploy. If another client has come first, it does all that again.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_api::deploys::DeployRequest;
use mill_api::{Api, ClientError, Code};
use mill_compose::is_pulling;
use mill_model::WorkloadName;
use mill_model::limits::DEPLOYS_WAITING_MAX;

use super::apply;
use super::apply::BegunDeploy;
use super::facts::Facts;
use super::intent::{Goal, Intent};
use super::plan::Plan;
use super::policy::Audience;
use super::review::Review;
use crate::error::CliError;
use crate::source::{Deployment, FileArgs, Format};
use crate::ui::Ui;

/// Plans for one deploy. Of the clients that deploy at once one wins each round, so this many fill the project's queue.
const PLANS_MAX: usize = DEPLOYS_WAITING_MAX + 2;

pub(crate) struct Planner<'a> {
    pub(crate) intent: Intent<'a>,
    pub(crate) file: &'a FileArgs,
    pub(crate) format: Format,
    pub(crate) watch: Option<Duration>,
}

impl Planner<'_> {
    /// Converts the files for the project's present state.
    pub(crate) async fn read(&self) -> Result<Deployment, CliError> {
        self.read_building(BTreeSet::new()).await
    }

    pub(crate) async fn plan(&self, api: &Api, mut deployment: Deployment) -> Result<Plan, CliError> {
        deployment.require_state()?;
        let unpullable = unpullable(api, &deployment).await;
        if !unpullable.is_empty() {
            deployment = self.read_building(unpullable.clone()).await?;
        }
        let facts = Box::pin(Facts::gather(&self.intent, api, deployment)).await?;
        Plan::new(Facts { unpullable, ..facts }, &self.intent)
    }

    /// Plans, asks, and begins the deploy.
    pub(crate) async fn deploy(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: Deployment,
    ) -> Result<BegunDeploy, CliError> {
        let mut review = Review::new(self.intent.audience, "Deploy anyway?");
        self.deploy_after(ui, api, deployment, &mut review).await
    }

    /// As [`Self::deploy`], for a user who has accepted some findings already.
    pub(crate) async fn deploy_after(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        mut deployment: Deployment,
        review: &mut Review,
    ) -> Result<BegunDeploy, CliError> {
        let mut plans = 1;
        loop {
            let attempt = async {
                let mut plan = self.plan(api, deployment).await?;
                plan.submit_to(ui, review)?;
                Box::pin(apply::deploy(ui, api, &self.intent, plan, review)).await
            };
            match Box::pin(attempt).await {
                Err(error) if plans < PLANS_MAX && error.refusal == Some(Code::Outdated) => {
                    ui.say(&format!("{}; planning again", error.message))?;
                }
                // An image that was built after the question may have other volumes.
                Err(error)
                    if plans < PLANS_MAX
                        && error.refusal == Some(Code::DataAtRisk)
                        && self.intent.audience == Audience::Terminal => {}
                result => return result,
            }
            plans += 1;
            deployment = self.read().await?;
        }
    }

    async fn read_building(&self, unpullable: BTreeSet<WorkloadName>) -> Result<Deployment, CliError> {
        let Intent { invocation, goal, options, .. } = self.intent;
        let mut format = self.format.clone();
        options.change(&mut format)?;
        if let Format::Compose(files) = &mut format {
            files.proposes_choices = self.intent.proposes_choices();
            files.request.builds = self.intent.build_policy();
            files.request.unpullable = unpullable;
        }
        let mut deployment = Box::pin(self.file.read_format(format, &options.services, invocation)).await?;
        options.apply(&mut deployment, goal.follows_docker());
        deployment.request.watch = self.watch;
        deployment.request.replace = goal == Goal::Deploy { replace: true };
        Ok(deployment)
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
