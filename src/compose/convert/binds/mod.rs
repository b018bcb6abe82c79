//! Converts bind mounts into files that are uploaded with the deploy, volumes, or paths of a node.
//!
//! For a relative path, [`facts`] reads the disk and the cluster's state, and [`classify`] chooses the kind.

mod classify;
mod facts;
mod refusals;
mod usage;

use std::collections::BTreeSet;
use std::path::Path;

use mill_config::authoring::{Span, quote, text};
use mill_model::names::VolumeName;

use self::classify::{Access, Facts, Pinning};
pub use self::classify::{MountKind, MountReason};
use self::facts::NewFiles;
pub(super) use self::usage::PathUsage;
use super::mounts::Mount;
use super::page::{Line, TRUE};
use super::{Converter, Workload, differs};
use crate::docker_socket::is_socket;
use crate::hook_owner;
use crate::{PathKind, paths};

/// Files that give a container the time zone of the machine.
const TIME_ZONE: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// A mounted path of the project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMount {
    /// The path from the project's directory: `./data`.
    pub source: String,
    pub kind: MountKind,
    pub reason: MountReason,
    pub undeployed: Option<UndeployedFiles>,
    /// The path of a node that the project has written before, if a new volume takes its place.
    pub left_on_node: Option<String>,
}

/// Local files that a user may expect in the containers, but that deploys don't deliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UndeployedFiles {
    /// The file has changed since the volume was filled.
    Edit { file: String, volume: VolumeName },
    /// The file looks like source code, and is about to be copied for the only time.
    CopiedCode { file: String },
    /// The file looks like source code, and the containers have the node's version of it.
    CodeOnNode { file: String, directory: String },
    /// The mount looks like configuration, and the containers have this path of the node instead.
    ConfigOnNode { path: String },
}

impl Converter<'_> {
    pub(super) fn bind(
        &mut self,
        workload: &Workload<'_>,
        mount: Mount<'_>,
        is_relative: bool,
    ) -> Option<Line> {
        if is_socket(mount.source)
            && self.model.socket_users.contains(hook_owner(workload.name).unwrap_or(workload.name))
        {
            // A grant is for a path without links. A socket works through a read-only mount, which keeps it out of the project's data.
            let source =
                if mount.source == "/var/run/docker.sock" { "/run/docker.sock" } else { mount.source };
            return Some(self.host_path(Mount { source, is_read_only: true, must_exist: true, ..mount }));
        }
        if is_socket(mount.source) {
            self.refuse_docker_socket(mount.origin, workload.service);
            return None;
        }
        if TIME_ZONE.contains(&mount.source) {
            return self.time_zone(mount);
        }
        // An absolute path may be that of another node, which checks it at the start.
        if !is_relative {
            return Some(self.host_path(mount));
        }

        let (facts, new) = self.facts(workload, mount);
        let verdict = classify::classify(&facts);
        let (kind, reason) = verdict.map_err(|refusal| self.refuse(mount, refusal, &facts, &new)).ok()?;
        let source = self.shown(Path::new(mount.source));
        let is_needed_here = match kind {
            MountKind::Content => true,
            MountKind::Data => !facts.deployed.has_volume,
            MountKind::Host => self.options.is_on_node,
        };
        if mount.must_exist && is_needed_here && !facts.source.exists {
            let problem =
                refusals::missing(mount.origin, &quote(&source)).because("`create_host_path` is false");
            self.error(problem.hint("mount its disk, or create it"));
            return None;
        }

        if self.local_mounts.iter().all(|known| known.source != source || known.kind != kind) {
            if reason == MountReason::OnlyNode {
                let message = format!("{} is mounted from this node, and isn't backed up", quote(&source));
                let problem = differs(mount.origin, message)
                    .because("edits on the only node show at once, as in Docker");
                self.warning(
                    problem.hint(
                        "to store it in the cluster with each deploy, give it `x-mill: {kind: content}`",
                    ),
                );
            }
            let undeployed = self.undeployed(mount, kind, &facts, &new);
            let mut left_on_node = None;
            if kind == MountKind::Data && !facts.deployed.has_volume && !self.options.is_on_node {
                let written = self.model.deployed.written_paths.iter();
                left_on_node = usage::find_on_node(self.model, mount.source, written).map(str::to_owned);
            }
            self.local_mounts.push(LocalMount { source, kind, reason, undeployed, left_on_node });
        }
        match kind {
            MountKind::Content => Some(self.content(mount, &facts)),
            MountKind::Data => self.data(workload, mount, &facts),
            MountKind::Host if self.options.is_on_node => Some(self.host_path(mount)),
            MountKind::Host => self.deployed_host_path(mount),
        }
    }

    /// Mounts the written directories below a path whose data is elsewhere, so that all services see the same files.
    pub(super) fn bind_written_below(
        &mut self,
        workload: &mut Workload<'_>,
        parent: Mount<'_>,
        kind: MountKind,
        targets: &BTreeSet<&Path>,
    ) {
        let is_image = kind == MountKind::Content && !self.travelling.contains_key(parent.target);
        let is_read_only = parent.is_read_only || kind == MountKind::Content;
        let below = if kind == MountKind::Data {
            self.separate_data_below(parent.source)
        } else {
            self.usage.written_below(Path::new(parent.source)).into_iter().map(str::to_owned).collect()
        };
        for source in below.iter().map(String::as_str) {
            if kind == MountKind::Host && !self.has_left_node(source) {
                continue;
            }
            let is_missing = self.options.files.kind(Path::new(source)) == PathKind::Missing;
            if is_missing && is_image {
                let problem = refusals::missing(parent.origin, &quote(&self.shown(Path::new(source))));
                self.error(
                    problem.because("the upload needs it as a mount point").hint("create the directory"),
                );
            }
            if is_missing && kind == MountKind::Host && self.options.is_on_node {
                self.missing_directories.push(source.to_owned());
            }

            let target =
                Path::new(parent.target).join(paths::relative(Path::new(source), Path::new(parent.source)));
            let mut below_parent = target.ancestors().take_while(|path| *path != Path::new(parent.target));
            if !below_parent.any(|path| targets.contains(path)) {
                let target = &paths::to_text(&target);
                let line = self.bind(
                    workload,
                    Mount { source, target, is_read_only, must_exist: false, ..parent },
                    true,
                );
                workload.lines.extend(line);
            }
        }
    }

    /// Lists the directories below a volume's source whose data is in the cluster apart from that volume, because they were
    /// deployed first. The volume has only this machine's version of them.
    fn separate_data_below(&mut self, parent: &str) -> BTreeSet<String> {
        let files = self.scan(Path::new(parent));
        let local = files.iter().flat_map(|file| file.path.ancestors().skip(1));
        let mounted = self.usage.written_directories.iter().map(Path::new);
        let candidates: BTreeSet<&Path> = local
            .chain(mounted)
            .filter(|path| path.starts_with(parent) && *path != Path::new(parent))
            .collect();

        let has_own_data = |source: &String| {
            let has_volume =
                self.existing_local_volume(source).is_some_and(|it| it.root == Path::new(source));
            let is_on_node = self.usage.written_on_node.contains_key(Path::new(source));
            has_volume || is_on_node && self.usage.declared(source) != Some(MountKind::Data)
        };
        candidates.into_iter().map(paths::to_text).filter(has_own_data).collect()
    }

    /// Returns true if a directory's data is in a volume, although a directory above it may be a host path.
    fn has_left_node(&self, source: &str) -> bool {
        match self.usage.declared(source) {
            Some(kind) => kind == MountKind::Data,
            None => self.restored_directories.contains_key(Path::new(source)),
        }
    }

    /// Returns the line for a file or directory that is part of the deploy's request. `None` if it doesn't fit.
    pub(super) fn portable(&mut self, source: &str, target: &str, origin: Span) -> Option<Line> {
        let size = self.options.files.portable_size(Path::new(source))?;
        if self.links_to_live_data(Path::new(source)) {
            return None;
        }
        self.file_bytes_left = self.file_bytes_left.checked_sub(size)?;
        self.travelling.insert(target.to_owned(), source.to_owned());
        self.small_files.insert(source.into());
        let from = match TIME_ZONE.contains(&source) {
            true => source.into(),
            false => paths::relative(Path::new(source), self.options.directory),
        };
        Some(Line::new("file", origin).text(target).field("from", text(&paths::to_text(&from))))
    }

    /// Returns a path as a Compose file has it: `./data`.
    pub(super) fn shown(&self, path: &Path) -> String {
        let relative = paths::relative(path, &self.model.directory);
        let is_bare = relative.is_relative() && !relative.starts_with("..") && !relative.starts_with(".");
        format!("{}{}", if is_bare { "./" } else { "" }, paths::to_text(&relative))
    }

    fn content(&mut self, mount: Mount<'_>, facts: &Facts) -> Line {
        if facts.declared.is_none() && !mount.is_read_only {
            self.report_read_only_copy(mount, facts);
        }
        if facts.declared.is_none()
            && !facts.deployed.is_content
            && let Some(source) = self.deployed_source(mount)
        {
            let shown = quote(&self.shown(Path::new(mount.source)));
            let problem = differs(
                mount.origin,
                format!("{shown} is uploaded from now on, and replaces the node's {source}"),
            )
            .because("the deploy comes from another machine, or the service may run on other nodes");
            self.warning(problem.hint("to keep the node's files, give the mount `x-mill: {kind: host}`"));
        }

        self.portable(mount.source, mount.target, mount.origin).unwrap_or_else(|| {
            let from = paths::to_text(&paths::relative(Path::new(mount.source), self.options.directory));
            let line = Line::new("file", mount.origin).text(mount.target).field("from", text(&from));
            self.large_files.insert(from);
            line
        })
    }

    fn data(&mut self, workload: &Workload<'_>, mount: Mount<'_>, facts: &Facts) -> Option<Line> {
        let volume =
            self.existing_local_volume(mount.source).or_else(|| self.new_local_volume(mount.source))?;
        let may_be_content = facts.source.has_files && (facts.source.is_text || !volume.is_file);
        if self.is_withheld(&volume) {
            self.report_withheld(mount, &volume);
        } else if self.restored_directories.values().any(|name| *name == volume.name) {
            self.report_restored(mount, &volume);
        } else if may_be_content && facts.declared.is_none() {
            self.report_copy(mount, &volume);
        }
        self.mount_local(workload, mount, &volume)
    }

    fn host_path(&mut self, mount: Mount<'_>) -> Line {
        let may_create = self.options.is_on_node && !mount.must_exist;
        if may_create && self.options.files.kind(Path::new(mount.source)) == PathKind::Missing {
            self.missing_directories.push(mount.source.to_owned());
        }
        Line::new("mount", mount.origin)
            .text(mount.source)
            .field("path", text(mount.target))
            .maybe("read-only", mount.is_read_only.then_some(TRUE))
    }

    /// Returns the line for the node's path that an earlier deploy has mounted.
    fn deployed_host_path(&mut self, mount: Mount<'_>) -> Option<Line> {
        let source = &self.deployed_source(mount)?;
        let shown = quote(&self.shown(Path::new(mount.source)));
        self.warning(
            differs(mount.origin, format!("{shown} stays the node's {source}"))
                .because("local files aren't uploaded there")
                .hint("`mill cp` copies files into a container"),
        );
        Some(self.host_path(Mount { source, ..mount }))
    }

    fn undeployed(
        &self,
        mount: Mount<'_>,
        kind: MountKind,
        facts: &Facts,
        new: &NewFiles,
    ) -> Option<UndeployedFiles> {
        let is_config = facts.access == Access::UnmarkedFile && facts.source.is_text
            || facts.access == Access::ReadOnly && facts.source.has_files;
        match kind {
            _ if facts.source.is_live => None,
            MountKind::Data if facts.deployed.has_volume => Some(UndeployedFiles::Edit {
                file: self.shown(new.code.as_ref().or(new.latest.as_ref())?),
                volume: self.existing_local_volume(mount.source)?.name,
            }),
            _ if facts.declared.is_some() => None,
            MountKind::Data => Some(UndeployedFiles::CopiedCode { file: self.shown(new.code.as_ref()?) }),
            MountKind::Host if !self.options.is_on_node && is_config => {
                Some(UndeployedFiles::ConfigOnNode { path: self.deployed_source(mount)? })
            }
            MountKind::Host if !self.options.is_on_node => Some(UndeployedFiles::CodeOnNode {
                file: self.shown(new.code.as_ref()?),
                directory: self.deployed_source(mount)?,
            }),
            MountKind::Host | MountKind::Content => None,
        }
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

    fn report_read_only_copy(&mut self, mount: Mount<'_>, facts: &Facts) {
        let hint = if facts.access == Access::SharedFile {
            "add `:ro`; if the program writes it, mount its directory"
        } else if facts.pinning == Pinning::Impossible {
            "add `:ro`; if the program writes it, add `:rw`, and bring the service's volumes to this node with `mill volume move`"
        } else {
            "add `:ro`; if the program writes it, add `:rw`"
        };
        let problem = differs(mount.origin, "a file beside the project is copied, and can't be written");
        self.warning(problem.because("the file is uploaded with the deploy").hint(hint));
    }
}
