//! Lets a test decide how fake containers and their runtime behave and fail.

use std::time::Duration;

use mill_drivers_system::cgroups::{Oom, OomKills};
use mill_model::ContainerName;
use tokio::time::Instant;

use super::{FakeContainers, Script};
use crate::containers::StartError;

impl FakeContainers {
    /// Sets the behavior of containers of this image repository (`library/web`) or digest that are started from now on.
    pub fn script(&self, repository: &str, script: Script) {
        self.state().scripts.insert(repository.to_owned(), script);
    }

    /// The next start fails so; several are used up in order.
    pub fn fail_next_start(&self, error: StartError) {
        self.state().start_failures.push(error);
    }

    /// Each call takes this long.
    pub fn slow_down(&self, each: Duration) {
        self.state().slow = each;
    }

    /// Each start takes so many seconds of a processor that all of them share.
    pub fn make_starts_work(&self, seconds: u32) {
        self.state().work = seconds;
    }

    /// The machine is started again: nothing that ran is left.
    pub fn reboot(&self) {
        let mut state = self.state();
        state.boots += 1;
        state.containers.clear();
        drop(state);
        self.changed();
    }

    /// The runtime is out of reach until [`Self::repair`]; containers keep running.
    pub fn break_down(&self) {
        self.state().broken = true;
        self.changed();
    }

    /// The runtime is back.
    pub fn repair(&self) {
        self.state().broken = false;
        self.changed();
    }

    /// A container ends now with this code, 128 + n for signal n.
    pub fn end(&self, name: &ContainerName, code: u8) {
        if let Some(fake) = self.state().containers.get_mut(name) {
            fake.ends = Some((Instant::now(), code));
        }
        self.changed();
    }

    /// The kernel kills another process in a container because it reached its memory limit.
    pub fn kill_for_memory(&self, name: &ContainerName) {
        if let Some(fake) = self.state().containers.get_mut(name) {
            let count = fake.oom.map_or(0, |kills| kills.count) + 1;
            fake.oom = Some(OomKills { count, whose: Oom::Ceiling });
        }
    }

    /// A container vanishes behind Mill's back.
    pub fn forget(&self, name: &ContainerName) {
        self.state().containers.remove(name);
        self.changed();
    }

    /// A lie: `list` doesn't show this container though it is there.
    pub fn hide(&self, name: &ContainerName) {
        self.state().hidden.insert(name.clone());
    }
}
