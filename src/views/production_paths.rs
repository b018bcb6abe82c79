//! Finds the paths through which another environment would change production's files.

use std::path::Path;

use mill_fsm::Cluster;
use mill_model::spec::{MountAccess, NodeMount, Place, paths_overlap, pinned_node};
use mill_model::{ContainerSpec, ProjectName, ProjectSpec, WorkloadName};

/// A path of a node, or an export of a file server, that a workload may write and that production uses.
#[derive(Debug, PartialEq, Eq)]
pub struct SharedPath {
    pub workload: WorkloadName,
    pub path: String,
    /// True if the environment is deployed with this path already.
    pub is_deployed: bool,
}

/// Compares the target with production's present mounts, and with those at which it has left data.
pub fn of(cluster: &Cluster, target: &ProjectSpec, production: &ProjectName) -> Vec<SharedPath> {
    let specs: Vec<ProjectSpec> =
        cluster.last_spec(production).into_iter().chain([cluster.storage_of(production).users]).collect();
    let deployed = cluster.last_spec(&target.name);

    let mut shared = vec![];
    for (name, container, place) in target.workloads() {
        let users = || specs.iter().flat_map(ProjectSpec::workloads);
        let neighbours = || users().filter(|(.., other)| may_share_node(place, other));
        let mounts = container.writable_mounts().filter(|own| {
            neighbours().flat_map(|(_, other, _)| &other.options.mounts).any(|live| changes(own, live))
        });
        let exports = written_exports(container).filter(|own| {
            users().flat_map(|(_, other, _)| other.exports()).any(|live| paths_overlap(own, live))
        });

        let before = deployed.iter().flat_map(ProjectSpec::workloads).find(|(own, ..)| *own == name);
        for path in mounts.map(|mount| mount.source.as_str()).chain(exports) {
            let is_deployed = before.is_some_and(|(_, old, _)| {
                old.writable_mounts().any(|mount| mount.source == path)
                    || written_exports(old).any(|it| it == path)
            });
            shared.push(SharedPath { workload: name.clone(), path: path.to_owned(), is_deployed });
        }
    }
    shared
}

/// Returns true if writes to `own` reach files of `live`. A monitoring service may read `/`, which doesn't make all paths its own.
fn changes(own: &NodeMount, live: &NodeMount) -> bool {
    let reaches = |own: &str, path: &str| {
        if live.read_only { Path::new(path).starts_with(own) } else { paths_overlap(own, path) }
    };
    spellings(own).any(|own| spellings(live).any(|path| reaches(own, path)))
}

/// Returns the source as it is written, and with its symbolic links resolved if that is known.
fn spellings(mount: &NodeMount) -> impl Iterator<Item = &str> {
    let resolved = match &mount.access {
        MountAccess::Granted { resolved } => Some(resolved.as_str()),
        MountAccess::Allowed | MountAccess::Restricted => None,
    };
    [mount.source.as_str()].into_iter().chain(resolved)
}

fn written_exports(container: &ContainerSpec) -> impl Iterator<Item = &str> {
    container.volumes.iter().filter(|volume| !volume.read_only).filter_map(|volume| volume.export())
}

fn may_share_node(first: &[Place], second: &[Place]) -> bool {
    pinned_node(first).zip(pinned_node(second)).is_none_or(|(first, second)| first == second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_path_changes_data_above_and_below_it_but_only_read_only_files_below_it() {
        for (own, live, is_read_only, expected) in [
            ("/srv/db", "/srv/db", false, true),
            ("/srv/db/staging", "/srv/db", false, true),
            ("/srv", "/srv/db", false, true),
            ("/srv/db2", "/srv/db", false, false),
            ("/srv", "/srv/site", true, true),
            ("/srv/db", "/", true, false),
        ] {
            let found = changes(&NodeMount::new(own, "/x", false), &NodeMount::new(live, "/x", is_read_only));
            assert_eq!(found, expected, "{own} {live}");
        }

        let access = MountAccess::Granted { resolved: "/srv/db".to_owned() };
        let link = NodeMount { access, ..NodeMount::new("/link", "/x", false) };
        assert!(changes(&link, &NodeMount::new("/srv/db", "/x", false)));
    }
}
