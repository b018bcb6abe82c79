//! A machine that is a list.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{CleanUp, Leftover, LeftoverKind, Leftovers, RunningInstance, SweepError, system};

/// Leftovers that are names only. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeSweep {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    owners: Vec<RunningInstance>,
    found: Leftovers,
    stuck: Option<String>,
    closed: u32,
}

impl FakeSweep {
    /// A machine on which these are left.
    pub fn of(left: &[(LeftoverKind, &str)]) -> Self {
        let fake = Self::default();
        fake.state().found.left = left.iter().map(|(kind, name)| Leftover::of(*kind, *name)).collect();
        fake
    }

    /// Adds a running instance that uses the home.
    pub fn occupy(&self, owner: RunningInstance) {
        self.state().owners.push(owner);
    }

    /// Adds an object that doesn't belong to Mill.
    pub fn add_foreign(&self, kind: LeftoverKind, name: &str) {
        self.state().found.foreign.push(Leftover::of(kind, name));
    }

    /// Makes the removal of the leftover with this name fail.
    pub fn make_stuck(&self, name: &str) {
        self.state().stuck = Some(name.to_owned());
    }

    pub fn left(&self) -> Vec<Leftover> {
        self.state().found.left.clone()
    }

    /// Returns the number of ended clean-ups.
    pub fn closed(&self) -> u32 {
        self.state().closed
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CleanUp for FakeSweep {
    async fn claim(&mut self) -> Result<Vec<RunningInstance>, SweepError> {
        Ok(self.state().owners.clone())
    }

    async fn find(&mut self) -> Result<Leftovers, SweepError> {
        Ok(self.state().found.clone())
    }

    async fn remove(&mut self, left: &Leftover) -> Result<(), SweepError> {
        let mut state = self.state();
        if state.stuck.as_ref() == Some(&left.name) {
            return Err(system("remove", left.name.as_ref())(io::ErrorKind::ResourceBusy.into()));
        }
        state.found.left.retain(|other| other != left);
        Ok(())
    }

    async fn close(&mut self) -> Result<(), SweepError> {
        self.state().closed += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_fake_keeps_what_is_stuck_and_no_more() {
        let mut fake = FakeSweep::of(&[(LeftoverKind::Container, "web-2222.1"), (LeftoverKind::Mount, "/m")]);
        fake.make_stuck("/m");
        for left in fake.find().await.unwrap().left {
            assert_eq!(fake.remove(&left).await.is_err(), left.kind == LeftoverKind::Mount);
        }
        assert_eq!(fake.left(), [Leftover::of(LeftoverKind::Mount, "/m")]);
        fake.close().await.unwrap();
        assert_eq!(fake.closed(), 1);
    }
}
