//! Plans a change of a project: what a deploy, a run, a restart or an adoption would do, and what its user should know first.
//!
//! The caller reads a project's files into a [`Deployment`], and states its [`Intent`]. [`plan()`] then takes three steps:
//!
//! 1. `facts` reads the checkout and the cluster. It doesn't change the request.
//! 2. `request` completes the request from the facts, and gets the cluster's dry run of it.
//! 3. `plan` makes a [`Plan`] of both, without I/O: the request, the images to build, the [`Step`]s before the deploy, and the
//!    [`Finding`]s.
//!
//! One table, [`rule`], says for each kind of finding and each [`Audience`] whether a command notes it, warns, asks or refuses.
//!
//! # Folders
//! | folder | subject |
//! |---|---|
//! | [`subjects`] | one module for each subject of a plan, with its facts and findings |
//! | [`images`] | the images that have to be built or uploaded |
//! | [`deployment`] | the request, and the local files that are sent with it |
//!
//! # What it leaves out
//! - The terminal. It parses no arguments, prints nothing and asks nothing. `mill-cli` shows a plan, asks its question, and gives
//!   each [`ProjectError`] its hint and exit code.
//! - Changes. It builds no image and writes nothing to the cluster; `mill-cli` applies a plan.
//! - Guards. The cluster checks a request again, whichever client sends it.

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
