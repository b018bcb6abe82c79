//! Decides from counted requests whether a new version answers worse than the old one.
//!
//! # Why
//! A rollback for bad luck teaches users to turn trials off. So each share of bad requests is widened to its Wilson score
//! interval, and the new version is worse only if the two intervals lie apart by a margin.

use mill_fsm::trial::{Regression, Share};
use mill_model::limits::{TRIAL_ERRORS_PERCENT, TRIAL_FAST_MS, TRIAL_REQUESTS_MIN, TRIAL_SLOW_PERCENT};
use mill_model::traffic::DURATIONS_MS;

/// Standard deviations on each side of an interval.
const Z: f64 = 2.0;

/// Requests of one version.
#[derive(Debug, Clone, Copy)]
pub struct Requests<'a> {
    pub errors: u64,
    /// One number for each of [`DURATIONS_MS`], and one for those that took longer.
    pub durations: &'a [u64],
}

impl Requests<'_> {
    fn share(self, bad: u64) -> Share {
        Share { bad, all: self.durations.iter().sum() }
    }

    fn slower_than(self, ms: u32) -> Share {
        let classes = DURATIONS_MS.iter().filter(|end| **end <= ms).count();
        self.share(self.durations.iter().skip(classes).sum())
    }
}

/// Finds that the new version has more errors. An old one with too few requests is taken to have had none.
pub fn more_errors(new: Requests<'_>, old: Requests<'_>) -> Option<Regression> {
    let (new, old) = (new.share(new.errors), old.share(old.errors));
    let old = if old.all < TRIAL_REQUESTS_MIN { Share::default() } else { old };
    is_worse(new, old, TRIAL_ERRORS_PERCENT).then_some(Regression { slower_than_ms: None, new, old })
}

/// Finds that the new version has more slow requests: those that take twice as long as the time within which the old one answers
/// nine in ten.
pub fn slower(new: Requests<'_>, old: Requests<'_>) -> Option<Regression> {
    let ms = slow_from_ms(old)?;
    let (new, old) = (new.slower_than(ms), old.slower_than(ms));
    is_worse(new, old, TRIAL_SLOW_PERCENT).then_some(Regression { slower_than_ms: Some(ms), new, old })
}

/// Finds that most of the few requests of a canary were slow or have failed, while the old version had many good ones. The ingress
/// prefers replicas with few open requests, so the slowest canary gets the fewest.
pub fn starved(new: Requests<'_>, old: Requests<'_>) -> Option<Regression> {
    let ms = slow_from_ms(old)?;
    let candidates = [
        Regression { slower_than_ms: None, new: new.share(new.errors), old: old.share(old.errors) },
        Regression { slower_than_ms: Some(ms), new: new.slower_than(ms), old: old.slower_than(ms) },
    ];
    candidates.into_iter().find(|Regression { new, old, .. }| {
        // One slow request may be the program's first.
        (2..TRIAL_REQUESTS_MIN).contains(&new.all)
            && 2 * new.bad > new.all
            && interval(*new).0 > interval(*old).1
    })
}

fn slow_from_ms(old: Requests<'_>) -> Option<u32> {
    let is_usual = |ms: &u32| {
        let slow = old.slower_than(*ms);
        slow.all >= TRIAL_REQUESTS_MIN && slow.bad * 10 <= slow.all
    };
    let usual = DURATIONS_MS.into_iter().find(is_usual)?;
    DURATIONS_MS.into_iter().find(|ms| *ms >= TRIAL_FAST_MS.max(2 * usual))
}

fn is_worse(new: Share, old: Share, margin_percent: u32) -> bool {
    new.all >= TRIAL_REQUESTS_MIN && interval(new).0 > interval(old).1 + f64::from(margin_percent) / 100.0
}

/// The lowest and the highest share that the counts leave likely.
#[expect(clippy::cast_precision_loss, reason = "no ingress counts 2^53 requests")]
fn interval(Share { bad, all }: Share) -> (f64, f64) {
    if all == 0 {
        return (0.0, 0.0);
    }
    let (bad, all) = (bad.min(all) as f64, all as f64);
    let (centre, spread) = (bad + Z * Z / 2.0, Z * (bad * (all - bad) / all + Z * Z / 4.0).sqrt());
    ((centre - spread) / (all + Z * Z), (centre + spread) / (all + Z * Z))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_count_when_they_exceed_the_old_ones_beyond_doubt() {
        for (new, old, is_worse) in [
            ((20, 20), (0, 60), true),
            ((19, 19), (0, 60), false),
            ((1, 20), (0, 60), false),
            ((50, 1000), (0, 3000), true),
            ((900, 100_000), (0, 300_000), false),
            ((300, 1000), (900, 3000), false),
            ((500, 1000), (900, 3000), true),
            ((10, 100), (0, 0), true),
            ((10, 100), (3, 3), true),
        ] {
            let found = more_errors(
                Requests { errors: new.0, durations: &[new.1] },
                Requests { errors: old.0, durations: &[old.1] },
            );
            assert_eq!(found.is_some(), is_worse, "{new:?} against {old:?}");
        }
    }

    #[test]
    fn slow_is_twice_the_usual_time_and_enough_to_notice() {
        let in_class = |class: usize, count: u64| [vec![0; class], vec![count]].concat();
        for (new, old, ms) in [
            (in_class(3, 100), in_class(0, 300), None),
            (in_class(4, 100), in_class(0, 300), Some(50)),
            (in_class(5, 100), in_class(4, 300), None),
            (in_class(6, 100), in_class(4, 300), Some(250)),
            (in_class(11, 100), in_class(11, 300), None),
            (in_class(11, 100), in_class(0, 19), None),
            (vec![90, 0, 0, 0, 0, 10], in_class(0, 300), None),
        ] {
            let found =
                slower(Requests { errors: 0, durations: &new }, Requests { errors: 0, durations: &old });
            assert_eq!(found.and_then(|found| found.slower_than_ms), ms, "{new:?} against {old:?}");
        }
    }

    #[test]
    fn few_requests_count_only_if_most_of_them_are_bad() {
        let old = Requests { errors: 0, durations: &[585] };
        for (fast, slow, errors, is_starved) in
            [(0, 7, 0, true), (7, 0, 7, true), (0, 1, 0, false), (4, 3, 0, false), (0, 0, 0, false)]
        {
            let new = Requests { errors, durations: &[fast, 0, 0, 0, 0, 0, 0, 0, slow] };
            assert_eq!(starved(new, old).is_some(), is_starved, "{new:?}");
        }
    }

    #[test]
    fn versions_that_are_equally_bad_pass_a_long_trial() {
        let mut state = 7_u64;
        let mut fails = |percent| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            u64::from((state >> 33) % 100 < percent)
        };
        let mut is_rolled_back = |percent| {
            let (mut new, mut old) = (0, 0);
            (1..=150).any(|look: u64| {
                new += (0..10).map(|_| fails(percent)).sum::<u64>();
                old += (0..30).map(|_| fails(percent)).sum::<u64>();
                let new = Requests { errors: new, durations: &[look * 10] };
                more_errors(new, Requests { errors: old, durations: &[look * 30] }).is_some()
            })
        };
        let rollbacks = [1, 5, 30].repeat(300).into_iter().filter(|percent| is_rolled_back(*percent)).count();
        assert!(rollbacks <= 18, "{rollbacks} of 900");
    }
}
