//! Names the directories that are backed up as volumes: those of the project that a service writes, and those with a `backup`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use mill_config::authoring::{likeness, text};
use mill_model::names::VolumeName;

use super::binds::PathUsage;
use super::page::Line;
use super::{Converter, Workload, unsupported};
use crate::tree::Node;
use crate::{Files, Model, PathKind, paths};

/// Characters of a name that come from the path. The rest is for its prefix and a number.
const PATH_CHARS_MAX: usize = 30;

/// Returns the names by their sources. A directory within another one is saved with that.
pub(super) fn names<'a>(
    model: &'a Model,
    files: &dyn Files,
    written: &BTreeSet<&'a str>,
) -> BTreeMap<&'a str, String> {
    names_beside(model, files, written, &model.deployed.volumes)
}

/// Returns the directories whose backups were restored into volumes, as happens after the cluster has forgotten their paths.
pub(super) fn restored<'a>(
    model: &'a Model,
    files: &dyn Files,
    usage: &PathUsage<'a>,
) -> BTreeMap<&'a Path, VolumeName> {
    let state = &model.deployed;
    let names = names_beside(model, files, &usage.written_directories, &BTreeSet::new()).into_iter();
    names
        .filter(|(source, _)| !usage.written_on_node.contains_key(Path::new(source)))
        .filter_map(|(source, name)| Some((Path::new(source), name.parse().ok()?)))
        .filter(|(_, name)| state.volumes.contains(name))
        .collect()
}

/// Chooses names that differ from those of the file's volumes, and from `others`.
fn names_beside<'a>(
    model: &'a Model,
    files: &dyn Files,
    written: &BTreeSet<&'a str>,
    others: &BTreeSet<VolumeName>,
) -> BTreeMap<&'a str, String> {
    let is_project_data = |source: &&str| {
        let is_above = model.directory.parent().is_none_or(|parent| parent.starts_with(source));
        !is_above && files.kind(Path::new(source)) != PathKind::Other
    };
    let own: BTreeSet<&Path> = written.iter().copied().filter(is_project_data).map(Path::new).collect();
    let is_outermost = |source: &&str| {
        let source = Path::new(source);
        own.contains(source) && source.ancestors().skip(1).all(|above| !own.contains(above))
    };
    let mounts = model.all_services().flat_map(|(_, service)| service.items("volumes"));
    let scheduled = mounts.filter(|node| node.text_at("type") == "bind" && backup_of(node).is_some());
    let sources: BTreeSet<&str> = written
        .iter()
        .copied()
        .filter(is_outermost)
        .chain(scheduled.map(|node| node.text_at("source")))
        .collect();
    let volumes = model.volume_names().into_values().chain(others.iter().cloned());
    let mut taken: BTreeSet<String> = volumes.map(|name| name.to_string()).collect();
    let mut names = BTreeMap::new();
    for source in sources {
        // The name must not depend on the place of the project.
        let path = Path::new(source);
        let stem = if written.contains(source) {
            stem(&paths::relative(path, &model.directory))
        } else {
            stem(path)
        };
        let numbered = (2..=taken.len() + 2).map(|number| format!("{stem}-{number}"));
        let name =
            [stem.clone()].into_iter().chain(numbered).find(|name| !taken.contains(name)).unwrap_or_default();
        taken.insert(name.clone());
        names.insert(source, name);
    }
    names
}

/// Returns `dir-uploads` for `./uploads`.
fn stem(relative: &Path) -> String {
    let parts = relative.components().filter(|part| matches!(part, Component::Normal(_)));
    let path: Vec<_> = parts.map(|part| part.as_os_str().to_string_lossy()).collect();
    let short: String = path.join("-").chars().take(PATH_CHARS_MAX).collect();
    format!("dir-{}", likeness(&short).as_deref().unwrap_or("project"))
}

fn backup_of(mount: &Node) -> Option<&Node> {
    mount.get("x-mill")?.child("backup")
}

impl Converter<'_> {
    /// Adds the name and the schedule of its directory to the line of a mount.
    pub(super) fn name_directory(&mut self, workload: &Workload<'_>, node: &Node, mut line: Line) -> Line {
        // `volumes_from` lends the mount, but the schedule stays with its service.
        let is_own = workload.service.items("volumes").iter().any(|own| std::ptr::eq(own, node));
        let backup = backup_of(node).filter(|_| is_own);
        let is_written = line.name == "mount" && line.fields.iter().all(|field| field.name != "read-only");
        let is_per_node = workload.service.text_at("deploy.mode") == "global"
            || workload.service.text_at("x-mill.replicas") == "per-node";
        match (self.directory_names.get(node.text_at("source")).filter(|_| is_written), backup) {
            // A client's directory has become a volume.
            (_, Some(backup)) if line.name == "volume" && node.text_at("type") == "bind" => {
                line.fields.extend(self.volume_policy(workload, "backup", backup));
            }
            (Some(name), _) if !is_per_node || backup.is_some() => {
                line = line.field("volume", text(name));
                line.fields.extend(
                    backup.map(|backup| self.volume_policy(workload, "backup", backup)).unwrap_or_default(),
                );
            }
            (None, Some(backup)) => self.error(
                unsupported(
                    backup.key,
                    "`backup` is valid here only for a writable bind mount of a directory",
                )
                .hint("for a named volume, put `x-mill` below its name in the top-level `volumes`"),
            ),
            _ => {}
        }
        line
    }
}
