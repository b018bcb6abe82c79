//! Gauges that a test sets.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;

use super::{Gauge, Gauges, Place, Resource};

/// A machine that lacks nothing, until a test says otherwise. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeGauges(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    gauges: Vec<Gauge>,
    is_disk_full: bool,
    reboot_marker: Option<PathBuf>,
}

impl FakeGauges {
    pub fn set(&self, gauges: Vec<Gauge>) {
        self.state().gauges = gauges;
    }

    pub fn fill_disk(&self, is_full: bool) {
        self.state().is_disk_full = is_full;
    }

    pub fn require_reboot(&self, marker: Option<PathBuf>) {
        self.state().reboot_marker = marker;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Gauges for FakeGauges {
    async fn read(&self) -> Vec<Gauge> {
        self.state().gauges.clone()
    }

    async fn disks(&self, _: Vec<Place>) -> Vec<Gauge> {
        let limit = 100 << 30;
        let used = if self.state().is_disk_full { limit } else { 0 };
        vec![Gauge {
            resource: Resource::DiskSpace(Place::DataDirectory, "/var/lib/mill".into()),
            used,
            limit,
        }]
    }

    async fn reboot_marker(&self) -> Option<PathBuf> {
        self.state().reboot_marker.clone()
    }
}
