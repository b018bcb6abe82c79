//! Converts bind mounts into files that are uploaded with the deploy, paths of a node, or volumes.
//!
//! # Why
//! A directory travels with the deploy only if the file says `ro`. A guess from its content would change its answer
//! once the program has written there, and a database would then start on a copy that it can't write.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, quote, text};
use mill_model::spec::{Lifecycle, paths_overlap};

use super::mounts::Mount;
use super::page::{Line, TRUE};
use super::proxies::PROXIES;
use super::{Converter, Workload, differs, lifecycle, service, unsupported};
use crate::docker_socket::{is_socket, program};
use crate::normalize::RELATIVE;
use crate::tree::Node;
use crate::{Files, Model, PathKind, paths};

/// Files that give a container the time zone of the machine.
const TIME_ZONE: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// Beginnings of the names of images that do nothing but manage Docker.
const DOCKER_TOOLS: [&str; 10] = [
    "acme-companion",
    "autoheal",
    "diun",
    "docker-gen",
    "docker-socket-proxy",
    "dockge",
    "dozzle",
    "ofelia",
    "portainer",
    "watchtower",
];

impl<'a> Converter<'a> {
    /// Returns the line for a file or directory that travels with the deploy. `None` if it can't.
    pub(super) fn portable(&mut self, source: &str, target: &str, origin: Span) -> Option<Line> {
        let size = self.options.files.portable_size(Path::new(source))?;
        self.file_bytes_left = self.file_bytes_left.checked_sub(size)?;
        self.travelling.insert(target.to_owned(), source.to_owned());
        let from = match TIME_ZONE.contains(&source) {
            true => source.into(),
            false => paths::relative(Path::new(source), self.options.directory),
        };
        Some(Line::new("file", origin).text(target).field("from", text(&paths::to_text(&from))))
    }

    /// Returns the line for a file or directory that is uploaded as an image. `None` if it can't be.
    fn large(&mut self, mount: Mount<'_>) -> Option<Line> {
        let source = Path::new(mount.source);
        if !self.options.files.fits_in_image(source) || self.is_above_project(source) {
            return None;
        }
        let from = paths::to_text(&paths::relative(source, self.options.directory));
        let line = Line::new("file", mount.origin).text(mount.target).field("from", text(&from));
        self.large_files.insert(from);
        Some(line)
    }

    /// Returns the line for the machine's time zone.
    fn time_zone(&mut self, mount: Mount<'_>) -> Option<Line> {
        let line = self.portable(mount.source, mount.target, mount.origin);
        if line.is_none() {
            self.warning(
                differs(mount.origin, format!("{} isn't mounted", mount.source))
                    .because("the file doesn't exist on this machine")
                    .hint("set `TZ` in `environment`"),
            );
        }
        line
    }

    pub(super) fn bind(
        &mut self,
        workload: &Workload<'_>,
        mount: Mount<'_>,
        is_relative: bool,
    ) -> Option<Line> {
        let Mount { source, target, is_read_only, origin, .. } = mount;
        if is_socket(source) {
            self.refuse_docker_socket(origin, workload.service);
            return None;
        }
        if TIME_ZONE.contains(&source) {
            return self.time_zone(mount);
        }
        let kind = self.options.files.kind(Path::new(source));
        let deployed = self.deployed_source(mount).filter(|_| is_relative);
        let existing = self.existing_local_volume(source).filter(|_| is_relative && deployed.is_none());
        // An absolute path may be that of another node, which checks it at the start.
        let is_needed_here =
            is_relative && existing.is_none() && (self.options.is_on_node || deployed.is_none());
        if mount.must_exist && is_needed_here && kind == PathKind::Missing {
            let message = format!("{} doesn't exist", quote(&self.report.name_of(Path::new(source))));
            let problem = RawDiagnostic::new(Code::UnreadableFile, origin, message)
                .because("`create_host_path` is false");
            self.error(problem.hint("mount its disk, or create it"));
            return None;
        }
        let can_mount = self.options.is_on_node && !self.has_volume_elsewhere(workload);
        let is_written_file = self.written_files.get(source).is_some_and(|is_explicit| {
            *is_explicit
                || can_mount
                || deployed.is_some()
                || existing.is_some()
                || self.is_data_file(source)
                || self.is_written_by_production(source)
        });
        let is_written =
            is_written_file || self.written_directories.iter().any(|written| paths_overlap(written, source));
        let may_travel = is_relative
            && !is_written
            && (kind == PathKind::File || kind == PathKind::Directory && is_read_only);
        if let Some(line) = may_travel.then(|| self.portable(source, target, origin)).flatten() {
            if !is_read_only {
                self.report_read_only_copy(mount);
            }
            return Some(line);
        }
        let is_remote = is_relative && !self.options.is_on_node;
        let may_upload =
            may_travel && is_read_only && deployed.is_none() && (!can_mount || existing.is_some());
        if let Some(line) = may_upload.then(|| self.large(mount)).flatten() {
            return Some(line);
        }
        let new = || self.new_local_volume(source, kind).filter(|_| is_remote && deployed.is_none());
        if let Some(volume) = existing.or_else(new) {
            return self.mount_local(workload, mount, &volume);
        }
        let source = if is_remote { self.on_node(mount, deployed).unwrap_or(source) } else { source };
        if kind == PathKind::Missing && self.options.is_on_node && !mount.must_exist {
            self.missing_directories.push(source.to_owned());
        }
        Some(
            Line::new("mount", origin)
                .text(source)
                .field("path", text(target))
                .maybe("read-only", is_read_only.then_some(TRUE)),
        )
    }

    /// Returns true if a named volume keeps the service on another node, which doesn't have this machine's files.
    fn has_volume_elsewhere(&self, workload: &Workload<'_>) -> bool {
        let sources = workload.service.items("volumes").iter().map(|node| node.text_at("source"));
        let mut volumes = sources.filter_map(|source| self.volume_names.get(source));
        volumes.any(|name| self.model.deployed.volumes_elsewhere.contains(name))
    }

    fn report_read_only_copy(&mut self, mount: Mount<'_>) {
        let hint = if !self.written_files.contains_key(mount.source) {
            "add `:ro`; if the program writes it, mount its directory"
        } else if self.options.is_on_node {
            "add `:ro`; if the program writes it, bring the service's volumes to this node with `mill volume move`"
        } else {
            "add `:ro`; if the program writes it, add `:rw` to keep it in a volume"
        };
        let problem = differs(mount.origin, "a file beside the project is copied, and can't be written");
        self.warning(problem.because("the file is uploaded with the deploy").hint(hint));
    }

    fn refuse_docker_socket(&mut self, origin: Span, service: &Node) {
        let name = program(service);
        let hint = if PROXIES.contains(&name) {
            "add `x-mill: {docker-socket: drop-service}` to the service: Mill's own proxy then serves the host names of the others"
        } else if DOCKER_TOOLS.iter().any(|tool| name.starts_with(tool)) {
            "add `x-mill: {docker-socket: drop-service}` to the service: it only works with Docker"
        } else {
            "add `x-mill: {docker-socket: drop-mount}` to run the service without the features that need Docker, or `drop-service` to leave it out"
        };
        self.error(
            unsupported(origin, "Docker's socket can't be mounted")
                .because("Mill doesn't provide the Docker API")
                .hint(hint),
        );
    }

    /// Returns the path that an earlier deploy from the node gave a relative source, even if its service was removed since.
    fn deployed_source(&self, mount: Mount<'_>) -> Option<&'a str> {
        let relative = paths::relative(Path::new(mount.source), &self.model.directory);
        let tail: PathBuf =
            relative.components().filter(|part| matches!(part, Component::Normal(_))).collect();
        let state = &self.model.deployed;
        let deployed = state
            .services
            .values()
            .chain(state.storage.values())
            .filter_map(|service| service.mounts.get(mount.target));
        // If `./a/data` and `./data` both match, the shorter one is meant.
        deployed
            .filter(|source| Path::new(source).ends_with(&tail))
            .min_by_key(|it| it.len())
            .map(String::as_str)
    }

    /// Reports that a client's path stays the `deployed` one of the node, or that it can't be mounted.
    fn on_node(&mut self, mount: Mount<'_>, deployed: Option<&'a str>) -> Option<&'a str> {
        let shown = quote(&self.report.name_of(Path::new(mount.source)));
        match deployed {
            Some(source) => self.warning(
                differs(mount.origin, format!("{shown} stays the node's {source}"))
                    .because("local files aren't uploaded there")
                    .hint("`mill cp` copies files into a container"),
            ),
            None => self.error(
                unsupported(mount.origin, format!("{shown} can't be mounted from here"))
                    .because("this machine isn't the node, and Mill copies no sockets, devices or directories above the project")
                    .hint("deploy it on the node once, or mount only the directories that the service needs"),
            ),
        }
        deployed
    }
}

/// The project's files that a service may write, as under Docker. A service that asks for several nodes or for overlapping
/// versions gets a read-only copy instead, and so does one that has the strict lifecycle. The value is true if a mount of the
/// file says `rw`.
pub(super) fn written_files<'a>(model: &'a Model, files: &dyn Files) -> BTreeMap<&'a str, bool> {
    let may_write = |(name, service): &(&str, &Node)| {
        let has_one = ["scale", "deploy.replicas", "x-mill.replicas"]
            .iter()
            .all(|key| matches!(service.text_at(key), "" | "0" | "1"));
        let is_placed =
            ["deploy.placement", "x-mill.node", "x-mill.place"].iter().any(|key| service.get(key).is_some());
        lifecycle::of(model, name, service) == Lifecycle::Docker
            && has_one
            && service.text_at("deploy.mode") != "global"
            && !is_placed
            && !service::overlaps_versions(service)
    };
    let mounts = model
        .all_services()
        .filter(may_write)
        .flat_map(|(_, service)| service.items("volumes"))
        .filter(|node| node.text_at("type") == "bind" && !node.is_set("read_only") && node.is_set(RELATIVE))
        .filter(|node| files.kind(Path::new(node.text_at("source"))) == PathKind::File);
    let mut written = BTreeMap::new();
    for node in mounts {
        *written.entry(node.text_at("source")).or_default() |= node.get("read_only").is_some();
    }
    written
}

/// The project's directories that some service writes. A copy of their files would never see its changes.
pub(super) fn written_directories<'a>(model: &'a Model, files: &dyn Files) -> BTreeSet<&'a str> {
    model
        .all_services()
        .flat_map(|(_, service)| service.items("volumes"))
        .filter(|node| node.text_at("type") == "bind" && !node.is_set("read_only"))
        .filter(|node| {
            node.is_set(RELATIVE) || Path::new(node.text_at("source")).starts_with(&model.directory)
        })
        .map(|node| node.text_at("source"))
        .filter(|source| files.kind(Path::new(source)) != PathKind::File)
        .collect()
}
