//! Converts bind mounts into files that travel with the deploy, or into paths of a node.
//!
//! # Why
//! A directory travels with the deploy only if the file says `ro`. A guess from its content would change its answer
//! once the program has written there, and a database would then start on a copy that it can't write.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use mill_config::authoring::{Span, quote, text};
use mill_model::spec::paths_overlap;

use super::mounts::Mount;
use super::page::{Line, TRUE};
use super::proxies::PROXIES;
use super::{Converter, differs, unsupported};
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
        Some(Line::new("file", origin).text(target).field("from", text(&from.display().to_string())))
    }

    pub(super) fn bind(&mut self, service: &Node, mount: Mount<'_>, is_relative: bool) -> Option<Line> {
        let Mount { source, target, is_read_only, origin, .. } = mount;
        if is_socket(source) {
            self.refuse_docker_socket(origin, service);
            return None;
        }
        if TIME_ZONE.contains(&source) {
            let line = self.portable(source, target, origin);
            if line.is_none() {
                self.warning(
                    differs(origin, format!("{source} isn't mounted"))
                        .because("the file doesn't exist on this machine")
                        .hint("set `TZ` in `environment`"),
                );
            }
            return line;
        }
        let kind = self.options.files.kind(Path::new(source));
        let is_written = self.written_directories.iter().any(|written| paths_overlap(written, source));
        let may_travel = is_relative
            && !is_written
            && (kind == PathKind::File || kind == PathKind::Directory && is_read_only);
        if let Some(line) = may_travel.then(|| self.portable(source, target, origin)).flatten() {
            if !is_read_only {
                let problem = differs(origin, "a file beside the project is copied, and can't be written");
                self.warning(
                    problem
                        .because("the file is uploaded with the deploy")
                        .hint("add `:ro`; if the program writes it, mount its directory"),
                );
            }
            return Some(line);
        }
        let is_remote = is_relative && !self.options.is_on_node;
        let source = if is_remote { self.on_node(mount, may_travel).unwrap_or(source) } else { source };
        if kind == PathKind::Missing && self.options.is_on_node {
            self.missing_directories.push(source.to_owned());
        }
        Some(
            Line::new("mount", origin)
                .text(source)
                .field("path", text(target))
                .maybe("read-only", is_read_only.then_some(TRUE)),
        )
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

    /// Returns the path that an earlier deploy from the node gave a relative source. Reports an error if there is none.
    fn on_node(&mut self, mount: Mount<'_>, is_too_large: bool) -> Option<&'a str> {
        let shown = quote(&self.report.name_of(Path::new(mount.source)));
        let relative = paths::relative(Path::new(mount.source), &self.model.directory);
        let tail: PathBuf =
            relative.components().filter(|part| matches!(part, Component::Normal(_))).collect();
        let deployed =
            self.model.deployed.services.values().filter_map(|service| service.mounts.get(mount.target));
        // If `./a/data` and `./data` both match, the shorter one is meant.
        if let Some(source) =
            deployed.filter(|source| Path::new(source).ends_with(&tail)).min_by_key(|it| it.len())
        {
            let problem = differs(mount.origin, format!("{shown} stays the node's directory {source}"));
            self.warning(
                problem
                    .because("local files aren't uploaded to that directory")
                    .hint("`mill cp` copies files into it"),
            );
            return Some(source);
        }
        let hint = if is_too_large {
            "put it into the image: the files uploaded with a deploy are limited to 1 MiB"
        } else {
            "deploy it on the node once, or use a named volume: `data:/path`. With `:ro` on every mount, it is uploaded with the deploy"
        };
        let problem = unsupported(mount.origin, format!("{shown} can't be mounted from here"));
        self.error(problem.because("this machine isn't the node that runs the service").hint(hint));
        None
    }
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
