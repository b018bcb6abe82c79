//! Finds out how a project's services use its files and directories. Services that aren't selected count too, so that the
//! result doesn't depend on the selection.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use mill_model::spec::Lifecycle;

use super::classify::{Access, MountKind};
use crate::convert::{lifecycle, service};
use crate::model::deployed_service;
use crate::normalize::RELATIVE;
use crate::tree::Node;
use crate::{Files, Model, PathKind, paths};

/// All keys are the absolute sources of bind mounts.
#[derive(Default)]
pub(in crate::convert) struct PathUsage<'a> {
    pub(in crate::convert) written_directories: BTreeSet<&'a str>,
    /// The sources that don't exist. One volume holds such a directory and the written ones below it.
    missing: BTreeSet<&'a str>,
    /// The files that a single container may write.
    writable_files: BTreeMap<&'a str, Access>,
    declared: BTreeMap<&'a Path, MountKind>,
    /// The node's paths of the sources that are deployed as writable host paths.
    pub(in crate::convert) written_on_node: BTreeMap<&'a Path, &'a str>,
    /// The sources that a deployed service has as content.
    pub(super) uploaded: BTreeSet<&'a str>,
}

impl<'a> PathUsage<'a> {
    pub(in crate::convert) fn of(model: &'a Model, files: &dyn Files) -> Self {
        let binds =
            |service: &'a Node| service.items("volumes").iter().filter(|it| it.text_at("type") == "bind");
        let mut usage = Self::default();
        for mount in model.all_services().flat_map(|(_, service)| binds(service)) {
            usage
                .declared
                .extend(declared_kind(mount).map(|kind| (Path::new(mount.text_at("source")), kind)));
        }

        for (name, service) in model.all_services() {
            let deployed = deployed_service(&model.deployed, name);
            let is_single = lifecycle::of(model, name, service) == Lifecycle::Docker
                && has_one_replica(service)
                && !is_placed(service)
                && !service::overlaps_versions(service);
            for mount in binds(service) {
                let source = mount.text_at("source");
                if deployed.is_some_and(|it| it.has_upload(mount.text_at("target"))) {
                    usage.uploaded.insert(source);
                }
                if mount.is_set(RELATIVE) && files.kind(Path::new(source)) == PathKind::Missing {
                    usage.missing.insert(source);
                }
                let is_own = mount.is_set(RELATIVE) || Path::new(source).starts_with(&model.directory);
                if !is_own || mount.is_set("read_only") || usage.declared(source) == Some(MountKind::Content)
                {
                    continue;
                }
                if let Some(path) = recorded_path(model, source, mount.text_at("target")) {
                    usage.written_on_node.insert(Path::new(source), path);
                }
                if files.kind(Path::new(source)) != PathKind::File {
                    usage.written_directories.insert(source);
                } else if is_single && mount.is_set(RELATIVE) {
                    let access = usage.writable_files.entry(source).or_insert(Access::UnmarkedFile);
                    // `rw` sets the key to false.
                    if mount.get("read_only").is_some() {
                        *access = Access::Written;
                    }
                }
            }
        }
        usage
    }

    /// Returns the kind that `x-mill` gives a path. A path below data is part of that data.
    pub(in crate::convert) fn declared(&self, source: &str) -> Option<MountKind> {
        let source = Path::new(source);
        let above = source.ancestors().find_map(|path| self.declared.get(path));
        self.declared.get(source).or(above.filter(|kind| **kind == MountKind::Data)).copied()
    }

    pub(super) fn is_declared_content(&self, file: &Path) -> bool {
        file.ancestors().find_map(|path| self.declared.get(path)) == Some(&MountKind::Content)
    }

    /// Returns true if the paths below this one belong into its volume.
    pub(in crate::convert) fn is_volume_root(&self, path: &Path) -> bool {
        let is_path = |source: &&str| Path::new(source) == path;
        self.written_directories.iter().any(is_path)
            || self.missing.iter().any(is_path) && !self.written_below(path).is_empty()
    }

    /// Returns the outermost written directories below a path.
    pub(super) fn written_below(&self, path: &Path) -> Vec<&'a str> {
        let mut found: Vec<&str> = vec![];
        for source in &self.written_directories {
            let directory = Path::new(source);
            if directory != path
                && directory.starts_with(path)
                && !found.iter().any(|outer| directory.starts_with(outer))
            {
                found.push(source);
            }
        }
        found
    }

    pub(super) fn access(&self, source: &str, kind: PathKind, is_read_only: bool) -> Access {
        let written = || self.written_directories.iter().map(Path::new);
        if written().any(|directory| Path::new(source).starts_with(directory)) {
            Access::Written
        } else if let Some(access) = self.writable_files.get(source) {
            *access
        } else if !is_read_only {
            if kind == PathKind::File { Access::SharedFile } else { Access::Written }
        } else if written().any(|directory| directory.starts_with(source)) {
            Access::AboveWritten
        } else {
            Access::ReadOnly
        }
    }
}

pub(super) fn declared_kind(mount: &Node) -> Option<MountKind> {
    MountKind::from_word(mount.text_at("x-mill.kind"))
}

pub(super) fn has_one_replica(service: &Node) -> bool {
    ["scale", "deploy.replicas", "x-mill.replicas"]
        .iter()
        .all(|key| matches!(service.text_at(key), "" | "0" | "1"))
}

/// Returns true if the file chooses the service's nodes.
pub(super) fn is_placed(service: &Node) -> bool {
    service.text_at("deploy.mode") == "global"
        || service.text_at("x-mill.replicas") == "per-node"
        || ["deploy.placement", "x-mill.node", "x-mill.place"].iter().any(|key| service.get(key).is_some())
}

/// Returns the path that an earlier deploy from the node gave a relative source, even if its service was removed since.
pub(super) fn recorded_path<'a>(model: &'a Model, source: &str, target: &str) -> Option<&'a str> {
    let state = &model.deployed;
    let deployed = state
        .services
        .values()
        .chain(state.storage.values())
        .filter_map(|service| service.mounts.get(target));
    find_on_node(model, source, deployed)
}

/// Returns the path of a node that ends like a relative source.
pub(super) fn find_on_node<'a>(
    model: &Model,
    source: &str,
    on_node: impl Iterator<Item = &'a String>,
) -> Option<&'a str> {
    let relative = paths::relative(Path::new(source), &model.directory);
    let tail: PathBuf = relative.components().filter(|part| matches!(part, Component::Normal(_))).collect();
    // If `./a/data` and `./data` both match, the shorter one is meant.
    on_node.filter(|source| Path::new(source).ends_with(&tail)).min_by_key(|it| it.len()).map(String::as_str)
}
