//! Implements the `mill logs` command.

mod lines;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::{Duration, SystemTime};

use clap::Args;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use mill_api::client::StreamEvent;
use mill_api::logs::{LogLine, LogQuery, LogStream, RETAINED, RetainedQuery};
use mill_api::{Api, ClientError, Code};
use mill_model::{AllocId, ProjectName, Timestamp, Workload};

use self::lines::{BegunLines, LineFormat};
use super::connection::ConnectionArgs;
use super::error::CliError;
use super::exit::Exit;
use super::follow::interrupted;
use super::invocation::Invocation;
use super::names::ProjectOption;
use super::ui::{Ui, reader_gone};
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

    /// Show only logs newer than a duration (10m, 2h) or a time (2026-01-02, 2026-01-02T13:23:37Z)
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    since: Option<Moment>,

    /// Show only logs older than a duration or a time
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    until: Option<Moment>,

    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,

    /// Don't colour the prefixes
    #[arg(long)]
    no_color: bool,

    /// Don't prefix lines with their replica's name
    #[arg(long)]
    no_log_prefix: bool,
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
    if let Ok(age) = humantime::parse_duration(text) {
        return Ok(Moment::Ago(age));
    }
    let unix = || jiff::Timestamp::from_second(text.split('.').next()?.parse().ok()?).ok();
    let local = || {
        let time = text.parse::<DateTime>().ok()?;
        TimeZone::system().to_timestamp(time).ok()
    };
    let time = text.parse().ok().or_else(unix).or_else(local);
    let time = time.ok_or("expected a duration such as 10m, or a time such as 2026-01-02T13:23:37Z")?;
    Ok(Moment::At(Timestamp(time.as_millisecond().try_into().unwrap_or_default())))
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

/// The lines of a stream that are shown, and their prefixes.
#[derive(Default)]
pub(super) struct Selection {
    /// Empty: all services.
    pub(super) services: Vec<Workload>,
    pub(super) hidden: BTreeSet<AllocId>,
    /// Prefixes in place of alloc ids.
    pub(super) labels: BTreeMap<AllocId, String>,
}

/// The reason for which no more lines are shown.
pub(super) enum End<T> {
    Complete {
        is_empty: bool,
    },
    /// By Ctrl-C, or because the reader has gone.
    Interrupted,
    /// The caller's condition came true, with this result.
    Until(T),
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
                .hint("ask for each project by itself"));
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

/// Prints the lines of a query, until their end or that of `until`.
pub(super) async fn show<T>(
    ui: &mut Ui<'_>,
    api: &Api,
    query: &LogQuery,
    (options, Selection { services, hidden, labels }): (&LogOptions, Selection),
    until: impl Future<Output = T>,
) -> Result<End<T>, CliError> {
    require_filters(api, query).await?;
    let mut stream = api.output(query, String::new()).await?;
    let (mut interrupted, mut gone, mut until) = (pin!(interrupted()), pin!(reader_gone()), pin!(until));
    let labels = (!options.no_log_prefix).then_some(labels);
    let mut shown = LineFormat { timestamps: options.timestamps, only: query.name.clone(), width: 0, labels };
    ui.data_terminal.colour &= !options.no_color;
    let (mut begun, mut is_empty) = (BegunLines::default(), true);
    let is_shown = |line: &LogLine| {
        (services.is_empty() || services.contains(&line.workload)) && !hidden.contains(&line.alloc)
    };
    let end = loop {
        let heard = tokio::select! {
            heard = stream.next() => heard?,
            result = &mut until => break End::Until(result),
            () = &mut interrupted => return Ok(End::Interrupted),
            () = &mut gone, if query.follow => return Ok(End::Interrupted),
        };
        match heard {
            StreamEvent::Item(chunk) if !is_shown(&chunk.head) => {}
            StreamEvent::Item(chunk) => {
                is_empty = false;
                begun.complete(chunk).iter().try_for_each(|chunk| shown.write(ui, chunk))?;
            }
            StreamEvent::Lost { .. } => ui.say("connection lost; reconnecting")?,
            StreamEvent::Reset(reset) => ui.say(&reset.message)?,
            StreamEvent::End => break End::Complete { is_empty },
        }
    };
    begun.0.values().try_for_each(|chunk| shown.write(ui, chunk))?;
    Ok(end)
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
        _ => format!("no lines of {name}; `--all` looks at ended replicas too"),
    }
}

/// Refuses filters that a node of an earlier version would ignore.
async fn require_filters(api: &Api, query: &LogQuery) -> Result<(), CliError> {
    if query.grep.is_none() && query.until.is_none() {
        return Ok(());
    }
    let none = RetainedQuery { project: None, start: Some(SystemTime::now().into()) };
    match api.call(RETAINED, &(), &none).await {
        Err(ClientError::Refused(error)) if error.code == Code::NotFound => {
            Err(CliError::new(Exit::Refused, "the node runs an older version of Mill than this client")
                .because("it can't filter logs by `--grep` or `--until`")
                .hint("upgrade the cluster, or pipe the output to `grep`"))
        }
        answer => Ok(answer.map(drop)?),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn since_takes_a_duration_or_a_time() {
        let now = humantime::parse_rfc3339("2026-01-02T13:00:00Z").unwrap();
        for (text, seconds) in
            [("10m", 600), ("2026-01-02T13:30:00+01:00", 1800), ("1767358740.5", 60), ("1767358800", 0)]
        {
            let time = parse_moment(text).unwrap().time(now);
            assert_eq!(Timestamp::from(now).since(time).as_secs(), seconds, "{text}");
        }
    }

    #[test]
    fn nothing_is_said_to_be_nothing() {
        use clap::Parser as _;
        for (line, says) in [
            ("web", "no lines of web; `--all` looks"),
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
