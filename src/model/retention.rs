//! Defines the tiers by which scheduled backups are kept: one for each hour, day, week or month.

use std::fmt;
use std::time::Duration;

use jiff::tz::TimeZone;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Timestamp;

pub const DAY: Duration = Duration::from_hours(24);

/// Days for which a new store keeps each day's first backup. Two weeks cover a holiday in which no one notices a loss.
pub const PROTECTED_DAYS: u32 = 14;

/// Numbers of periods of which the first scheduled backup is kept.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tiers {
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Period {
    Hour,
    Day,
    /// From Monday to Sunday.
    Week,
    Month,
}

impl Tiers {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Lists the tiers that keep something.
    pub fn periods(self) -> impl Iterator<Item = (Period, u32)> {
        let all = [
            (Period::Hour, self.hourly),
            (Period::Day, self.daily),
            (Period::Week, self.weekly),
            (Period::Month, self.monthly),
        ];
        all.into_iter().filter(|(_, count)| *count > 0)
    }
}

/// `, 7 daily, 4 weekly`, to follow the number of most recent backups.
impl fmt::Display for Tiers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.periods().try_for_each(|(period, count)| write!(f, ", {count} {}", period.adjective()))
    }
}

impl Period {
    pub const fn adjective(self) -> &'static str {
        match self {
            Self::Hour => "hourly",
            Self::Day => "daily",
            Self::Week => "weekly",
            Self::Month => "monthly",
        }
    }

    /// Its usual length. That of a month is the average.
    pub const fn length(self) -> Duration {
        Duration::from_hours(match self {
            Self::Hour => 1,
            Self::Day => 24,
            Self::Week => 7 * 24,
            Self::Month => 730,
        })
    }

    /// Returns a number that is the same for all times of one period.
    pub fn number(self, at: Timestamp, zone: &TimeZone) -> i64 {
        let instant = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
        let instant = instant.unwrap_or(jiff::Timestamp::MAX);
        let date = zone.to_datetime(instant).date();
        match self {
            Self::Hour => instant.as_second() / 3600,
            Self::Day => i64::from(date.year()) * 1000 + i64::from(date.day_of_year()),
            Self::Week => {
                let week = date.iso_week_date();
                i64::from(week.year()) * 100 + i64::from(week.week())
            }
            Self::Month => i64::from(date.year()) * 100 + i64::from(date.month()),
        }
    }
}
