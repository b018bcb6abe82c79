//! Collects the facts about a mounted path of the project: from the Compose files, this machine's disk and the cluster.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use mill_model::spec::paths_overlap;

use super::classify::{Access, DeployedFacts, Facts, MountKind, Pinning, SourceFacts, Upload};
use super::usage::{has_one_replica, is_placed, recorded_path};
use crate::convert::mounts::Mount;
use crate::convert::{Converter, Workload};
use crate::model::deployed_service;
use crate::tree::Node;
use crate::{PathKind, ScannedFile, paths};

/// Bytes at the start of a file that show whether it is text.
const HEAD_BYTES: usize = 4096;

/// Extensions of source code, templates and style sheets.
const CODE_EXTENSIONS: [&str; 32] = [
    "c", "cjs", "clj", "cpp", "cs", "css", "dart", "ejs", "erb", "ex", "exs", "go", "hbs", "html", "java",
    "js", "jsx", "kt", "lua", "mjs", "php", "pl", "py", "rb", "rs", "scala", "sh", "svelte", "ts", "tsx",
    "twig", "vue",
];

/// The local files of a path that its volume lacks: all of them, if it has no volume.
pub(super) struct NewFiles {
    /// The most recently changed one.
    pub(super) latest: Option<PathBuf>,
    /// The same among those that are source code.
    pub(super) code: Option<PathBuf>,
}

impl<'a> Converter<'a> {
    pub(super) fn facts(&mut self, workload: &Workload<'_>, mount: Mount<'_>) -> (Facts, NewFiles) {
        let path = Path::new(mount.source);
        let kind = self.options.files.kind(path);
        // Only production may use the node's directory.
        let declared = self
            .usage
            .declared(mount.source)
            .filter(|it| *it != MountKind::Host || self.model.is_main_environment());
        let is_content = declared == Some(MountKind::Content);
        let access = self.usage.access(mount.source, kind, mount.is_read_only || is_content);

        let files = self.scan(path);
        let context = self.build_context(workload.service);
        let new = self.new_files(mount, &files, context.is_some_and(|context| context.starts_with(path)));
        let is_application =
            path == self.model.directory || context.is_some_and(|it| paths_overlap(it, path));
        let source = SourceFacts {
            exists: kind != PathKind::Missing,
            is_file: kind == PathKind::File,
            // Measuring a directory of data can take seconds.
            upload: if access == Access::Written && !is_content {
                Upload::Impossible
            } else {
                self.upload(path)
            },
            is_copyable: kind != PathKind::Other && !self.is_above_project(path),
            has_files: !files.is_empty(),
            has_tracked_files: files.iter().any(|file| !file.is_ignored),
            is_committed: self.model.committed_files.iter().any(|file| file.starts_with(path)),
            is_text: kind == PathKind::File && self.is_text(path),
            has_new_code: is_application && new.code.is_some(),
            is_live: self.is_live(path, kind),
            is_live_data: self.model.production_data.iter().any(|live| self.shares_files(live, path)),
        };

        let pinning = self.pinning(workload.service, path);
        (Facts { declared, access, pinning, source, deployed: self.deployed_facts(workload, mount) }, new)
    }

    /// Returns the node's path for a source: that of this very mount, or else the one at which another mount writes it.
    pub(super) fn deployed_source(&self, mount: Mount<'_>) -> Option<String> {
        if let Some(own) = recorded_path(self.model, mount.source, mount.target) {
            return Some(own.to_owned());
        }
        if self.existing_local_volume(mount.source).is_some() {
            return None;
        }
        let source = Path::new(mount.source);
        source.ancestors().find_map(|above| {
            let on_node = Path::new(self.usage.written_on_node.get(above)?);
            Some(paths::to_text(&paths::absolute(source.strip_prefix(above).ok()?, on_node)))
        })
    }

    fn deployed_facts(&self, workload: &Workload<'_>, mount: Mount<'_>) -> DeployedFacts {
        let on_node = self.deployed_source(mount);
        let is_host_path = on_node.is_some();
        let is_adopted = on_node
            .zip(self.model.deployed.adoption.as_ref())
            .is_some_and(|(path, it)| it.paths.contains(&path));
        let has_volume = self.existing_local_volume(mount.source).is_some();
        let own = deployed_service(&self.model.deployed, workload.name);
        let is_content = own.is_some_and(|service| service.has_upload(mount.target))
            || !is_host_path && !has_volume && self.usage.uploaded.contains(mount.source);
        DeployedFacts { is_content, is_host_path, has_volume, is_adopted }
    }

    pub(super) fn scan(&mut self, path: &Path) -> Rc<[ScannedFile]> {
        let scan = || self.options.files.scan(path, &self.model.directory).into();
        Rc::clone(self.scans.entry(path.to_owned()).or_insert_with(scan))
    }

    fn new_files(&self, mount: Mount<'_>, files: &[ScannedFile], is_build_context: bool) -> NewFiles {
        let volume = self.existing_local_volume(mount.source);
        let is_new = |file: &&ScannedFile| {
            let filled_at = &self.model.deployed.volumes_filled_at;
            volume.as_ref().is_none_or(|it| filled_at.get(&it.name).is_some_and(|at| file.modified > *at))
        };
        // A single file has its own way to say that it is written: `rw`.
        let may_be_code = |file: &&ScannedFile| !file.is_ignored && file.path != Path::new(mount.source);
        let has_code_extension = |file: &&ScannedFile| {
            file.path.extension().is_some_and(|found| CODE_EXTENSIONS.iter().any(|known| found == *known))
        };

        let new = files.iter().filter(is_new).filter(|file| !self.usage.is_declared_content(&file.path));
        let candidates = new.clone().filter(may_be_code);
        let mut code = latest(candidates.clone().filter(has_code_extension));
        if code.is_none() && is_build_context {
            code = latest(candidates);
        }
        NewFiles { latest: latest(new), code }
    }

    /// Returns the directory from which a service's image is built, by this service or by another one.
    fn build_context<'s>(&self, service: &'s Node) -> Option<&'s Path>
    where
        'a: 's,
    {
        let image = service.text_at("image");
        let others = self.model.all_services().map(|(_, other)| other);
        let mut sharers = others.filter(|other| !image.is_empty() && other.text_at("image") == image);
        let build = service.get("build").or_else(|| sharers.find_map(|other| other.get("build")))?;
        Some(build.get("context").map_or(&self.model.directory, |context| Path::new(context.text())))
    }

    fn upload(&self, path: &Path) -> Upload {
        if self.options.files.portable_size(path).is_some_and(|size| size <= self.file_bytes_left)
            && !self.links_to_live_data(path)
        {
            Upload::Inline
        } else if !self.is_above_project(path) && self.options.files.fits_in_image(path) {
            Upload::Image
        } else {
            Upload::Impossible
        }
    }

    /// Returns false for a file that is empty, binary or large, such as a database. Its program is expected to write it.
    fn is_text(&self, path: &Path) -> bool {
        let head = self.options.files.read(path, HEAD_BYTES);
        head.is_ok_and(|head| !head.is_empty() && !head.contains(&0))
            && self.options.files.portable_size(path).is_some()
    }

    /// Returns true if one path is within the other, by their names or through symbolic links.
    pub(in crate::convert) fn shares_files(&self, first: &Path, second: &Path) -> bool {
        let files = self.options.files;
        paths_overlap(first, second) || files.is_within(first, second) || files.is_within(second, first)
    }

    /// Returns true if a small upload of this directory would follow a link to production's data. An image keeps the link instead.
    pub(super) fn links_to_live_data(&self, directory: &Path) -> bool {
        if self.model.production_paths.is_empty() {
            return false;
        }
        let files = self.options.files.list(directory);
        files
            .iter()
            .any(|file| !file.name.is_empty() && self.leads_into_live_data(&directory.join(&file.name)))
    }

    fn leads_into_live_data(&self, path: &Path) -> bool {
        let written = self.usage.written_directories.iter().map(Path::new);
        let shared =
            written.filter(|own| self.model.production_paths.iter().any(|live| self.shares_files(live, own)));
        let mut live = self.model.production_data.iter().map(PathBuf::as_path).chain(shared);
        live.any(|data| !path.starts_with(data) && self.options.files.is_within(path, data))
    }

    fn is_live(&self, path: &Path, kind: PathKind) -> bool {
        let mut mounted = self.model.production_paths.iter();
        if kind != PathKind::File {
            return mounted.any(|live| self.shares_files(live, path));
        }
        if self.leads_into_live_data(path) {
            return true;
        }
        // A node of Mill 0.2 doesn't say whether the environment has a copy, which it must keep.
        let state = &self.model.deployed;
        (state.revision.is_some() || state.services.is_empty()) && mounted.any(|live| live == path)
    }

    fn pinning(&self, service: &Node, path: &Path) -> Pinning {
        let state = &self.model.deployed;
        let keys = || service.items("volumes").iter().map(|mount| mount.text_at("source"));
        let mut volumes = keys().filter_map(|key| self.volume_names.get(key));
        let mut definitions = keys().filter_map(|key| self.model.tree.get("volumes")?.child(key));
        let fails_over = definitions.any(|it| {
            it.is_set("x-mill.cloud") || it.get("x-mill").and_then(|it| it.child("standby")).is_some()
        });
        let spreads = !state.has_one_node && !has_one_replica(service);

        if !self.options.is_on_node {
            Pinning::Remote
        } else if volumes.any(|name| state.volumes_elsewhere.contains(name)) {
            Pinning::Impossible
        } else if fails_over || spreads || is_placed(service) {
            Pinning::Unwanted
        } else if state.has_one_node && self.options.files.is_within(path, &self.model.directory) {
            Pinning::Free
        } else {
            Pinning::Possible
        }
    }
}

fn latest<'f>(files: impl Iterator<Item = &'f ScannedFile>) -> Option<PathBuf> {
    files.max_by_key(|file| file.modified).map(|file| file.path.clone())
}
