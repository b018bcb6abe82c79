//! Collects the bind mounts that the command line grants: those of `--allow-mount`, and those below a Compose project's directory.

use std::path::Path;

use mill_api::deploys::MountGrant;
use mill_config::authoring::likeness;
use mill_model::{ProjectSpec, WorkloadName};
use mill_project::deployment::grants::resolve;

use crate::error::CliError;

/// Reads the values of `--allow-mount`. Symbolic links can be resolved only on a node.
pub(super) fn explicit(
    spec: &ProjectSpec,
    values: &[String],
    is_on_node: bool,
) -> Result<Vec<MountGrant>, CliError> {
    let grant = |value: &String| {
        let (service, path) = value.split_once('=').unwrap_or_default();
        // The conversion mounts the socket by its path without links.
        let path = if path == "/var/run/docker.sock" && mounts(spec).all(|(_, source)| source != path) {
            "/run/docker.sock"
        } else {
            path
        };
        // On Windows, a node's path would get the current drive.
        let path =
            if path.starts_with('/') { path.into() } else { std::path::absolute(path).unwrap_or_default() };
        let service = likeness(service).unwrap_or_default();
        let found = mounts(spec).find(|(name, source)| name.as_str() == service && Path::new(source) == path);
        let Some((service, source)) = found else {
            let all: Vec<String> = mounts(spec).map(|(name, source)| format!("{name}={source}")).collect();
            let hint = if all.is_empty() {
                "the file has no bind mounts".to_owned()
            } else {
                format!("the file has: {}", all.join(", "))
            };
            return Err(CliError::usage(format!("`{value}` is not a bind mount of the file"))
                .because("`--allow-mount` takes SERVICE=PATH, with the path on the node")
                .hint(hint));
        };
        let resolved = if is_on_node { resolve(&path) } else { path };
        Ok(MountGrant {
            service: service.clone(),
            source: source.to_owned(),
            resolved: resolved.display().to_string(),
            local: false,
        })
    };
    values.iter().map(grant).collect()
}

/// Grants the mounts below a directory of this node. A link that leads out of it may have been made by a container.
pub(super) fn below(spec: &ProjectSpec, directory: &Path) -> Vec<MountGrant> {
    let directory = resolve(directory);
    let grant = |(service, source): (&WorkloadName, &str)| {
        let resolved = resolve(Path::new(source));
        resolved.starts_with(&directory).then(|| MountGrant {
            service: service.clone(),
            source: source.to_owned(),
            resolved: resolved.display().to_string(),
            local: true,
        })
    };
    mounts(spec).filter_map(grant).collect()
}

fn mounts(spec: &ProjectSpec) -> impl Iterator<Item = (&WorkloadName, &str)> {
    spec.workloads().flat_map(|(name, container, _)| {
        container.options.mounts.iter().map(move |mount| (name, mount.source.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use mill_model::ServiceSpec;
    use mill_model::spec::NodeMount;

    use super::*;

    #[test]
    fn only_paths_that_stay_below_the_directory_are_granted() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name).display().to_string();
        std::os::unix::fs::symlink("/etc", at("link")).unwrap();
        let mut web = ServiceSpec::new("web".parse().unwrap(), "r.test/web".parse().unwrap());
        web.container.options.mounts =
            ["new/data", "link", "link/new", "/srv"].map(|name| NodeMount::new(at(name), "/a", false)).into();
        let spec = ProjectSpec { name: "shop".parse().unwrap(), services: vec![web], tasks: vec![] };

        let granted: Vec<String> =
            below(&spec, folder.path()).into_iter().map(|grant| grant.source).collect();
        assert_eq!(granted, [at("new/data")]);
        assert_eq!(explicit(&spec, &[format!("web={}", at("link"))], true).unwrap()[0].resolved, "/etc");
        assert!(explicit(&spec, &["db=/srv".to_owned()], true).is_err());
    }

    #[test]
    fn dockers_socket_is_granted_by_either_of_its_paths() {
        let mut web = ServiceSpec::new("web".parse().unwrap(), "r.test/web".parse().unwrap());
        web.container.options.mounts = vec![NodeMount::new("/run/docker.sock".to_owned(), "/a", true)];
        let spec = ProjectSpec { name: "shop".parse().unwrap(), services: vec![web], tasks: vec![] };
        for value in ["web=/var/run/docker.sock", "web=/run/docker.sock"] {
            assert_eq!(explicit(&spec, &[value.to_owned()], false).unwrap()[0].source, "/run/docker.sock");
        }
    }
}
