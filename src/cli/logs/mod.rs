//! Implements the `mill logs` command.

mod lines;
mod stream;

use std::time::{Duration, SystemTime};

use clap::Args;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use mill_api::Api;
use mill_api::logs::{LogQuery, LogStream};
use mill_model::{ProjectName, Timestamp, Workload};

pub(super) use self::stream::{Attachment, End, Selection, show};
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::invocation::Invocation;
use super::names::ProjectOption;
use super::ui::Ui;
use super::workload;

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

/// Options that `docker compose logs` has too.
#[derive(Debug, Default, Args)]
pub(super) struct LogOptions {
    /// Follow log output
    #[arg(short, long)]
    follow: bool,

    /// Number of lines to show from the end of each replica's log, or `all`
    #[arg(short = 'n', long, value_name = "N", alias = "tail", allow_negative_numbers = true, value_parser = parse_tail)]
    lines: Option<Tail>,

    /// Show only logs newer than a duration (10m, 2h) or a time (yesterday, 2026-01-02, 2026-01-02T13:23:37Z)
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    since: Option<Moment>,

    /// Show only logs older than a duration or a time
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    until: Option<Moment>,

    /// Show timestamps
    #[arg(short, long)]
    pub(super) timestamps: bool,

    /// Don't colour the prefixes
    #[arg(long)]
    pub(super) no_color: bool,

    /// Don't prefix lines with their replica's name
    #[arg(long)]
    pub(super) no_log_prefix: bool,
}

/// A number of lines. `None`: all.
#[derive(Debug, Clone, Copy)]
struct Tail(Option<u64>);

fn parse_tail(text: &str) -> Result<Tail, String> {
    match text {
        "all" | "-1" => Ok(Tail(None)),
        _ => text.parse().map(|lines| Tail(Some(lines))).map_err(|_| "expected a number or `all`".to_owned()),
    }
}

/// A time on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    Ago(Duration),
    At(Timestamp),
}

/// As for Docker, a time without an offset is local, and a number counts seconds since 1970.
fn parse_moment(text: &str) -> Result<Moment, String> {
    if let Ok(age) = humantime::parse_duration(text.strip_suffix(" ago").unwrap_or(text)) {
        return Ok(Moment::Ago(age));
    }
    let unix = || jiff::Timestamp::from_second(text.split('.').next()?.parse().ok()?).ok();
    let local = || {
        let time = local_time(text, TimeZone::system().to_datetime(jiff::Timestamp::now()).date())?;
        TimeZone::system().to_timestamp(time).ok()
    };
    let time = text.parse().ok().or_else(unix).or_else(local);
    let time = time.ok_or("expected a duration such as 10m, or a time such as 2026-01-02T13:23:37Z")?;
    Ok(Moment::At(Timestamp(time.as_millisecond().try_into().unwrap_or_default())))
}

/// As for journalctl, `today` and `yesterday` mean the beginning of that day.
fn local_time(text: &str, today: Date) -> Option<DateTime> {
    match text {
        "today" => Some(today.into()),
        "yesterday" => today.yesterday().ok().map(DateTime::from),
        _ => text.parse().ok(),
    }
}

impl Moment {
    fn time(self, now: SystemTime) -> Timestamp {
        match self {
            Self::Ago(age) => now.checked_sub(age).map(Timestamp::from).unwrap_or_default(),
            Self::At(time) => time,
        }
    }
}

impl LogOptions {
    pub(super) fn following(lines: Option<u64>) -> Self {
        Self { follow: true, lines: Some(Tail(lines)), ..Self::default() }
    }

    pub(super) fn query(&self, name: String) -> LogQuery {
        let now = SystemTime::now();
        // A duration counts by the cluster's clock. Nodes of earlier versions know only durations.
        let (since, start) = match self.since {
            Some(Moment::Ago(age)) => (Some(age), None),
            Some(Moment::At(time)) => (Some(Timestamp::from(now).since(time)), Some(time)),
            None => (None, None),
        };
        let (n, until) = (self.lines.and_then(|tail| tail.0), self.until.map(|until| until.time(now)));
        LogQuery { name, follow: self.follow, n, since, start, until, ..LogQuery::default() }
    }
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum OutputFilter {
    Stdout,
    Stderr,
}

impl LogsArgs {
    /// Follows a project from its last lines on.
    pub(crate) fn following(project: &ProjectName, lines: u64) -> Self {
        Self {
            names: vec![format!("project:{project}")],
            options: LogOptions::following(Some(lines)),
            ..Self::default()
        }
    }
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
    fn since_takes_a_duration_or_a_time() {
        let now = humantime::parse_rfc3339("2026-01-02T13:00:00Z").unwrap();
        for (text, seconds) in [
            ("10m", 600),
            ("2 hours ago", 7200),
            ("2026-01-02T13:30:00+01:00", 1800),
            ("1767358740.5", 60),
            ("1767358800", 0),
        ] {
            let time = parse_moment(text).unwrap().time(now);
            assert_eq!(Timestamp::from(now).since(time).as_secs(), seconds, "{text}");
        }
    }

    #[test]
    fn yesterday_begins_at_midnight() {
        assert_eq!(
            local_time("yesterday", jiff::civil::date(2026, 3, 1)).unwrap().to_string(),
            "2026-02-28T00:00:00"
        );
    }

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
