//! Shows the logs and exits of the containers of an attached `mill compose up`, until they end it.

use std::io;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::{Alloc, WorkloadKind};
use mill_model::{DeployId, WorkloadName};
use mill_project::Deployment;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::Target;
use super::containers::{exit_code, state};
use super::exits::{ExitWatch, POLL_INTERVAL, exit_with};
use super::inside::{LogSelection, show_logs};
use super::stop::stop_named;
use crate::error::CliError;
use crate::exit::Exit;
use crate::interactive::logs::{Attachment, End, LogOptions};
use crate::ui::Ui;

/// A deploy that has succeeded.
pub(super) struct FinishedDeploy {
    pub(super) api: Api,
    pub(super) deployment: Deployment,
    /// `None` if there was nothing to do.
    pub(super) id: Option<DeployId>,
}

#[derive(Debug, Args)]
pub(super) struct AttachArgs {
    /// Stop all containers when one exits
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    abort_on_container_exit: bool,

    /// Stop all containers when one exits with another code than 0
    #[arg(long, conflicts_with_all = ["detach", "wait", "abort_on_container_exit"])]
    abort_on_container_failure: bool,

    /// Return this service's exit code. Implies `--abort-on-container-exit`
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait"])]
    exit_code_from: Option<String>,

    /// Show only the logs of this service
    #[arg(long, value_name = "SERVICE")]
    attach: Vec<String>,

    /// Don't show the logs of this service
    #[arg(long, value_name = "SERVICE")]
    no_attach: Vec<String>,

    /// Also show the logs of the dependencies
    #[arg(long, conflicts_with = "attach")]
    attach_dependencies: bool,

    /// Show timestamps
    #[arg(long)]
    timestamps: bool,

    /// Don't colour the prefixes
    #[arg(long)]
    no_color: bool,

    /// Don't prefix lines with their replica's name
    #[arg(long)]
    no_log_prefix: bool,

    /// Ignored: there is no menu
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    menu: Option<bool>,
}

impl AttachArgs {
    /// Refuses unknown services before anything is deployed.
    pub(super) fn check(&self, target: &Target<'_>) -> Result<(), CliError> {
        target.names(&[&self.attach, &self.no_attach, self.exit_code_from.as_slice()].concat()).map(drop)
    }

    /// Lists the services whose logs are shown.
    fn shown(
        &self,
        target: &Target<'_>,
        all: Vec<WorkloadName>,
        named: &[WorkloadName],
    ) -> Result<Vec<WorkloadName>, CliError> {
        let only = target.names(&self.attach)?;
        let hidden = target.names(&self.no_attach)?;
        let is_default = |name: &WorkloadName| {
            (self.attach_dependencies || named.contains(name))
                && target.summary(name).is_none_or(|it| it.is_attached)
        };
        Ok(all
            .into_iter()
            .filter(|name| {
                !hidden.contains(name) && (only.contains(name) || only.is_empty() && is_default(name))
            })
            .collect())
    }

    /// A finished migration doesn't stop the `decisive` service, which would then have no result.
    fn is_aborted_by(&self, exit: &Alloc, decisive: Option<&WorkloadName>) -> bool {
        if self.abort_on_container_failure {
            return exit_code(exit) != 0;
        }
        (self.abort_on_container_exit || decisive.is_some())
            && (exit.kind == WorkloadKind::Service || decisive.is_none_or(|name| *name == exit.workload.name))
    }
}

pub(super) async fn run(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    deployed: &FinishedDeploy,
    named: &[String],
    args: &AttachArgs,
) -> Result<(), CliError> {
    let all: Vec<WorkloadName> =
        deployed.deployment.spec.workloads().map(|(name, ..)| name.clone()).collect();
    let decisive = target.names(args.exit_code_from.as_slice())?.pop();
    let mut watched = if named.is_empty() { all.clone() } else { target.names(named)? };
    let shown = args.shown(target, all, &watched)?;
    watched.extend(decisive.clone());

    let mut watch = ExitWatch::new(&deployed.api, target, watched.clone());
    let mut exits = watch.poll().await?;
    exits.retain(|alloc| {
        Some(alloc.deploy) == deployed.id
            || decisive.as_ref() == Some(&alloc.workload.name) && state(alloc) == "exited"
    });
    let labels: Vec<String> = watch
        .containers
        .iter()
        .filter(|it| shown.contains(&it.workload.name))
        .map(|it| label(target, it))
        .collect();
    let (sender, notices) = mpsc::unbounded_channel();
    let run = Run { target, args, named, decisive, notices: sender };
    if !labels.is_empty() {
        run.say(format!("Attaching to {}", labels.join(", ")));
    }

    let mut options = LogOptions::following(None);
    options.timestamps = args.timestamps;
    options.no_color = args.no_color;
    options.no_log_prefix = args.no_log_prefix;
    let attachment = Attachment { notices, awaited: watched, keeps_stderr: target.is_linked };
    let selection =
        LogSelection { services: Some(shown), index: None, options: &options, attachment: Some(attachment) };
    let mut ended = Box::pin(run.until_end(watch, exits));
    match show_logs(ui, &deployed.api, target, selection, &mut ended).await? {
        End::Until(code) => exit_with(code?),
        End::Complete { .. } => exit_with(ended.await?),
        End::Interrupted => {
            stop_named(ui, target, named, None).await?;
            Err(CliError::new(Exit::Interrupted, ""))
        }
    }
}

/// The containers of one command, from its start to their stop.
struct Run<'a> {
    target: &'a Target<'a>,
    args: &'a AttachArgs,
    named: &'a [String],
    /// The service whose exit code the command returns.
    decisive: Option<WorkloadName>,
    notices: mpsc::UnboundedSender<String>,
}

impl Run<'_> {
    /// Returns the command's exit code. `exits` are those that have happened already.
    async fn until_end(&self, mut watch: ExitWatch<'_>, mut exits: Vec<Alloc>) -> Result<u8, CliError> {
        let first = loop {
            // The last lines of a container come before the notice of its exit.
            sleep(POLL_INTERVAL).await;
            self.report(&exits);
            let first = exits.into_iter().find(|exit| self.args.is_aborted_by(exit, self.decisive.as_ref()));
            if first.is_some() || watch.containers.iter().all(|alloc| state(alloc) == "exited") {
                break first;
            }
            exits = watch.poll().await?;
        };

        if first.is_some() {
            // The logs continue meanwhile, and show the stop.
            stop_named(&mut Ui::plain(&mut io::sink(), &mut io::sink()), self.target, self.named, None)
                .await?;
            self.report(&watch.poll().await?);
        }
        let Some(name) = &self.decisive else { return Ok(first.as_ref().map_or(0, exit_code)) };
        // A container with a restart policy may have run again, so its first exit counts.
        let own = first
            .iter()
            .chain(&watch.containers)
            .find(|alloc| alloc.workload.name == *name && alloc.last_end.is_some());
        own.map(exit_code).ok_or_else(|| {
            CliError::new(Exit::Failed, format!("{} has no exit code", self.target.key(name)))
                .hint("name it among the services of `up`")
        })
    }

    fn report(&self, exits: &[Alloc]) {
        for alloc in exits {
            self.say(format!("{} exited with code {}", label(self.target, alloc), exit_code(alloc)));
        }
    }

    fn say(&self, line: String) {
        // The logs may have ended.
        let _ = self.notices.send(line);
    }
}

fn label(target: &Target<'_>, alloc: &Alloc) -> String {
    format!("{}-{}", target.key(&alloc.workload.name), alloc.index + 1)
}
