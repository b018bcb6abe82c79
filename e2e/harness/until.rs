//! Waiting for a state: the one place of the scenarios that sleeps.

use std::thread;
use std::time::{Duration, Instant};

use super::Failed;

/// Pause between two looks, short beside what is waited for.
const LOOK_EVERY: Duration = Duration::from_millis(25);
/// Length of the pause between two checks, as a multiple of the time that the last check took. On a slow machine,
/// checks without pause take CPU time from the process under test.
const RESTS: u32 = 3;
/// Pause where the wait itself is measured.
const LOOK_CLOSELY_EVERY: Duration = Duration::from_millis(1);

pub enum PollResult<T> {
    /// It is so.
    Yes(T),
    /// Not yet; this was seen instead.
    No(String),
}

impl PollResult<()> {
    /// `Yes` if it holds, else what was seen.
    pub fn at(holds: bool, seen: impl std::fmt::Debug) -> Self {
        match holds {
            true => Self::Yes(()),
            false => Self::No(format!("{seen:?}")),
        }
    }
}

/// Looks until it is so.
///
/// # Errors
/// It isn't within `deadline`: says what was waited for and what the last look saw. An error of the look itself
/// counts as something seen, since a daemon that is killed and restarted refuses connections for a moment.
pub fn until<T>(
    what: &str,
    deadline: Duration,
    look: impl FnMut() -> Result<PollResult<T>, Failed>,
) -> Result<T, Failed> {
    look_every(|took| LOOK_EVERY.max(took * RESTS), what, deadline, look)
}

/// Looks until it is so, every millisecond: where the time until then is what is measured.
///
/// # Errors
/// As [`until`].
pub fn closely<T>(
    what: &str,
    deadline: Duration,
    look: impl FnMut() -> Result<PollResult<T>, Failed>,
) -> Result<T, Failed> {
    look_every(|_| LOOK_CLOSELY_EVERY, what, deadline, look)
}

/// Polls at a fixed interval: for a measured wait whose check is too expensive for [`closely`].
///
/// # Errors
/// As [`until`].
pub fn poll<T>(
    interval: Duration,
    what: &str,
    deadline: Duration,
    look: impl FnMut() -> Result<PollResult<T>, Failed>,
) -> Result<T, Failed> {
    look_every(|_| interval, what, deadline, look)
}

fn look_every<T>(
    pause: impl Fn(Duration) -> Duration,
    what: &str,
    deadline: Duration,
    mut look: impl FnMut() -> Result<PollResult<T>, Failed>,
) -> Result<T, Failed> {
    let begun = Instant::now();
    loop {
        let looked = Instant::now();
        let seen = match look() {
            Ok(PollResult::Yes(found)) => return Ok(found),
            Ok(PollResult::No(seen)) => seen,
            Err(error) => error.to_string(),
        };
        if begun.elapsed() >= deadline {
            return Err(Failed::because(format!("not within {deadline:?}: {what}\n    last seen: {seen}")));
        }
        thread::sleep(pause(looked.elapsed()));
    }
}

/// Lets time pass where the passing itself is what is tested: a rate, a share of a processor, a random moment.
pub fn let_pass(time: Duration) {
    thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn until_returns_what_was_found_and_fails_with_what_was_seen() {
        let mut looks = 0;
        let found = until("three looks", Duration::from_secs(5), || {
            looks += 1;
            Ok(if looks == 3 { PollResult::Yes(looks) } else { PollResult::No(looks.to_string()) })
        });
        assert_eq!(found.unwrap(), 3);
        let failed =
            until::<()>("rain", Duration::ZERO, || Ok(PollResult::No("sun".to_owned()))).unwrap_err();
        let text = failed.to_string();
        assert!(text.contains("rain") && text.contains("sun"), "{text}");
        let failed = until::<()>("rain", Duration::ZERO, || Err(Failed::because("fog"))).unwrap_err();
        assert!(failed.to_string().contains("fog"));
    }
}
