//! Converts bind mounts of a client's data into volumes, which get a copy of that data once.
//!
//! # Why
//! A volume's name follows from the path alone, so every clone of the project finds it, and so does a deploy from the node. The
//! cluster recognizes it too: see [`mill_model::volume::is_local_copy`].

use std::path::{Path, PathBuf};

use mill_config::authoring::{likeness, quote, text};
use mill_model::WorkloadName;
use mill_model::names::VolumeName;

use super::mounts::Mount;
use super::page::{FALSE, Line, TRUE};
use super::{Converter, MountKind, Workload, differs, names};
use crate::checksum::checksum;
use crate::{PathKind, paths};

/// Characters of a name that come from the path. The rest is for its prefix and its checksum.
const PATH_CHARS_MAX: usize = 24;

/// A file or directory of the client whose volume doesn't exist yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    pub volume: VolumeName,
    pub source: PathBuf,
    /// A service that mounts it.
    pub service: WorkloadName,
    /// True if the source is production's live data. A file is then created empty, and a directory isn't copied.
    pub is_withheld: bool,
}

/// A volume that stands in for a path of the client.
pub(super) struct LocalVolume<'p> {
    pub(super) name: VolumeName,
    pub(super) root: &'p Path,
    /// True if `root` is a file, which the volume holds under its own name.
    pub(super) is_file: bool,
}

impl Converter<'_> {
    /// Returns the volume in the cluster that holds this path, or else the nearest directory above it.
    pub(super) fn existing_local_volume<'p>(&self, source: &'p str) -> Option<LocalVolume<'p>> {
        let source = Path::new(source);
        let directories = source.ancestors().map_while(|path| self.local_volume(path, false));
        let restored = source.ancestors().filter_map(|root| {
            Some(LocalVolume { name: self.restored_directories.get(root)?.clone(), root, is_file: false })
        });
        let mut candidates = self.local_volume(source, true).into_iter().chain(directories).chain(restored);
        candidates.find(|volume| self.model.deployed.volumes.contains(&volume.name))
    }

    /// Returns a volume for the outermost written directory around this path, or else for the path itself.
    pub(super) fn new_local_volume<'p>(&self, source: &'p str) -> Option<LocalVolume<'p>> {
        let source = Path::new(source);
        let volumes = source.ancestors().map_while(|path| self.local_volume(path, false));
        // On a node, a directory stays a host path unless the file says otherwise.
        let is_data = |root: &Path| {
            !self.options.is_on_node || self.usage.declared(&paths::to_text(root)) == Some(MountKind::Data)
        };
        let outermost = volumes.filter(|it| self.usage.is_volume_root(it.root) && is_data(it.root)).last();
        outermost.or_else(|| self.local_volume(source, self.options.files.kind(source) == PathKind::File))
    }

    /// Returns true if the volume's source may be production's live data.
    pub(super) fn is_withheld(&self, volume: &LocalVolume<'_>) -> bool {
        self.options.files.kind(volume.root) != PathKind::Missing
            && self.model.production_paths.iter().any(|path| self.shares_files(path, volume.root))
    }

    /// Returns the line that mounts a path from its volume.
    pub(super) fn mount_local(
        &mut self,
        workload: &Workload<'_>,
        mount: Mount<'_>,
        volume: &LocalVolume<'_>,
    ) -> Option<Line> {
        let LocalVolume { name, root, is_file } = volume;
        let is_new =
            !self.model.deployed.volumes.contains(name) && self.seeds.iter().all(|it| it.volume != *name);
        if is_new && self.options.files.kind(root) != PathKind::Missing {
            self.seeds.push(Seed {
                volume: name.clone(),
                source: root.to_path_buf(),
                service: names::of(workload.name).parse().ok()?,
                is_withheld: self.is_withheld(volume),
            });
        }
        let top = if *is_file { root.parent()? } else { root };
        let subpath = paths::to_text(Path::new(mount.source).strip_prefix(top).ok()?);
        let line = Line::new("volume", mount.origin)
            .text(name.as_str())
            .field("path", text(mount.target))
            .maybe("subpath", (!subpath.is_empty()).then(|| text(&subpath)))
            .maybe("read-only", mount.is_read_only.then_some(TRUE));
        Some(line.field("shared", TRUE).field("copy", FALSE))
    }

    fn id_of(&self, volume: &LocalVolume<'_>) -> String {
        format!("{}/{}", self.model.project().map(|name| name.to_string()).unwrap_or_default(), volume.name)
    }

    pub(super) fn report_withheld(&mut self, mount: Mount<'_>, volume: &LocalVolume<'_>) {
        let message = format!("{} isn't copied to this environment", quote(&self.shown(volume.root)));
        let remedy = match mount.is_read_only {
            true => "mount only directories that hold no data",
            false => "if no container writes there, add `:ro`",
        };
        let hint = format!(
            "{remedy}; otherwise `mill volume import {} DIRECTORY` fills its volume",
            self.id_of(volume)
        );
        self.warning(differs(mount.origin, message).because("it may hold production's live data").hint(hint));
    }

    pub(super) fn report_restored(&mut self, mount: Mount<'_>, volume: &LocalVolume<'_>) {
        let shown = quote(&self.shown(volume.root));
        let message = format!("the restored volume {} is mounted instead of {shown}", self.id_of(volume));
        let problem = differs(mount.origin, message).because("it has the directory's backup");
        self.warning(
            problem.hint("to use the node's directory again, give the mount `x-mill: {kind: host}`"),
        );
    }

    pub(super) fn report_copy(&mut self, mount: Mount<'_>, volume: &LocalVolume<'_>) {
        let shown = self.shown(volume.root);
        let id = self.id_of(volume);
        let problem =
            differs(mount.origin, format!("{} is copied only once, into the volume {id}", quote(&shown)));
        let replace = format!("`mill volume import {id} DIRECTORY` replaces the volume's files");
        self.warning(match mount.is_read_only {
            true => problem.because("it is written elsewhere, or exceeds 2 GiB").hint(replace),
            false => problem
                .because("containers may write there, so later deploys don't upload it")
                .hint(format!("if none does, add `:ro` to deploy your edits; otherwise {replace}")),
        });
    }

    /// Returns true for a directory above the project, which holds much more than the project's data.
    pub(super) fn is_above_project(&self, path: &Path) -> bool {
        self.model.directory.parent().is_none_or(|parent| parent.starts_with(path))
    }

    fn local_volume<'p>(&self, root: &'p Path, is_file: bool) -> Option<LocalVolume<'p>> {
        if self.is_above_project(root) {
            return None;
        }
        let relative = paths::to_text(&paths::relative(root, &self.model.directory));
        let short: String = relative.chars().take(PATH_CHARS_MAX).collect();
        let (prefix, stem) = (if is_file { "file" } else { "local" }, likeness(&short));
        let name =
            format!("{prefix}-{}-{:06x}", stem.as_deref().unwrap_or("project"), checksum(&relative) >> 8);
        Some(LocalVolume { name: name.parse().ok()?, root, is_file })
    }
}
