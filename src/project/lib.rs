//! Plans a change of a project, without a terminal.

pub mod cluster;
pub mod deployment;
mod error;
mod facts;
mod finding;
pub mod images;
mod intent;
mod plan;
mod policy;
mod request;
pub mod subjects;

use mill_api::Api;

pub use self::deployment::Deployment;
pub use self::error::ProjectError;
use self::facts::Facts;
pub use self::finding::{Finding, FindingKind};
pub use self::intent::{ComposeOptions, DeployOptions, Goal, Intent, Orphans};
pub use self::plan::{Plan, Step};
pub use self::policy::{Action, Audience, Level, rule};
pub use self::request::revise_after_builds;

/// Plans a change of a project. It changes nothing in the checkout or in the cluster.
pub async fn plan(api: &Api, intent: &Intent, deployment: Deployment) -> Result<Plan, ProjectError> {
    let facts = Box::pin(Facts::read(api, intent, &deployment)).await?;
    let request = Box::pin(request::complete(api, intent, &facts, deployment)).await?;
    Plan::new(intent, facts, request)
}
