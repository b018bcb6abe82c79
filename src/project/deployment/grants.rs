//! Finds the bind mounts that a deploy needs a grant for, so that an admin can agree to them.

use std::fmt;
use std::path::{Path, PathBuf};

use mill_api::deploys::MountGrant;
use mill_api::tokens::WHOAMI;
use mill_api::{Api, ClientError};
use mill_config::Code;
use mill_model::RoleName;
use mill_model::spec::{NodeMount, PRIVATE_PATHS, paths_overlap};

use super::Deployment;
use crate::error::ProjectError;

/// A grant that an admin has yet to agree to.
pub(crate) struct OfferedGrant {
    pub(crate) grant: MountGrant,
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

impl Deployment {
    /// Lists the mounts for which an admin's deploy would be refused. To grant them, the caller must get the admin's consent.
    pub(crate) async fn missing_grants(
        &self,
        api: &Api,
        is_on_node: bool,
    ) -> Result<Vec<OfferedGrant>, ProjectError> {
        let wanted = self.ungranted(is_on_node);
        if wanted.is_empty() {
            return Ok(vec![]);
        }
        let Err(ClientError::Refused(refusal)) = api.plan(&self.request).await else { return Ok(vec![]) };
        let is_closed = refusal.complaints.iter().any(|it| it.code == Code::ClosedMount);
        if !is_closed || api.call(WHOAMI, &(), &()).await?.role != RoleName::Admin {
            return Ok(vec![]);
        }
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

/// Resolves the symbolic links of a path whose last parts may not exist yet.
pub fn resolve(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Ok(resolved), _) => resolved,
        (Err(_), Some((parent, name))) => resolve(parent).join(name),
        (Err(_), None) => path.to_owned(),
    }
}
