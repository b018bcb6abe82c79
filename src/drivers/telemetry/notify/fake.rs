//! Receivers in memory.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;

use super::{Destination, Message, Notifier, NotifyError};

/// The receivers of a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeNotifier(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Messages with the kind of their destination.
    received: Vec<(&'static str, Message)>,
    kind_down: Option<&'static str>,
    refused_text: Option<String>,
}

impl FakeNotifier {
    /// From now on deliveries to destinations of this kind fail, or none does.
    pub fn go_down(&self, kind: Option<&'static str>) {
        self.state().kind_down = kind;
    }

    /// From now on a message whose document contains this text is a bad request.
    pub fn refuse(&self, text: &str) {
        self.state().refused_text = Some(text.to_owned());
    }

    /// Returns the texts that destinations of this kind have got since the last call.
    pub fn take(&self, kind: &str) -> Vec<String> {
        self.state().received.extract_if(.., |(to, _)| *to == kind).map(|(_, message)| message.text).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Notifier for FakeNotifier {
    async fn send(&self, to: &Destination, message: &Message) -> Result<(), NotifyError> {
        let mut state = self.state();
        if state.kind_down == Some(to.kind()) {
            return Err(NotifyError::Refused(reqwest::StatusCode::SERVICE_UNAVAILABLE));
        }
        if state.refused_text.as_ref().is_some_and(|text| message.document.to_string().contains(text)) {
            return Err(NotifyError::Refused(reqwest::StatusCode::BAD_REQUEST));
        }
        state.received.push((to.kind(), message.clone()));
        Ok(())
    }
}
