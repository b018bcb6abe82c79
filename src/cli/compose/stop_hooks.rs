//! Reports the `pre_stop` hooks that a command has skipped, or that have failed.

use std::time::Duration;

use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_model::{AllocId, Failure, Phase};

use super::Target;
use super::containers::{Containers, definition, state};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// The running containers that have a `pre_stop` hook.
pub(super) struct StopHooks(Vec<AllocId>);

impl StopHooks {
    pub(super) async fn find(api: &Api, target: &Target<'_>) -> Result<Self, CliError> {
        let Containers { spec, current, .. } = Containers::of(api, &target.project).await?;
        let has_hook = |alloc: &Alloc| {
            definition(spec.as_ref(), &alloc.workload.name).is_some_and(|it| !it.options.pre_stop.is_empty())
        };
        Ok(Self(
            current
                .into_iter()
                .filter(|alloc| state(alloc) == "running" && has_hook(alloc))
                .map(|alloc| alloc.id)
                .collect(),
        ))
    }

    /// Looks at those that have stopped since.
    pub(super) async fn check(
        self,
        ui: &mut Ui<'_>,
        api: &Api,
        target: &Target<'_>,
        grace: Option<Duration>,
    ) -> Result<(), CliError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let Containers { current, others, .. } = Containers::of(api, &target.project).await?;
        for alloc in
            current.iter().chain(&others).filter(|it| it.phase == Phase::Stopped && self.0.contains(&it.id))
        {
            let name = target.container_name(alloc);
            if let Some(Failure::Runtime { detail }) = &alloc.ailment {
                return Err(CliError::new(Exit::Failed, format!("{name} didn't stop cleanly"))
                    .because(detail.clone())
                    .hint("the containers were stopped anyway"));
            }
            if grace == Some(Duration::ZERO) {
                ui.say(&format!(
                    "warning: with a timeout of 0, {name} was killed without its `pre_stop` hook"
                ))?;
            }
        }
        Ok(())
    }
}
