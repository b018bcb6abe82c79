//! Implements `mill backup schedule`, and offers a schedule for a new store.

use clap::Args;
use jiff::tz::TimeZone;
use mill_api::Api;
use mill_api::backups::{NIGHTLY, SET_SCHEDULE, STORE, ScheduleChange, Store, StoreSchedule, WEEKLY};
use mill_model::ProjectName;
use mill_model::retention::Tiers;
use mill_model::schedule::{NEVER, time_zone};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::ui::Ui;

/// Show or change the default backup schedule, and the schedule of verification
///
/// The default schedule applies to every volume and written project directory that has no `backup` in its config,
/// including those of later deploys. Their containers are paused briefly for each backup. A volume that is older than
/// one period is backed up at once.
#[derive(Debug, Args)]
pub(super) struct ScheduleArgs {
    /// `nightly` (at 03:00), `never`, or a cron expression such as "0 */6 * * *"
    schedule: Option<String>,

    /// Number of backups to keep of each volume (initially 14)
    #[arg(long, value_name = "NUMBER")]
    keep: Option<u32>,

    /// Also keep the first scheduled backup of this many hours
    #[arg(long, value_name = "NUMBER")]
    keep_hourly: Option<u32>,

    /// Also keep the first scheduled backup of this many days
    #[arg(long, value_name = "NUMBER")]
    keep_daily: Option<u32>,

    /// Also keep the first scheduled backup of this many weeks
    #[arg(long, value_name = "NUMBER")]
    keep_weekly: Option<u32>,

    /// Also keep the first scheduled backup of this many months
    #[arg(long, value_name = "NUMBER")]
    keep_monthly: Option<u32>,

    /// Keep each day's first backup of every volume for this many days, whatever its config says (14 for a new store)
    #[arg(long, value_name = "DAYS")]
    protect_days: Option<u32>,

    /// Schedule for verifying the latest backups: `weekly` (Sundays at 05:00), `never`, or a cron expression
    #[arg(long, value_name = "SCHEDULE")]
    verify: Option<String>,

    /// Projects that each verification also starts from their backups in a sealed copy, separated by commas; `none` ends that
    #[arg(long, value_name = "PROJECTS", value_delimiter = ',')]
    rehearse: Option<Vec<ProjectName>>,

    /// IANA time zone of both schedules (initially this machine's)
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,

    #[command(flatten)]
    pub(super) reach: ConnectionArgs,
}

impl ScheduleArgs {
    /// `None` if they stay as they are.
    fn tiers(&self, present: Tiers) -> Option<Tiers> {
        let tiers = Tiers {
            hourly: self.keep_hourly.unwrap_or(present.hourly),
            daily: self.keep_daily.unwrap_or(present.daily),
            weekly: self.keep_weekly.unwrap_or(present.weekly),
            monthly: self.keep_monthly.unwrap_or(present.monthly),
        };
        (tiers != present).then_some(tiers)
    }
}

pub(super) async fn run(ui: &mut Ui<'_>, api: &Api, args: &ScheduleArgs) -> Result<(), CliError> {
    let mut store = api.call(STORE, &(), &()).await?;
    let mut change = ScheduleChange {
        backups: args.schedule.as_deref().map(expression),
        keep: args.keep,
        tiers: args.tiers(store.schedule.as_ref().map(|schedule| schedule.tiers).unwrap_or_default()),
        protected_days: args.protect_days,
        verification: args.verify.as_deref().map(expression),
        rehearsed: args
            .rehearse
            .as_ref()
            .map(|all| all.iter().filter(|it| it.as_str() != "none").cloned().collect()),
        time_zone: args.time_zone.clone(),
    };
    if change != ScheduleChange::default() {
        change.time_zone =
            change.time_zone.or_else(|| first_time_zone(&store).filter(|_| args.schedule.is_some()));
        store = api.call(SET_SCHEDULE, &(), &change).await?;
    }
    ui.answer(&store.schedule, |schedule, _| {
        schedule.as_ref().map_or_else(|| "schedules need Mill 0.2 on every node\n".to_owned(), render)
    })
}

/// Sets the schedule that was given with a store. Without one, asks a person if the cluster has none.
pub(super) async fn offer(
    ui: &mut Ui<'_>,
    api: &Api,
    store: Store,
    given: Option<&str>,
) -> Result<Store, CliError> {
    let question = |schedule: &StoreSchedule| {
        format!(
            "Back up all volumes and written project directories every night at 03:00, and keep {} backups? \
             Their containers are paused briefly.",
            schedule.keep
        )
    };
    let backups = match (given, &store.schedule) {
        (Some(given), _) => expression(given),
        (None, Some(schedule)) if schedule.backups == NEVER && ui.offer(&question(schedule))? => {
            NIGHTLY.to_owned()
        }
        _ => return Ok(store),
    };
    let change = ScheduleChange {
        backups: Some(backups),
        time_zone: first_time_zone(&store),
        ..ScheduleChange::default()
    };
    let changed = api.call(SET_SCHEDULE, &(), &change).await.map_err(|error| {
        CliError::from(error).hint("the store is set; `mill backup schedule nightly` adds a schedule")
    })?;
    Ok(Store { created: store.created, ..changed })
}

pub(super) fn render(schedule: &StoreSchedule) -> String {
    let StoreSchedule { backups, keep, tiers, protected_days, verification, rehearsed, time_zone } = schedule;
    let mut volumes = if backups == NEVER {
        "volumes: no default schedule; `mill backup schedule nightly` adds one\n".to_owned()
    } else {
        format!(
            "volumes: \"{backups}\" ({time_zone}), keeping {keep}{tiers}, unless their config has a schedule\n"
        )
    };
    if let Some(days) = protected_days.filter(|days| *days > 0) {
        volumes = format!("{volumes}protect: each day's first backup, for {days} days\n");
    }
    if verification == NEVER {
        format!("{volumes}verify:  never; `mill backup schedule --verify weekly` changes that\n")
    } else {
        let names: Vec<&str> = rehearsed.iter().map(ProjectName::as_str).collect();
        let starts = if names.is_empty() {
            String::new()
        } else {
            format!(", with a rehearsal of {}", names.join(", "))
        };
        format!("{volumes}verify:  \"{verification}\" ({time_zone}){starts}\n")
    }
}

fn expression(word: &str) -> String {
    match word {
        "nightly" => NIGHTLY,
        "weekly" => WEEKLY,
        other => other,
    }
    .to_owned()
}

/// This machine's time zone, if the cluster gets its first default schedule and has no zone of its own.
fn first_time_zone(store: &Store) -> Option<String> {
    store.schedule.as_ref().filter(|schedule| schedule.backups == NEVER && schedule.time_zone == "UTC")?;
    TimeZone::system().iana_name().filter(|name| time_zone(Some(name)).is_some()).map(str::to_owned)
}
