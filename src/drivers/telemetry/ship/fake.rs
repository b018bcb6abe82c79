//! A collector in memory.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use mill_model::NodeName;

use super::{Batch, Collector, ServiceOutput, ShipError, Shipper};

/// The collector of a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeShipper(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    lines: Vec<String>,
    refusal: Option<u16>,
    next_error: Option<ShipError>,
}

impl FakeShipper {
    /// From now on it refuses batches with this status, or takes them.
    pub fn refuse(&self, status: Option<u16>) {
        self.state().refusal = status;
    }

    /// Fails the next batch with this error.
    pub fn fail_next(&self, error: ShipError) {
        self.state().next_error = Some(error);
    }

    /// Returns the lines that it has taken since the last call.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.state().lines)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Shipper for FakeShipper {
    async fn ship(&self, _: &Collector, _: &NodeName, batch: Arc<Batch>) -> Result<(), ShipError> {
        let mut state = self.state();
        if let Some(error) = state.next_error.take() {
            return Err(error);
        }
        if let Some(status) = state.refusal.and_then(|status| status.try_into().ok()) {
            return Err(ShipError::Refused { status, retry_after: None });
        }
        if let Batch::Output(output) = &*batch {
            state.lines.extend(output.iter().flat_map(ServiceOutput::lines));
        }
        Ok(())
    }
}
