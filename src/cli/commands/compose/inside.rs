//! Implements the commands `mill compose exec`, `cp` and `logs`.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_api::logs::LogQuery;
use mill_model::WorkloadName;

use super::Target;
use super::containers::{Containers, service_of, state};
use crate::error::CliError;
use crate::interactive::copy::{self, CopyPaths, Replicas};
use crate::interactive::exec::{self, ExecOptions};
use crate::interactive::logs::{self, Attachment, End, LogOptions, Selection};
use crate::source::workload;
use crate::ui::Ui;

/// Run a command in a running container
#[derive(Debug, Args)]
pub(super) struct ExecArgs {
    /// Service name, then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    words: Vec<String>,

    /// Replica to use, counted from 1 (default: the first that runs)
    #[arg(long, value_name = "N")]
    index: Option<NonZeroU32>,

    /// Run the command in the background, and discard its output
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    options: ExecOptions,
}

/// Copy files between a container and this machine
#[derive(Debug, Args)]
pub(super) struct CpArgs {
    #[command(flatten)]
    paths: CopyPaths,

    /// Replica to use, counted from 1 (default: copy to all that run, and from the first)
    #[arg(long, value_name = "N")]
    index: Option<NonZeroU32>,
}

/// Show the logs of the project's containers
#[derive(Debug, Args)]
pub(super) struct LogsArgs {
    /// Show only the logs of these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Show only the logs of this replica, counted from 1
    #[arg(long, value_name = "N")]
    index: Option<NonZeroU32>,

    #[command(flatten)]
    options: LogOptions,
}

/// Splits the last arguments of `exec` and `run` into the service and its command.
pub(super) fn service_and_command(words: &[String]) -> (&str, &[String]) {
    match words {
        [service, separator, command @ ..] if separator == "--" => (service, command),
        [service, command @ ..] => (service, command),
        [] => ("", &[]),
    }
}

pub(super) async fn exec(target: &Target<'_>, args: &ExecArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let (service, command) = service_and_command(&args.words);
    let service = target.workload(service)?;
    let container = match workload::replica(&api, &service, args.index).await {
        Err(error) if args.index.is_none() => {
            let mut one_offs = Containers::of(&api, &target.project).await?.one_offs.into_iter();
            one_offs
                .find(|alloc| *service_of(alloc) == service.name && state(alloc) == "running")
                .ok_or(error)?
                .id
        }
        replica => replica?,
    };

    let mut options = args.options.clone();
    options.env = target.assignments(&options.env);
    if args.detach {
        return exec::start_in(&api, container.as_str(), command, &options).await;
    }
    exec::run_in(&api, container.as_str(), command, &options).await
}

pub(super) async fn cp(ui: &mut Ui<'_>, target: &Target<'_>, args: &CpArgs) -> Result<(), CliError> {
    let api = &target.invocation.api()?;
    let find = async |name: &str| {
        let service = target.workload(name)?;
        let first = match workload::replica(api, &service, args.index).await {
            Ok(running) => running,
            Err(error) => {
                let mut exited = Containers::of(api, &target.project).await?.current.into_iter();
                let is_meant = |alloc: &Alloc| {
                    alloc.workload == service
                        && args.index.is_none_or(|number| number.get() - 1 == alloc.index)
                };
                exited.find(is_meant).ok_or(error)?.id
            }
        };
        let mut others = if args.index.is_none() { workload::running(api, &service).await? } else { vec![] };
        others.retain(|alloc| alloc.id != first);
        Ok(Replicas {
            first: first.to_string(),
            others: others.iter().map(|alloc| alloc.id.to_string()).collect(),
        })
    };
    copy::copy(ui, api, &args.paths, find).await
}

pub(super) async fn logs(ui: &mut Ui<'_>, target: &Target<'_>, args: &LogsArgs) -> Result<(), CliError> {
    let (api, never) = (target.invocation.api()?, std::future::pending::<()>());
    let services = Some(target.names(&args.services)?).filter(|names| !names.is_empty());
    let shown = LogSelection { services, index: args.index, options: &args.options, attachment: None };
    show_logs(ui, &api, target, shown, never).await.map(drop)
}

pub(super) struct LogSelection<'a> {
    /// `None` selects all services.
    pub(super) services: Option<Vec<WorkloadName>>,
    pub(super) index: Option<NonZeroU32>,
    pub(super) options: &'a LogOptions,
    pub(super) attachment: Option<Attachment>,
}

/// Prints the logs of the containers that Docker would still have, with all their restarts.
pub(super) async fn show_logs<T>(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    shown: LogSelection<'_>,
    until: impl Future<Output = T>,
) -> Result<End<T>, CliError> {
    let label = |alloc: &Alloc| {
        let name = &alloc.workload.name;
        let is_shown = alloc.one_off.is_none()
            && shown.index.is_none_or(|number| number.get() - 1 == alloc.index)
            && shown.services.as_ref().is_none_or(|names| names.contains(name));
        is_shown.then(|| format!("{}-{} ", target.key(name), alloc.index + 1))
    };
    let Containers { current, others, .. } = Containers::of(api, &target.project).await?;
    let name = match shown.services.as_deref() {
        _ if shown.attachment.is_none() && !current.iter().any(|alloc| label(alloc).is_some()) => {
            return Ok(End::Complete { is_empty: true });
        }
        Some([only]) => format!("{}/{only}", target.project),
        _ => format!("project:{}", target.project),
    };

    // An attached `up` shows only the runs that it has started.
    let is_earlier_run = |old: &Alloc| {
        let first = old.continues.as_ref().unwrap_or(&old.id);
        shown.attachment.is_none() && current.iter().any(|alloc| alloc.continues.as_ref() == Some(first))
    };
    let mut labels: BTreeMap<_, _> = others
        .iter()
        .map(|old| (old.id.clone(), if is_earlier_run(old) { label(old) } else { None }))
        .collect();
    labels.extend(current.iter().map(|alloc| (alloc.id.clone(), label(alloc))));
    let selection = Selection { services: vec![], labels, label: Some(&label), attachment: shown.attachment };
    let query = LogQuery { all: true, ..shown.options.query(name) };
    Box::pin(logs::show(ui, api, &query, (shown.options, selection), until)).await
}
