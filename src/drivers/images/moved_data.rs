//! Finds data that a new image would leave behind, because it looks for it at a path that the container doesn't mount.
//!
//! # Why
//! PostgreSQL 18 moved its `VOLUME` and `PGDATA`. With the mount of version 17 it starts with an empty database, and is healthy.
//! A `VOLUME` that is only added says nothing about the present data, so it doesn't count.

use std::path::{Path, PathBuf};

use mill_model::ContainerSpec;

use super::ImageConfig;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovedData {
    /// The mount that has the data.
    pub from: PathBuf,
    /// The path at which the new image expects it.
    pub to: PathBuf,
}

/// A container before and after it gets another image.
#[derive(Debug, Clone, Copy)]
pub struct ImageChange<'a> {
    pub before: &'a ContainerSpec,
    pub after: &'a ContainerSpec,
    /// `None` if it can't be read any more.
    pub old: Option<&'a ImageConfig>,
    pub new: &'a ImageConfig,
}

impl ImageChange<'_> {
    pub fn moved_data(&self) -> Option<MovedData> {
        let is_kept = |path: &&Path| data_mounts(self.after).any(|own| own == *path);
        let mut mounts = data_mounts(self.before).filter(is_kept).filter(|path| !self.is_configured(path));
        mounts.find_map(|from| {
            let to = self.moved_variable(from).or_else(|| self.moved_volume(from))?;
            Some(MovedData { from: from.to_owned(), to })
        })
    }

    /// Returns true if the container's own variables point its program to the mount, whatever the image's defaults are.
    fn is_configured(&self, mount: &Path) -> bool {
        let mut values = self.after.env.iter().filter_map(|variable| variable.value.as_text());
        values.any(|value| Path::new(value).starts_with(mount))
    }

    /// Finds a variable of the image that pointed into the mount, and now points to a path that isn't stored.
    fn moved_variable(&self, mount: &Path) -> Option<PathBuf> {
        let is_overridden = |name: &str| self.after.env.iter().any(|variable| variable.name == name);
        let mut inside =
            path_variables(self.old?).filter(|(name, path)| path.starts_with(mount) && !is_overridden(name));
        inside.find_map(|(name, _)| {
            let (_, path) = path_variables(self.new).find(|(own, _)| *own == name)?;
            (!self.is_mounted(path)).then(|| path.to_owned())
        })
    }

    /// Finds a new `VOLUME` without a mount, if the image no longer has one in the mount.
    fn moved_volume(&self, mount: &Path) -> Option<PathBuf> {
        if volumes(self.new).any(|path| path.starts_with(mount)) {
            return None;
        }
        let had_anonymous =
            |path: &Path| self.before.options.anonymous_volumes.iter().any(|it| Path::new(&it.path) == path);
        let mut unmounted = volumes(self.new).filter(|path| !self.is_mounted(path) && !had_anonymous(path));
        match self.old {
            Some(old) if volumes(old).any(|path| path.starts_with(mount)) => {
                unmounted.find(|path| volumes(old).all(|earlier| earlier != *path))
            }
            Some(_) => None,
            None => unmounted.find(|path| mount.starts_with(path)),
        }
    }

    /// Anonymous volumes don't count: a deploy adds an empty one for each new `VOLUME`.
    fn is_mounted(&self, path: &Path) -> bool {
        let is_anonymous =
            |mount: &&str| self.after.options.anonymous_volumes.iter().any(|it| it.path == *mount);
        self.after.mount_paths().filter(|mount| !is_anonymous(mount)).any(|mount| path.starts_with(mount))
    }
}

fn data_mounts(container: &ContainerSpec) -> impl Iterator<Item = &Path> {
    let volumes = container.persistent_volumes().filter(|it| !it.read_only).map(|it| &it.path);
    volumes.chain(container.writable_mounts().map(|it| &it.path)).map(Path::new)
}

fn volumes(image: &ImageConfig) -> impl Iterator<Item = PathBuf> {
    image.volumes.iter().flat_map(|all| all.keys()).map(|path| Path::new("/").join(path))
}

fn path_variables(image: &ImageConfig) -> impl Iterator<Item = (&str, &Path)> {
    let all = image.env.iter().flatten().filter_map(|variable| variable.split_once('='));
    // A list such as `PATH` says nothing about data.
    all.filter(|(_, value)| value.starts_with('/') && !value.contains(':'))
        .map(|(name, value)| (name, Path::new(value)))
}

#[cfg(test)]
mod tests {
    use mill_model::Template;
    use mill_model::spec::{EnvVar, VolumeKind, VolumeMount};

    use super::*;

    /// A word is a variable, or else a `VOLUME`.
    fn image(words: &str) -> ImageConfig {
        let (env, volumes): (Vec<&str>, Vec<&str>) =
            words.split_whitespace().partition(|it| it.contains('='));
        ImageConfig {
            env: Some(env.into_iter().map(str::to_owned).collect()),
            volumes: Some(volumes.into_iter().map(|path| (path.to_owned(), serde_json::json!({}))).collect()),
            ..ImageConfig::default()
        }
    }

    /// A word is a variable, or else the path of a volume.
    fn container(words: &str) -> ContainerSpec {
        let mut container =
            mill_model::ServiceSpec::new("db".parse().unwrap(), "db:1".parse().unwrap()).container;
        for word in words.split_whitespace() {
            if let Some((name, value)) = word.split_once('=') {
                container.env.push(EnvVar { name: name.to_owned(), value: Template::text(value) });
            } else {
                let kind = VolumeKind::Persistent { size: None };
                container.volumes.push(VolumeMount::new("data".parse().unwrap(), word, kind));
            }
        }
        container
    }

    #[test]
    fn data_is_left_behind_only_if_the_image_looks_elsewhere() {
        const OLD: Option<&str> = Some("/pg/data PGDATA=/pg/data");
        for (old, new, mounts, expected) in [
            (OLD, "/pg PGDATA=/pg/18/docker", "/pg/data", Some("/pg/18/docker")),
            (Some("/pg/data/"), "/srv/db", "/pg/data", Some("/srv/db")),
            (Some("DATA=/data"), "DATA=/var/app", "/data", Some("/var/app")),
            (None, "/pg", "/pg/data", Some("/pg")),
            (None, "/cache", "/pg/data", None),
            (OLD, "/pg PGDATA=/pg/18/docker", "/pg/data PGDATA=/pg/data/own", None),
            (OLD, "/pg PGDATA=/pg/18/docker", "/pg", None),
            (OLD, "/pg/data /cache PGDATA=/pg/data", "/pg/data", None),
            (OLD, "", "/pg/data", None),
            (Some("/html"), "/html", "/html/uploads", None),
            (Some(""), "/cache", "/data", None),
            (Some("PATH=/app/bin:/bin"), "PATH=/bin", "/app", None),
        ] {
            let container = container(mounts);
            let old = old.map(image);
            let change =
                ImageChange { before: &container, after: &container, old: old.as_ref(), new: &image(new) };
            assert_eq!(change.moved_data().map(|it| it.to), expected.map(PathBuf::from), "{new} at {mounts}");
        }
    }
}
