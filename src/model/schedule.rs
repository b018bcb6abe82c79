//! Times at which something recurs: a cron expression in a time zone.

use std::fmt;
use std::str::FromStr;

use croner::Cron;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use thiserror::Error;

use crate::Timestamp;

/// Stands in the place of a cron expression for something that has no schedule on purpose.
pub const NEVER: &str = "never";

/// A cron expression of five parts, as crontab(5) has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule(Cron);

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("it isn't a cron expression: {0}")]
pub struct InvalidSchedule(String);

impl FromStr for Schedule {
    type Err = InvalidSchedule;

    fn from_str(text: &str) -> Result<Self, InvalidSchedule> {
        let parser = croner::parser::CronParser::builder().seconds(croner::parser::Seconds::Disallowed);
        let parser = parser.year(croner::parser::Year::Disallowed).build();
        parser.parse(text).map(Self).map_err(|error| InvalidSchedule(error.to_string()))
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str())
    }
}

/// The time zone of an IANA name; UTC without one. Its rules are part of the binary, so every node has the same.
pub fn time_zone(name: Option<&str>) -> Option<TimeZone> {
    name.map_or(Some(TimeZone::UTC), |name| TimeZoneDatabase::bundled().get(name).ok())
}

/// Returns the first time of a cron expression after `moment`. `None` also for [`NEVER`].
pub fn next_time(expression: &str, zone: Option<&str>, moment: Timestamp) -> Option<Timestamp> {
    expression.parse::<Schedule>().ok()?.next_after(moment, time_zone(zone)?)
}

impl Schedule {
    /// Returns the first time after `moment`. `None` if there is none, as for the 30th of February.
    pub fn next_after(&self, moment: Timestamp, zone: TimeZone) -> Option<Timestamp> {
        let moment = jiff::Timestamp::from_millisecond(i64::try_from(moment.0).ok()?).ok()?;
        let next = self.0.find_next_occurrence(&moment.to_zoned_datetime(zone), false).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok().map(Timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(schedule: &str, moment: &str, zone: &str) -> Option<String> {
        let moment: jiff::Timestamp = moment.parse().unwrap();
        let moment = Timestamp(moment.as_millisecond().try_into().unwrap());
        let schedule: Schedule = schedule.parse().unwrap();
        schedule.next_after(moment, time_zone(Some(zone)).unwrap()).map(|next| next.to_string())
    }

    #[test]
    fn schedule_goes_by_its_time_zone_and_skips_no_day() {
        let berlin = "Europe/Berlin";
        for (schedule, moment, zone, expected) in [
            ("0 3 * * *", "2026-12-22T02:59:59Z", "UTC", Some("2026-12-22T03:00:00.000Z")),
            ("0 3 * * *", "2026-12-22T03:00:00Z", "UTC", Some("2026-12-23T03:00:00.000Z")),
            ("0 3 * * *", "2026-12-22T03:00:00Z", berlin, Some("2026-12-23T02:00:00.000Z")),
            // On this day the clock goes from 2:00 to 3:00.
            ("30 2 * * *", "2026-03-28T12:00:00Z", berlin, Some("2026-03-29T01:00:00.000Z")),
            // On this day 2:30 comes twice.
            ("30 2 * * *", "2026-10-25T00:30:00Z", berlin, Some("2026-10-26T01:30:00.000Z")),
            ("0 0 * * sun", "2026-12-22T00:00:00Z", "UTC", Some("2026-12-27T00:00:00.000Z")),
            ("0 0 30 2 *", "2026-12-22T00:00:00Z", "UTC", None),
        ] {
            assert_eq!(next(schedule, moment, zone).as_deref(), expected, "{schedule} after {moment}");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "daily", "0 3 * *", "0 0 3 * * *", "61 3 * * *"] {
            assert!(text.parse::<Schedule>().is_err(), "{text}");
        }
    }
}
