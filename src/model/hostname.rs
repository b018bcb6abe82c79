//! Chooses the host name of a container.

use crate::names::{AllocId, WorkloadName};
use crate::spec::ContainerSpec;

/// Returns the host name of replica `index`. Programs such as RabbitMQ find their data by it, so it stays with a volume. `container`
/// includes the replica's anonymous volumes, and `layer_owner` is the first alloc that had its writable layer.
pub fn hostname(container: &ContainerSpec, name: &WorkloadName, index: u32, layer_owner: &AllocId) -> String {
    let has_data = container.persistent_volumes().next().is_some();
    let has_named = container.persistent_volumes().any(|volume| {
        container.options.anonymous_volumes.iter().all(|anonymous| anonymous.path != volume.path)
    });
    let by_default = || {
        if has_named || has_data && index == 0 {
            name.to_string()
        } else if has_data {
            format!("{name}-{index}")
        } else {
            layer_owner.to_string()
        }
    };
    container.options.hostname.clone().unwrap_or_else(by_default)
}
