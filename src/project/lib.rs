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
pub mod subjects;

pub use self::deployment::Deployment;
pub use self::error::ProjectError;
pub use self::facts::Facts;
pub use self::finding::{Finding, FindingKind};
pub use self::intent::{ComposeOptions, DeployOptions, Goal, Intent, Orphans};
pub use self::plan::{Plan, Step};
pub use self::policy::{Action, Audience, Level, rule};
