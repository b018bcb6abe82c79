//! Ensures that a write is done only once, even if it is requested repeatedly (`Idempotency-Key`).
//!
//! # Why
//! - **In the state**, so that it holds across a restart of a daemon and a change of leaders. The key is in the same
//!   entry as the write, so there is no moment at which only one of them is known.
//! - **The result is kept, not the answer**: answers are made from the state, and some contain values that must not
//!   be stored. If an answer can't be made later because its subject is gone, its text is stored with the key.
//! - **Neither the key nor a plain hash of the request is stored.** The request's hash includes the key, which is
//!   kept nowhere: a secret in the request can't be guessed from the hash.
//! - **Only successful writes are recorded.** A refused write may be requested again.

use mill_model::Timestamp;
use mill_model::limits::{ONCE_KEPT, ONCE_KEPT_FOR};

use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::rejected::Rejected;

/// A write that shall be done once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// SHA-256 of who asks and the key that they gave.
    pub key: [u8; 32],
    /// SHA-256 of the key and all that was asked.
    pub request: [u8; 32],
    /// The answer, where it can't be made later; at most [`mill_model::limits::ONCE_ANSWER_BYTES_MAX`].
    pub answer: Option<String>,
}

/// One that was done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyRecord {
    pub once: IdempotencyKey,
    /// Time of the write, by the state's clock.
    pub at: Timestamp,
    pub done: CommandOutput,
}

impl Cluster {
    /// Returns the write that was done under the key, if it is still recorded.
    ///
    /// # Errors
    /// It was something else.
    pub fn done_before(&self, once: &IdempotencyKey) -> Result<Option<&IdempotencyRecord>, Rejected> {
        let of_key = |before: &&IdempotencyRecord| {
            before.once.key == once.key && self.time < before.at.after(ONCE_KEPT_FOR)
        };
        match self.once.iter().rev().find(of_key) {
            Some(before) if before.once.request != once.request => Err(Rejected::KeyReused),
            before => Ok(before),
        }
    }

    /// Returns the result for a repeated write; `None` if the write isn't a repeated one.
    pub(crate) fn repeated(&self, once: Option<&IdempotencyKey>) -> Option<ApplyResult> {
        self.done_before(once?).map(|before| Some(before?.done.clone())).transpose()
    }

    pub(crate) fn keep_once(&mut self, once: IdempotencyKey, done: CommandOutput) {
        self.once.push_back(IdempotencyRecord { once, at: self.time, done });
        let is_over = |before: &IdempotencyRecord| before.at.after(ONCE_KEPT_FOR) <= self.time;
        while self.once.len() > ONCE_KEPT || self.once.front().is_some_and(is_over) {
            self.once.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use mill_model::{RegistryHost, Role};

    use super::*;
    use crate::access::Author;
    use crate::command::{Command, Entry, NewToken};

    fn once(key: u8, request: u8) -> IdempotencyKey {
        IdempotencyKey { key: [key; 32], request: [request; 32], answer: None }
    }

    fn keyed(key: u32, once: IdempotencyKey, name: &str) -> Command {
        let author = Author { token: "ann".into(), from: "10.0.0.9".into(), what: "POST /v1/tokens".into() };
        let mut hash = [7; 32];
        hash[..4].copy_from_slice(&key.to_be_bytes());
        let name = name.parse().unwrap();
        let new = NewToken {
            name,
            role: Role::Viewer,
            grant: Default::default(),
            hash,
            expires_at: None,
            uses: None,
            by: "ann".into(),
        };
        Command::Audited { author, once: Some(once), command: Box::new(Command::CreateToken(new)) }
    }

    fn apply(cluster: &mut Cluster, now: u64, command: &Command) -> ApplyResult {
        let bytes = Entry { now: Timestamp(now), command: command.clone() }.encode();
        assert_eq!(Entry::decode(&bytes).unwrap().command, *command);
        let done = cluster.apply(&bytes).unwrap();
        cluster.check().unwrap();
        done
    }

    #[test]
    fn a_repeated_write_is_done_once_and_told_the_same_after_a_restart_too() {
        let mut cluster = crate::tests::bootstrapped();
        let first = apply(&mut cluster, 10, &keyed(1, once(1, 1), "ci"));
        let mut again = Cluster::from_snapshot(&cluster.to_snapshot()).unwrap();
        assert_eq!(again, cluster);
        assert_eq!(apply(&mut again, 11, &keyed(2, once(1, 1), "other")), first);
        assert_eq!((again.tokens.len(), again.audit.len()), (2, 1), "nothing was made or written down");
        assert_eq!(apply(&mut again, 12, &keyed(2, once(1, 2), "other")), Err(Rejected::KeyReused));
        assert!(apply(&mut again, 13, &keyed(2, once(2, 2), "other")).is_ok());
    }

    #[test]
    fn a_refused_write_may_be_asked_for_again() {
        let mut cluster = crate::tests::bootstrapped();
        let host: RegistryHost = "r.test".parse().unwrap();
        let author = Author { token: "ann".into(), from: "10.0.0.9".into(), what: "DELETE".into() };
        let forget = Command::DeleteRegistry { host };
        let forget = Command::Audited { author, once: Some(once(1, 1)), command: Box::new(forget) };
        assert!(matches!(apply(&mut cluster, 10, &forget), Err(Rejected::NoSuchRegistry(_))));
        assert!(apply(&mut cluster, 11, &keyed(1, once(1, 2), "ci")).is_ok(), "the key is as new");
    }

    #[test]
    fn what_is_remembered_is_bounded_in_number_and_in_time() {
        let mut cluster = crate::tests::bootstrapped();
        for number in 0..=ONCE_KEPT {
            let mut once = once(0, 0);
            once.key[..8].copy_from_slice(&(number as u64).to_be_bytes());
            cluster.keep_once(once, CommandOutput::Plain);
        }
        assert_eq!(cluster.once.len(), ONCE_KEPT);
        assert_eq!(cluster.done_before(&once(0, 0)), Ok(None), "the oldest made room");
        let day = u64::try_from(ONCE_KEPT_FOR.as_millis()).unwrap();
        let start = cluster.time.0;
        cluster.keep_once(once(9, 9), CommandOutput::Plain);
        cluster.time = Timestamp(start + day - 1);
        assert!(cluster.done_before(&once(9, 9)).unwrap().is_some());
        cluster.time = Timestamp(start + day);
        assert_eq!(cluster.done_before(&once(9, 9)), Ok(None));
        cluster.keep_once(once(8, 8), CommandOutput::Plain);
        assert_eq!(cluster.once.len(), 1);
    }
}
