//! Hashes of specs: equal ones need no restart.

use mill_model::{ContainerSpec, ServiceSpec, SpecHash, TaskSpec};
use mill_protos::v1 as pb;
use prost::Message as _;

use super::Wire as _;
use sha2::{Digest as _, Sha256};

/// Hash of all that a service's containers depend on: not of the number of replicas, the order of updates,
/// what it waits for in a deploy, or the ways by which it is reached.
pub fn service_hash(spec: &ServiceSpec) -> SpecHash {
    let spec = ServiceSpec { container: without_directory_names(&spec.container), ..spec.clone() };
    let message = pb::ServiceSpec {
        replicas: 0,
        update: None,
        depends_on: vec![],
        awaits_start: vec![],
        optional_dependencies: vec![],
        restarts_with: vec![],
        routes: vec![],
        listen: vec![],
        allow: vec![],
        aliases: vec![],
        backups: vec![],
        standbys: vec![],
        is_highly_available: None,
        is_multi_zone: false,
        disposable: vec![],
        auto_update: None,
        ..spec.wire()
    };
    digest("service", &message.encode_to_vec())
}

/// Hash of a task.
pub fn task_hash(spec: &TaskSpec) -> SpecHash {
    let spec = TaskSpec {
        container: without_directory_names(&spec.container),
        optional_dependencies: vec![],
        ..spec.clone()
    };
    digest("task", &spec.wire().encode_to_vec())
}

/// Naming a directory changes nothing in a container, so it replaces no replica and repeats no task.
fn without_directory_names(container: &ContainerSpec) -> ContainerSpec {
    let mut container = container.clone();
    container.options.mounts.iter_mut().for_each(|mount| mount.volume = None);
    container
}

fn digest(kind: &str, bytes: &[u8]) -> SpecHash {
    let mut hasher = Sha256::new();
    hasher.update(kind.as_bytes());
    hasher.update([0]);
    hasher.update(bytes);
    SpecHash(hasher.finalize().into())
}
