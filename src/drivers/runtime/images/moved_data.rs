//! Finds data that a container would leave behind, because its image looks for it in another place.
//!
//! # Why
//! - **PostgreSQL has a `PGDATA` for each major version since 18.** With the data of an earlier one it starts empty, and is healthy.
//! - **A variable that names data decides.** It must lead to the same files before and after, wherever they are mounted.
//! - **Other settings only suggest.** A `VOLUME`, the working directory or another variable counts if it has left a mount into
//!   which nothing points any more. One that is only added says nothing about the present data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mill_model::ContainerSpec;

use super::ImageConfig;

/// Parts of the names of variables that name data, such as `PGDATA` and `DB_PATH`.
const DATA_WORDS: [&str; 3] = ["DATA", "DB", "STORAGE"];

/// Parts of the names of variables whose files may be lost.
const SCRATCH_WORDS: [&str; 6] = ["TMP", "TEMP", "CACHE", "LOG", "HIST", "SOCK"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovedData {
    /// The path at which the data is now.
    pub from: PathBuf,
    /// The path at which the new container expects it.
    pub to: PathBuf,
}

/// A container before and after a deploy, with the settings of its images.
#[derive(Debug, Clone, Copy)]
pub struct ImageChange<'a> {
    pub before: &'a ContainerSpec,
    pub after: &'a ContainerSpec,
    /// `None` if it can't be read any more.
    pub old: Option<&'a ImageConfig>,
    pub new: &'a ImageConfig,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Storage<'a> {
    /// Holds its name and the mounted part.
    Volume(&'a str, Option<&'a str>),
    Directory(&'a str),
    /// Holds its path in the container.
    Anonymous(&'a str),
}

/// A path of a container, and the storage that is mounted there.
type Mount<'a> = (&'a Path, Storage<'a>);

impl ImageChange<'_> {
    /// Judges only storage that stays mounted. The deploy's other checks report the rest.
    pub fn moved_data(&self) -> Option<MovedData> {
        self.moved_variable().or_else(|| {
            let after = mounts(self.after);
            let mut kept = mounts(self.before).into_iter().filter(|mount| after.contains(mount));
            kept.find_map(|(from, _)| Some(MovedData { from: from.to_owned(), to: self.successor_of(from)? }))
        })
    }

    fn moved_variable(&self) -> Option<MovedData> {
        let old = self.old?;
        let (earlier, later) = (variables(old, self.before), variables(self.new, self.after));
        let after = mounts(self.after);
        let of_images = defaults(old).chain(defaults(self.new)).map(|(name, _)| name);
        of_images.filter(|name| has_word(name, &DATA_WORDS)).find_map(|name| {
            let (from, to) = (earlier.get(name)?, later.get(name)?);
            let is_users_choice = from != to && self.after.env.iter().any(|variable| variable.name == name);
            let (mount, rest) = locate(self.before, from)?;
            let is_still_mounted = after.iter().any(|(_, storage)| *storage == mount.1);
            // A mount that is added over the data is a new volume on purpose.
            let has_changed = from != to || !after.contains(&mount);
            let is_same =
                locate(self.after, to).is_some_and(|((_, storage), own)| (storage, own) == (mount.1, rest));
            (is_still_mounted && has_changed && !is_same && !is_users_choice)
                .then(|| MovedData { from: from.clone(), to: to.clone() })
        })
    }

    /// Returns the path to which the image has turned from a mount.
    fn successor_of(&self, mount: &Path) -> Option<PathBuf> {
        let later = variables(self.new, self.after);
        if volumes(self.new).chain(later.values().cloned()).any(|path| path.starts_with(mount)) {
            return None;
        }
        let Some(old) = self.old else {
            let was_mounted = |path: &PathBuf| self.before.mount_paths().any(|own| Path::new(own) == path);
            return volumes(self.new).find(|path| mount.starts_with(path) && !was_mounted(path));
        };

        let had_volume = volumes(old).any(|path| path.starts_with(mount));
        let added = volumes(self.new).find(|path| had_volume && volumes(old).all(|earlier| earlier != *path));
        let mut left = variables(old, self.before).into_iter().filter(|(_, path)| path.starts_with(mount));
        added.or_else(|| left.find_map(|(name, _)| later.get(name).cloned())).or_else(|| {
            let (earlier, later) =
                (working_directory(old, self.before), working_directory(self.new, self.after));
            let relative = mount.strip_prefix(earlier).ok().filter(|_| earlier.parent().is_some())?;
            (!mount.starts_with(later)).then(|| later.join(relative))
        })
    }
}

/// Lists the storage that a container can write to.
fn mounts(container: &ContainerSpec) -> Vec<Mount<'_>> {
    let volumes = container.persistent_volumes().filter(|it| !it.read_only);
    let volumes = volumes.map(|it| (&it.path, Storage::Volume(it.name.as_str(), it.subpath.as_deref())));
    let directories = container.writable_mounts().map(|it| (&it.path, Storage::Directory(&it.source)));
    let anonymous =
        container.options.anonymous_volumes.iter().map(|it| (&it.path, Storage::Anonymous(&it.path)));
    volumes.chain(directories).chain(anonymous).map(|(path, storage)| (Path::new(path), storage)).collect()
}

/// Returns the innermost mount of a path, and the path within it. `None` if that mount stores nothing.
fn locate<'a>(container: &'a ContainerSpec, path: &'a Path) -> Option<(Mount<'a>, &'a Path)> {
    let above = container.mount_paths().map(Path::new).filter(|mount| path.starts_with(mount));
    let innermost = above.max_by_key(|mount| mount.components().count())?;
    let mount = mounts(container).into_iter().find(|(own, _)| *own == innermost)?;
    Some((mount, path.strip_prefix(innermost).ok()?))
}

fn volumes(image: &ImageConfig) -> impl Iterator<Item = PathBuf> {
    image.volumes.iter().flat_map(|all| all.keys()).map(|path| Path::new("/").join(path))
}

fn working_directory<'a>(image: &'a ImageConfig, container: &'a ContainerSpec) -> &'a Path {
    let own = container.options.workdir.as_deref().or(image.working_dir.as_deref());
    Path::new(own.filter(|path| !path.is_empty()).unwrap_or("/"))
}

fn defaults(image: &ImageConfig) -> impl Iterator<Item = (&str, &str)> {
    image.env.iter().flatten().filter_map(|variable| variable.split_once('='))
}

/// Returns the variables of a running container that may name a path with data. A list such as `PATH` doesn't.
fn variables<'a>(image: &'a ImageConfig, container: &'a ContainerSpec) -> BTreeMap<&'a str, PathBuf> {
    let own = container.env.iter().map(|it| (it.name.as_str(), it.value.as_text().unwrap_or_default()));
    let mut paths = BTreeMap::new();
    for (name, value) in defaults(image).chain(own) {
        if value.starts_with('/') && !value.contains(':') && !has_word(name, &SCRATCH_WORDS) {
            paths.insert(name, PathBuf::from(value));
        } else {
            paths.remove(name);
        }
    }
    paths
}

fn has_word(name: &str, words: &[&str]) -> bool {
    let name = name.to_ascii_uppercase();
    words.iter().any(|word| name.contains(word))
}

#[cfg(test)]
mod tests {
    use mill_model::spec::{AnonymousVolume, EnvVar, VolumeKind, VolumeMount};
    use mill_model::{ServiceSpec, Template};

    use super::*;

    /// A word is a variable, the working directory after `@`, or a `VOLUME`.
    fn image(words: &str) -> ImageConfig {
        let mut image = ImageConfig::default();
        for word in words.split_whitespace() {
            if word.contains('=') {
                image.env.get_or_insert_default().push(word.to_owned());
            } else if let Some(path) = word.strip_prefix('@') {
                image.working_dir = Some(path.to_owned());
            } else {
                image.volumes.get_or_insert_default().insert(word.to_owned(), serde_json::json!({}));
            }
        }
        image
    }

    /// A word is a variable, or a volume as Compose writes it.
    fn container(words: &str) -> ContainerSpec {
        let mut container = ServiceSpec::new("db".parse().unwrap(), "db:1".parse().unwrap()).container;
        for word in words.split_whitespace() {
            if let Some((name, value)) = word.split_once('=') {
                container.env.push(EnvVar { name: name.to_owned(), value: Template::text(value) });
            } else if let Some((name, path)) = word.split_once(':') {
                let kind = VolumeKind::Persistent { size: None };
                container.volumes.push(VolumeMount::new(name.parse().unwrap(), path, kind));
            } else {
                let volume = AnonymousVolume { path: word.to_owned(), copy: true, size: None };
                container.options.anonymous_volumes.push(volume);
            }
        }
        container
    }

    #[test]
    fn data_is_left_behind_only_if_the_container_looks_elsewhere() {
        const V17: &str = "/pg/data PGDATA=/pg/data";
        const V18: &str = "/pg PGDATA=/pg/18";
        // An arrow separates the container before and after.
        for (old, new, containers, expected) in [
            (V17, V18, "d:/pg/data", Some("/pg/18")),
            (V17, V18, "/pg/data", Some("/pg/18")),
            (V17, V18, "d:/pg", Some("/pg/18")),
            (V18, "/pg PGDATA=/pg/19", "d:/pg", Some("/pg/19")),
            (V17, V18, "d:/pg/data -> d:/pg", Some("/pg/18")),
            (V17, V18, "d:/pg/data -> d:/pg/data other:/pg", Some("/pg/18")),
            (V17, V18, "d:/pg/data WAL=/pg/data/wal", Some("/pg/18")),
            (V17, V17, "d:/pg/data -> d:/pg", Some("/pg/data")),
            (V18, V18, "d:/pg/data PGDATA=/pg/data -> d:/pg/data", Some("/pg/18")),
            ("/pg/data/", "/srv/db", "d:/pg/data", Some("/srv/db")),
            ("HOME=/home", "HOME=/var/app", "d:/home", Some("/var/app")),
            ("@/app", "@/opt/app", "d:/app/files", Some("/opt/app/files")),
            ("unreadable", "/pg", "d:/pg/data", Some("/pg")),
            ("unreadable", "/cache", "d:/pg/data", None),
            (V17, V18, "d:/pg/data -> d:/pg/18", None),
            (V17, V18, "d:/pg/data PGDATA=/pg/data/own", None),
            (V17, V18, "d:/pg/data -> d:/pg/data PGDATA=/pg/data", None),
            (V17, V17, "d:/pg/data -> d:/pg/data PGDATA=/pg/data/moved", None),
            (V17, V17, "d:/pg/data -> restored:/pg/data", None),
            (V17, "/pg/data /cache PGDATA=/pg/data", "d:/pg/data", None),
            (V17, "/cache PGDATA=/pg/data", "d:/pg/data", None),
            (V17, "", "d:/pg/data", None),
            ("/data HOME=/data", "/data HOME=/home/app", "d:/data", None),
            ("DB_TMPDIR=/data/tmp", "DB_TMPDIR=/tmp", "d:/data", None),
            ("/html", "/html", "d:/html/uploads", None),
            ("", "/cache @/app", "d:/data", None),
            ("PATH=/app/bin:/bin", "PATH=/bin", "d:/app", None),
        ] {
            let (before, after) = containers.split_once("->").unwrap_or((containers, containers));
            let earlier = (old != "unreadable").then(|| image(old));
            let change = ImageChange {
                before: &container(before),
                after: &container(after),
                old: earlier.as_ref(),
                new: &image(new),
            };
            let found = change.moved_data().map(|moved| moved.to);
            assert_eq!(found, expected.map(PathBuf::from), "{old}, then {new}, with {containers}");
        }
    }
}
