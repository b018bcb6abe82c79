//! Completes the request of a deploy from the facts. No other step of planning changes a request.
//!
//! # Why
//! This step isn't pure, because two parts of a request depend on the cluster's dry run of the parts before them: the grants that
//! are missing, and the containers that `--no-start` stops.

use mill_api::Api;
use mill_api::plan::Plan as Forecast;

use crate::deployment::Deployment;
use crate::deployment::grants::OfferedGrant;
use crate::error::ProjectError;
use crate::facts::Facts;
use crate::intent::{ComposeOptions, DeployOptions, Goal, Intent};
use crate::policy::Audience;
use crate::subjects::{containers, links};

/// A request that lacks only the images that are still to be built.
pub(crate) struct CompletedRequest {
    pub(crate) deployment: Deployment,
    /// The grants in the request that an admin has yet to agree to.
    pub(crate) grants: Vec<OfferedGrant>,
    /// The cluster's dry run of the request. A run and a restart have none.
    pub(crate) forecast: Option<Result<Forecast, ProjectError>>,
}

/// Sets the run actions of `--no-start` again. A build may have changed which containers are replaced.
pub async fn revise_after_builds(
    api: &Api,
    intent: &Intent,
    deployment: &mut Deployment,
) -> Result<(), ProjectError> {
    match intent.goal {
        Goal::Compose(own) if own.no_start => add_run_actions(api, own, &intent.options, deployment).await,
        _ => Ok(()),
    }
}

pub(crate) async fn complete(
    api: &Api,
    intent: &Intent,
    facts: &Facts,
    mut deployment: Deployment,
) -> Result<CompletedRequest, ProjectError> {
    facts.builds.add_to(&mut deployment.request);

    let mut grants = vec![];
    if intent.goal.is_update() {
        add_deployed_state(intent, facts, &mut deployment);

        if intent.audience == Audience::Terminal {
            grants = deployment.missing_grants(api, intent.is_on_node).await?;
            deployment.request.grants.extend(grants.iter().map(|offered| offered.grant.clone()));
        }
        if let Goal::Compose(own) = intent.goal {
            add_run_actions(api, own, &intent.options, &mut deployment).await?;
        }
        if let Some(choices) = &facts.proposal.choices {
            deployment.choose(choices.clone());
        }
        if intent.options.move_data {
            deployment.request.copied_directories = facts.moves.sources();
        }
    }

    let mut forecast = None;
    if intent.goal.is_update() || intent.goal == Goal::Adopt {
        forecast = Some(deployment.forecast(api).await);
    }
    Ok(CompletedRequest { deployment, grants, forecast })
}

/// Adds the parts of a request that depend on the deployed project.
fn add_deployed_state(intent: &Intent, facts: &Facts, deployment: &mut Deployment) {
    let request = &mut deployment.request;
    request.keep.extend(facts.orphans.iter().cloned());
    facts.versions.add_to(request);

    if intent.goal.keeps_secrets()
        && let Some(deployed) = &facts.deployed
    {
        request.secrets.retain(|name, _| deployed.pins().all(|pin| pin.secret.name != *name));
        request.no_recreate |= facts.has_outdated_secrets;
    }
    if facts.has_auto_updates {
        deployment.respect_auto_updates();
    }

    // This comes after the orphans, because it depends on the services that the deploy leaves out.
    links::record(deployment, &facts.secret_links);
}

/// Says which containers `mill compose up` starts, or `mill compose create` leaves stopped.
async fn add_run_actions(
    api: &Api,
    own: ComposeOptions,
    options: &DeployOptions,
    deployment: &mut Deployment,
) -> Result<(), ProjectError> {
    if !deployment.has_run_actions() {
        return Ok(());
    }

    if own.renews_anonymous_volumes && containers::renews_in_deploy(deployment) {
        deployment.request.renew_volumes =
            containers::anonymous_volumes(deployment, options).into_values().collect();
    }
    deployment.request.no_recreate |= own.no_recreate;
    deployment.request.actions.clear();

    let mut deployed = api.services().await?;
    deployed.retain(|service| service.workload.project == deployment.spec.name);
    deployment.request.actions = if own.no_start {
        containers::stops(api, deployment, &deployed).await?
    } else {
        containers::starts(deployment, &deployed, options)
    };
    Ok(())
}
