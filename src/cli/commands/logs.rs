//! Implements the `mill logs` command.

use clap::Args;
use mill_api::Api;
use mill_api::logs::{LogQuery, LogStream};
use mill_model::Workload;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::interactive::logs::{End, LogOptions, Moment, Selection, show};
use crate::source::name_args::ProjectOption;
use crate::source::workload;
use crate::ui::Ui;

/// Show container logs
///
/// Merges the logs of a service's replicas on all nodes in chronological order. `--since`, `--until`, `--grep` and
/// `--all` include the containers that have been replaced, whose logs are kept for a week by default.
#[derive(Debug, Default, Args)]
pub(crate) struct LogsArgs {
    /// A service or task (`web`, `shop/web`), an alloc (`web-7k2f`), a project (`shop`, `project:shop`), or several
    /// services of one project (default: the current directory's project, or the cluster's only project)
    #[arg(value_name = "NAME")]
    names: Vec<String>,

    #[command(flatten)]
    options: LogOptions,

    /// Show logs of the previous run
    #[arg(short, long, conflicts_with = "all")]
    previous: bool,

    /// Show logs of all retained runs, including replicas that have ended
    #[arg(short, long)]
    all: bool,

    /// Show only lines that match a regular expression. The nodes do the search. Begin with `(?i)` to ignore case
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    grep: Option<String>,

    /// Show only one output stream
    #[arg(long, value_name = "WHERE")]
    stream: Option<OutputFilter>,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum OutputFilter {
    Stdout,
    Stderr,
}

/// Returns the name to ask for, and the services to show if that isn't all of them.
async fn selection(
    api: &Api,
    invocation: &Invocation,
    args: &LogsArgs,
) -> Result<(String, Vec<Workload>), CliError> {
    match (args.names.as_slice(), args.project.get(invocation)) {
        ([name], _) => return Ok((args.project.qualify(api, invocation, name).await?, vec![])),
        ([], Some(project)) => return Ok((format!("project:{project}"), vec![])),
        _ => {}
    }
    let services =
        workload::find_all(api, invocation, &args.project.prefix_all(api, invocation, &args.names).await?)
            .await?;
    let project = match services.first() {
        Some(first) if services.iter().all(|other| other.project == first.project) => first.project.clone(),
        Some(_) => {
            return Err(CliError::usage("these services belong to several projects")
                .hint("run the command separately for each project"));
        }
        None => workload::project(api, invocation, None).await?.name,
    };
    Ok((format!("project:{project}"), services))
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &LogsArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let (name, services) = selection(api, invocation, args).await?;
    let stream = args.stream.map(|wanted| match wanted {
        OutputFilter::Stdout => LogStream::Stdout,
        OutputFilter::Stderr => LogStream::Stderr,
    });
    let is_search = args.options.since.is_some() || args.options.until.is_some() || args.grep.is_some();
    let history = args.all || is_search && !args.previous;
    let (previous, grep) = (args.previous, args.grep.clone());
    let query =
        LogQuery { previous, all: history, history, grep, stream, ..args.options.query(name.clone()) };
    let shown = (&args.options, Selection { services, ..Selection::default() });
    match show(ui, api, &query, shown, std::future::pending::<()>()).await? {
        // Silence could be taken for a command that didn't look.
        End::Complete { is_empty: true } => ui.say(&nothing(&name, args)),
        _ => Ok(()),
    }
}

/// Returns the message for a log without lines.
fn nothing(name: &str, args: &LogsArgs) -> String {
    let matching = if args.grep.is_some() { "matching " } else { "" };
    match (args.options.since, args.options.until) {
        (Some(Moment::Ago(age)), None) => {
            format!("no {matching}lines of {name} in the last {}", humantime::format_duration(age))
        }
        (Some(_), _) | (_, Some(_)) => format!("no {matching}lines of {name} in that time"),
        _ if args.grep.is_some() || args.all => format!("no {matching}lines of {name} are kept"),
        _ if args.previous => format!("no earlier run of {name} is kept, or it wrote nothing"),
        _ => format!("no lines of {name}; `--all` includes ended replicas"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_said_to_be_nothing() {
        use clap::Parser as _;
        for (line, says) in [
            ("web", "no lines of web; `--all` includes"),
            ("web --previous", "no earlier run of web is kept"),
            ("web --since 10m -p", "no lines of web in the last 10m"),
        ] {
            let words = ["mill", "logs"].into_iter().chain(line.split(' '));
            let crate::Command::Logs(args) = crate::Cli::try_parse_from(words).unwrap().command else {
                panic!("{line}")
            };
            assert!(nothing("web", &args).starts_with(says), "{line}: {}", nothing("web", &args));
        }
    }
}
