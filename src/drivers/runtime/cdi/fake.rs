//! A list of devices in memory.

use async_trait::async_trait;
use tokio::sync::watch;

use super::Devices;

/// The devices of a test node. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeDevices(watch::Sender<Vec<String>>);

impl FakeDevices {
    pub fn set(&self, devices: Vec<String>) {
        self.0.send_replace(devices);
    }
}

#[async_trait]
impl Devices for FakeDevices {
    fn list(&self) -> Vec<String> {
        self.0.borrow().clone()
    }

    async fn changed(&self, known: &[String]) {
        drop(self.0.subscribe().wait_for(|devices| devices != known).await);
    }
}
