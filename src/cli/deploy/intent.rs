//! Says what a command wants to do with a project's files.

use mill_compose::BuildPolicy;

use super::UpOptions;
use super::containers::ComposeOptions;
use super::policy::Audience;
use crate::connection::invocation::Invocation;
use crate::source::PullPolicy;
use crate::storage::image::BuildArgs;

#[derive(Clone, Copy)]
pub(crate) struct Intent<'a> {
    pub(crate) invocation: &'a Invocation,
    pub(crate) goal: Goal,
    pub(crate) audience: Audience,
    pub(crate) options: &'a UpOptions,
}

/// The command whose defaults apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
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

impl Goal {
    /// Returns true if the files replace the project's config.
    pub(super) const fn is_update(self) -> bool {
        matches!(self, Self::Deploy { .. } | Self::Up | Self::Compose(_))
    }

    /// Returns true if images are built and pulled only if they are missing.
    pub(super) const fn follows_docker(self) -> bool {
        matches!(self, Self::Compose(_) | Self::Run)
    }
}

impl Intent<'_> {
    pub(super) const fn build(&self) -> BuildArgs {
        if self.goal.follows_docker() { self.options.build.reusing_latest() } else { self.options.build }
    }

    pub(super) fn build_policy(&self) -> BuildPolicy {
        match self.build().policy() {
            BuildPolicy::Missing if self.options.pull == Some(PullPolicy::Always) => BuildPolicy::PullFirst,
            policy => policy,
        }
    }

    /// Returns true if the deploy leaves out what a file for development shouldn't bring to a server.
    pub(super) fn proposes_choices(&self) -> bool {
        self.goal.is_update()
            && self.audience == Audience::Terminal
            && !self.invocation.connection().is_on_node()
    }
}
