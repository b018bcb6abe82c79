//! Runs the commands that a container has for its start and its stop, and sends its stop signal.

use std::time::Duration;

use mill_alloc::Assignment;
use mill_drivers_runtime::containers::ExecOverrides;
use mill_drivers_system::error_chain;
use mill_model::spec::{Hook, defaults};
use mill_model::{Failure, Timings};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::check::Checker;

/// Time for all `post-start` commands of a container. A deploy gives up after the same time by default.
const POST_START_DEADLINE: Duration = defaults::UPDATE_DEADLINE;

impl Checker {
    /// Runs the `post-start` commands. If the program has ended meanwhile, its own exit counts instead of theirs.
    pub(super) async fn post_start(&self, assignment: &Assignment) -> Result<(), Failure> {
        let hooks = &assignment.container.options.post_start;
        match self.run_hooks(hooks, POST_START_DEADLINE, assignment).await {
            Err(reason) if self.runs().await.is_ok() => {
                Err(Failure::Runtime { detail: format!("its post-start command failed: {reason}") })
            }
            _ => Ok(()),
        }
    }

    /// Runs the `pre-stop` commands for at most `grace`.
    pub(super) async fn pre_stop(&self, assignment: &Assignment, grace: Duration) -> Option<Failure> {
        let reason = self.run_hooks(&assignment.container.options.pre_stop, grace, assignment).await.err()?;
        // The command may be the one that shuts the program down, and end with it.
        self.runs().await.ok()?;
        warn!(container = %self.name, reason, "a pre-stop command failed");
        Some(Failure::Runtime { detail: format!("its pre-stop command failed: {reason}") })
    }

    pub(super) async fn send_stop_signal(&self, timings: &Timings) {
        let (name, containers) = (&self.name, &*self.drivers.containers);
        let mut attempts: u32 = 0;
        // A runtime that is away for a second must not cost the program its chance to exit cleanly.
        loop {
            let sent = async { containers.signal(name, containers.stop_signal(name).await?).await };
            match sent.await {
                Ok(()) => return,
                Err(error) if error.is_not_found() => return,
                Err(error) => debug!(container = %name, %error, "sending the stop signal again"),
            }
            attempts = attempts.saturating_add(1);
            tokio::time::sleep(timings.runtime_delay(attempts)).await;
        }
    }

    /// Stops at the first command that fails, and returns the reason without secrets.
    async fn run_hooks(
        &self,
        hooks: &[Hook],
        limit: Duration,
        assignment: &Assignment,
    ) -> Result<(), String> {
        let deadline = Instant::now() + limit;
        for Hook { command, user, workdir, env } in hooks {
            let overrides = ExecOverrides { user: user.clone(), env: env.clone(), workdir: workdir.clone() };
            let left = deadline.saturating_duration_since(Instant::now());
            let outcome = self.drivers.containers.exec_with(&self.name, command, overrides, left).await;
            let outcome = outcome.map_err(|error| error_chain(&error))?;
            if outcome.code != 0 {
                let program = command.first().map_or("", String::as_str);
                let last = self.redactor(assignment).await.last_line(&outcome);
                return Err(format!("`{program}` exited with code {}: {last}", outcome.code));
            }
        }
        Ok(())
    }
}
