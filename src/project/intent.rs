//! Says what a command wants to do with a project's files.

use mill_api::names::in_mill;
use mill_compose::{BuildPolicy, Environments};
use mill_model::WorkloadName;

use crate::deployment::pull::PullPolicy;
use crate::images::builds::BuildOptions;
use crate::images::local::ImageStores;
use crate::policy::Audience;

pub struct Intent {
    pub goal: Goal,
    pub audience: Audience,
    pub options: DeployOptions,
    /// True if the command runs on a node, whose paths are then those of this machine.
    pub is_on_node: bool,
    /// The environments that the files define.
    pub environments: Environments,
    pub image_stores: ImageStores,
}

/// The command whose defaults apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// `mill deploy` leaves exited containers alone.
    Deploy { replace: bool },
    /// `mill up` restarts those that have crashed.
    Up,
    /// `mill compose up` restarts all of them, and keeps the images that the project has.
    Compose(ComposeOptions),
    /// `mill compose run` starts one container, and deploys nothing.
    Run,
    /// `mill restart` uploads the files of one service.
    Restart,
    /// `mill adopt` deploys the images and the data that Docker has.
    Adopt,
}

/// The options of `mill up` and `mill compose up` that a plan depends on.
#[derive(Debug, Default, Clone)]
pub struct DeployOptions {
    /// The services that the command names, as they were typed. Without any, it means all.
    pub services: Vec<String>,
    pub no_deps: bool,
    pub pull: Option<PullPolicy>,
    pub build: BuildOptions,
    /// The environment from whose backups a new one starts.
    pub data_from: Option<String>,
    /// True if a node's directories are copied into the volumes that take their place.
    pub move_data: bool,
}

/// The options of `mill compose up` that `mill up` lacks.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ComposeOptions {
    pub orphans: Orphans,
    pub no_start: bool,
    pub no_recreate: bool,
    pub renews_anonymous_volumes: bool,
    /// True if the secrets that services use keep their values. The dependencies of a one-off run are started that way.
    pub keeps_secrets: bool,
}

/// The treatment of the services that the file doesn't define.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Orphans {
    #[default]
    Warn,
    Ignore,
    Remove,
}

impl DeployOptions {
    pub fn names(&self, service: &WorkloadName) -> bool {
        self.services.iter().any(|named| in_mill(named) == service.as_str())
    }
}

impl Goal {
    /// Returns true if the files replace the project's config.
    pub(crate) const fn is_update(self) -> bool {
        matches!(self, Self::Deploy { .. } | Self::Up | Self::Compose(_))
    }

    /// Returns true if the secrets that services use keep their values.
    pub(crate) const fn keeps_secrets(self) -> bool {
        matches!(self, Self::Compose(own) if own.keeps_secrets)
    }

    /// Returns true if images are built and pulled only if they are missing.
    pub const fn follows_docker(self) -> bool {
        matches!(self, Self::Compose(_) | Self::Run)
    }
}

impl Intent {
    pub(crate) const fn build(&self) -> BuildOptions {
        BuildOptions { reuses_latest: self.goal.follows_docker(), ..self.options.build }
    }

    pub fn build_policy(&self) -> BuildPolicy {
        match self.build().policy() {
            BuildPolicy::Missing if self.options.pull == Some(PullPolicy::Always) => BuildPolicy::PullFirst,
            policy => policy,
        }
    }

    /// Returns true if the deploy leaves out what a file for development shouldn't bring to a server.
    pub fn proposes_choices(&self) -> bool {
        self.goal.is_update() && self.audience == Audience::Terminal && !self.is_on_node
    }
}
