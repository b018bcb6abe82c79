//! Implements the `mill logs` command.

mod lines;
mod stream;

use std::time::{Duration, SystemTime};

use clap::Args;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use mill_api::Api;
use mill_api::logs::LogQuery;
use mill_model::{ProjectName, Timestamp};

pub(crate) use self::stream::{Attachment, End, Selection, show};
use crate::error::CliError;
use crate::ui::Ui;

/// Options that `docker compose logs` has too.
#[derive(Debug, Default, Args)]
pub(crate) struct LogOptions {
    /// Follow log output
    #[arg(short, long)]
    follow: bool,

    /// Number of lines to show from the end of each replica's log, or `all`
    #[arg(short = 'n', long, value_name = "N", alias = "tail", allow_negative_numbers = true, value_parser = parse_tail)]
    lines: Option<Tail>,

    /// Show only logs newer than a duration (10m, 2h) or a time (yesterday, 2026-01-02, 2026-01-02T13:23:37Z)
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    pub(crate) since: Option<Moment>,

    /// Show only logs older than a duration or a time
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    pub(crate) until: Option<Moment>,

    /// Show timestamps
    #[arg(short, long)]
    pub(crate) timestamps: bool,

    /// Don't colour the prefixes
    #[arg(long)]
    pub(crate) no_color: bool,

    /// Don't prefix lines with their replica's name
    #[arg(long)]
    pub(crate) no_log_prefix: bool,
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
pub(crate) enum Moment {
    Ago(Duration),
    At(Timestamp),
}

/// As for Docker, a time without an offset is local, and a number counts seconds since 1970.
pub(crate) fn parse_moment(text: &str) -> Result<Moment, String> {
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
    pub(crate) fn time(self, now: SystemTime) -> Timestamp {
        match self {
            Self::Ago(age) => now.checked_sub(age).map(Timestamp::from).unwrap_or_default(),
            Self::At(time) => time,
        }
    }
}

impl LogOptions {
    pub(crate) fn following(lines: Option<u64>) -> Self {
        Self { follow: true, lines: Some(Tail(lines)), ..Self::default() }
    }

    pub(crate) fn query(&self, name: String) -> LogQuery {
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

/// Follows the logs of a project from its last lines on.
pub(crate) async fn follow_project(
    ui: &mut Ui<'_>,
    api: &Api,
    project: &ProjectName,
    lines: u64,
) -> Result<(), CliError> {
    let options = LogOptions::following(Some(lines));
    let query = options.query(format!("project:{project}"));
    show(ui, api, &query, (&options, Selection::default()), std::future::pending::<()>()).await.map(drop)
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
}
