//! Lets the plane find and resume paused fake containers.

use std::collections::BTreeSet;

use mill_drivers_system::cgroups::{CgroupError, Freezer};
use mill_model::ContainerName;

use super::FakeContainers;

impl Freezer for FakeContainers {
    fn paused(&self, _: &str) -> Result<BTreeSet<ContainerName>, CgroupError> {
        let state = self.state();
        Ok(state.containers.iter().filter(|(_, it)| it.is_paused).map(|(name, _)| name.clone()).collect())
    }

    fn thaw(&self, _: &str, name: &ContainerName) -> Result<(), CgroupError> {
        self.state().containers.entry(name.clone()).and_modify(|fake| fake.is_paused = false);
        Ok(())
    }
}
