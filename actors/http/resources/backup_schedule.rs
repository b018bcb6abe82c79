//! Changes and describes the cluster's own schedules for its backup store.

use std::collections::BTreeSet;
use std::sync::Arc;

use mill_api::backups::{self, ScheduleChange, Store, WEEKLY};
use mill_api::{ApiError, Code};
use mill_fsm::backup::StoreSchedule;
use mill_fsm::level::{BACKUP_HISTORY, BACKUP_SETS};
use mill_fsm::{Cluster, DataCommand, DataRefusal};
use mill_model::Timestamp;
use mill_model::limits::BACKUPS_KEPT_MAX;
use mill_model::retention::PROTECTED_DAYS;
use mill_model::schedule::{NEVER, next_time, time_zone};
use mill_model::spec::defaults::BACKUPS_KEPT;

use super::transfers::refused;
use crate::router::{Answer, Call, Router};

/// Longest cron expression. One that lists every minute, hour and day has about 350 bytes.
const EXPRESSION_BYTES_MAX: usize = 512;

pub(crate) fn serve(router: &mut Router) {
    router.serve(backups::SET_SCHEDULE, set);
}

/// The schedules of a cluster's first store.
pub(super) fn initial(cluster: &Cluster, now: Timestamp) -> StoreSchedule {
    if cluster.level < BACKUP_SETS {
        return StoreSchedule::default();
    }
    let schedule =
        StoreSchedule { verification: Some(WEEKLY.to_owned()), set_at: now, ..StoreSchedule::default() };
    with_floor(cluster, schedule)
}

/// Gives the schedules of a new store the floor, unless an admin has chosen another.
pub(super) fn with_floor(cluster: &Cluster, schedule: StoreSchedule) -> StoreSchedule {
    let default = (cluster.level >= BACKUP_HISTORY).then_some(PROTECTED_DAYS);
    StoreSchedule { protected_days: schedule.protected_days.or(default), ..schedule }
}

pub(super) fn describe(schedule: &StoreSchedule) -> backups::StoreSchedule {
    let or_never = |expression: &Option<String>| expression.as_deref().unwrap_or(NEVER).to_owned();
    backups::StoreSchedule {
        backups: or_never(&schedule.backups),
        keep: if schedule.keep == 0 { BACKUPS_KEPT } else { schedule.keep },
        tiers: schedule.tiers,
        protected_days: schedule.protected_days,
        rehearsed: schedule.rehearsed.iter().cloned().collect(),
        verification: or_never(&schedule.verification),
        time_zone: schedule.time_zone.as_deref().unwrap_or("UTC").to_owned(),
    }
}

async fn set(Call { server, caller, cluster, .. }: Call, change: ScheduleChange) -> Answer<Store> {
    let present = &cluster.backup_store.as_ref().ok_or_else(|| refused(&DataRefusal::NoStore))?.schedule;
    for project in change.rehearsed.iter().flatten().filter(|it| !present.rehearsed.contains(it)) {
        crate::lookup::project(&cluster, project)?;
    }
    let schedule = changed(present, change, server.now())?;
    let is_set =
        |cluster: &Arc<Cluster>| cluster.backup_store.as_ref().is_none_or(|store| store.schedule == schedule);
    server.propose(&caller, DataCommand::SetSchedule(schedule.clone()).into()).await?;
    super::backups::describe(&server, &*server.reaches(is_set).await, false)
}

fn changed(present: &StoreSchedule, change: ScheduleChange, now: Timestamp) -> Answer<StoreSchedule> {
    let present = describe(present);
    let keep = change.keep.unwrap_or(present.keep);
    if !(1..=BACKUPS_KEPT_MAX).contains(&keep) {
        return Err(ApiError::new(Code::BadRequest, format!("a schedule can't keep {keep} backups"))
            .hint(format!("choose a number from 1 to {BACKUPS_KEPT_MAX}")));
    }
    let tiers = change.tiers.unwrap_or(present.tiers);
    let protected_days = change.protected_days.or(present.protected_days);
    let mut counts = tiers.periods().map(|(_, count)| count).chain(protected_days);
    if let Some(count) = counts.find(|count| *count > BACKUPS_KEPT_MAX) {
        return Err(ApiError::new(Code::BadRequest, format!("a store can't keep {count} periods"))
            .hint(format!("choose a number from 0 to {BACKUPS_KEPT_MAX}")));
    }
    let zone = change.time_zone.unwrap_or(present.time_zone);
    if time_zone(Some(&zone)).is_none() {
        return Err(ApiError::new(Code::BadRequest, format!("`{zone:.64}` isn't a time zone"))
            .hint("use an IANA name such as Europe/Berlin; `timedatectl list-timezones` lists them"));
    }
    let mut rehearsed = BTreeSet::new();
    rehearsed.extend(change.rehearsed.unwrap_or(present.rehearsed));
    Ok(StoreSchedule {
        rehearsed,
        backups: read_expression(change.backups.unwrap_or(present.backups))?,
        verification: read_expression(change.verification.unwrap_or(present.verification))?,
        time_zone: Some(zone),
        keep,
        tiers,
        protected_days,
        set_at: now,
    })
}

fn read_expression(expression: String) -> Answer<Option<String>> {
    if expression == NEVER {
        return Ok(None);
    }
    if expression.len() > EXPRESSION_BYTES_MAX || next_time(&expression, None, Timestamp(0)).is_none() {
        return Err(ApiError::new(Code::BadRequest, format!("`{expression:.64}` isn't a schedule"))
            .because("it must be a cron expression of five parts that matches some date, or `never`")
            .hint("for example \"30 4 * * *\", every day at 4:30"));
    }
    Ok(Some(expression))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_keeps_what_it_does_not_name_and_refuses_wrong_values() {
        let present = initial(&Cluster::default(), Timestamp(1));
        let backups =
            |text: &str| ScheduleChange { backups: Some(text.to_owned()), ..ScheduleChange::default() };
        let new = changed(&present, backups("0 3 * * *"), Timestamp(2)).unwrap();
        assert_eq!((new.backups.as_deref(), new.keep), (Some("0 3 * * *"), BACKUPS_KEPT));
        assert_eq!(new.verification, present.verification);
        assert_eq!(changed(&new, backups(NEVER), Timestamp(3)).unwrap().backups, None);
        for wrong in [
            backups("daily"),
            backups("0 0 30 2 *"),
            ScheduleChange { keep: Some(0), ..ScheduleChange::default() },
            ScheduleChange { time_zone: Some("Mars".to_owned()), ..ScheduleChange::default() },
        ] {
            assert_eq!(changed(&present, wrong, Timestamp(2)).unwrap_err().code, Code::BadRequest);
        }
    }
}
