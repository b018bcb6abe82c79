//! Says when a mirror's two copies are compared.

use mill_model::Timestamp;

const HOUR_MILLIS: u64 = 3_600_000;
const WEEK_MILLIS: u64 = 7 * 24 * HOUR_MILLIS;

/// Sunday at 01:00 UTC, counted from the Thursday on which timestamps begin.
const BEGIN_MILLIS: u64 = (3 * 24 + 1) * HOUR_MILLIS;

/// A daemon that starts later in the week leaves that comparison out, so a crash loop doesn't keep the disks busy.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    week: Option<u64>,
}

impl Schedule {
    /// Returns true once in each new week.
    pub(super) fn take_due(&mut self, now: Timestamp) -> bool {
        let week = now.0.saturating_sub(BEGIN_MILLIS) / WEEK_MILLIS;
        self.week.replace(week).is_some_and(|last| last < week)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_is_due_once_on_sunday_night() {
        // 2027-01-03T01:00:00Z
        let sunday = 1_798_938_000_000;
        let mut schedule = Schedule::default();
        let times =
            [sunday - 2, sunday - 1, sunday, sunday + 1, sunday + WEEK_MILLIS - 1, sunday + WEEK_MILLIS];
        assert_eq!(
            times.map(|it| schedule.take_due(Timestamp(it))),
            [false, false, true, false, false, true]
        );
    }
}
