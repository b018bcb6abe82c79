//! Receivers in memory.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Destination, Message, Notifier, NotifyError};

/// The receivers of a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeNotifier(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Messages with the kind of their destination.
    received: Vec<(&'static str, Message)>,
    kind_down: Option<&'static str>,
}

impl FakeNotifier {
    /// From now on deliveries to destinations of this kind fail, or none does.
    pub fn go_down(&self, kind: Option<&'static str>) {
        self.state().kind_down = kind;
    }

    /// Returns the texts that destinations of this kind have got since the last call.
    pub fn take(&self, kind: &str) -> Vec<String> {
        self.state().received.extract_if(.., |(to, _)| *to == kind).map(|(_, message)| message.text).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Notifier for FakeNotifier {
    async fn send(&self, to: &Destination, message: &Message) -> Result<(), NotifyError> {
        let mut state = self.state();
        if state.kind_down == Some(to.kind()) {
            return Err(NotifyError::Refused(reqwest::StatusCode::SERVICE_UNAVAILABLE));
        }
        state.received.push((to.kind(), message.clone()));
        Ok(())
    }
}
