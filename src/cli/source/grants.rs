//! Collects the bind mounts that a deploy grants: those of `--allow-mount`, those below a Compose project's directory, and
//! those that an admin agrees to.

use std::fmt;
use std::path::{Path, PathBuf};

use mill_api::Api;
use mill_api::deploys::MountGrant;
use mill_api::tokens::WHOAMI;
use mill_config::Code;
use mill_config::authoring::likeness;
use mill_model::spec::{NodeMount, PRIVATE_PATHS, paths_overlap};
use mill_model::{ProjectSpec, RoleName, WorkloadName};

use super::Deployment;
use crate::error::CliError;

/// A grant that an admin has yet to agree to.
pub(crate) struct OfferedGrant {
    grant: MountGrant,
    is_read_only: bool,
}

impl fmt::Display for OfferedGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MountGrant { service, source, resolved, .. } = &self.grant;
        let access = if resolved.ends_with(".sock") {
            "a socket, which may give it control of the node"
        } else if self.is_read_only {
            "read-only"
        } else {
            "writable"
        };
        let link = if source == resolved { String::new() } else { format!(" -> {resolved}") };
        write!(f, "{service}  {source}{link} ({access})")
    }
}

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

impl Deployment {
    /// Grants the mounts for which an admin's deploy would be refused, and returns them. The caller must get the admin's consent.
    pub(crate) async fn add_missing_grants(
        &mut self,
        api: &Api,
        is_on_node: bool,
    ) -> Result<Vec<OfferedGrant>, CliError> {
        let wanted = self.ungranted(is_on_node);
        if wanted.is_empty() {
            return Ok(vec![]);
        }
        let Err(refusal) = api.plan(&self.request).await else { return Ok(vec![]) };
        let refusal = CliError::from(refusal);
        let is_closed = refusal
            .config
            .iter()
            .flat_map(|config| &config.complaints.list)
            .any(|it| it.code == Code::ClosedMount);
        if !is_closed || api.call(WHOAMI, &(), &()).await?.role != RoleName::Admin {
            return Ok(vec![]);
        }
        self.request.grants.extend(wanted.iter().map(|offered| offered.grant.clone()));
        Ok(wanted)
    }

    /// Lists the new mounts without a grant. Those that expose Mill's own files need `--allow-mount`.
    fn ungranted(&self, is_on_node: bool) -> Vec<OfferedGrant> {
        let mut wanted = vec![];
        for (service, container, _) in self.spec.workloads() {
            let deployed =
                self.compose.as_ref().and_then(|project| project.model.deployed().services.get(service));
            for NodeMount { source, read_only, .. } in &container.options.mounts {
                let resolved = if is_on_node {
                    resolve(Path::new(source)).display().to_string()
                } else {
                    source.clone()
                };
                let is_settled = deployed.is_some_and(|it| it.mounts.values().any(|old| old == source))
                    || self
                        .request
                        .grants
                        .iter()
                        .any(|grant| grant.service == *service && grant.source == *source);
                if !is_settled && !PRIVATE_PATHS.iter().any(|path| paths_overlap(path, &resolved)) {
                    let grant = MountGrant {
                        service: service.clone(),
                        source: source.clone(),
                        resolved,
                        local: false,
                    };
                    wanted.push(OfferedGrant { grant, is_read_only: *read_only });
                }
            }
        }
        wanted
    }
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

/// Resolves the symbolic links of a path whose last parts may not exist yet.
fn resolve(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Ok(resolved), _) => resolved,
        (Err(_), Some((parent, name))) => resolve(parent).join(name),
        (Err(_), None) => path.to_owned(),
    }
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
