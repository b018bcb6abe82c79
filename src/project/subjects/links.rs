//! Finds the files from outside of the project that a deploy would upload, because symbolic links lead to them.
//!
//! # Why
//! Under Docker, a link within a mount is resolved in the container. An upload resolves it on the client, with the user's
//! rights, and the link may come from a pull request or from a container.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mill_compose::SecretOrigin;
use mill_local::checkout::{OutsideLink, outside_link};
use mill_model::{ProjectSpec, SecretName};

use crate::deployment::{Deployment, attachments};
use crate::finding::{Finding, FindingKind};

/// Links that a warning names. One link to a directory can lead to a thousand files.
const LINKS_SHOWN: usize = 5;

/// Lists the links whose targets the cluster doesn't have yet, the private ones first.
pub(crate) fn unconfirmed(deployment: &Deployment, deployed: Option<&ProjectSpec>) -> Vec<OutsideLink> {
    let mut links = find(deployment);
    links.retain(|link| {
        !is_renewed_secret(deployment, link) && deployed.is_none_or(|spec| !is_deployed(spec, &link.target))
    });
    links.sort_by_key(|link| !link.is_private);
    links
}

pub(crate) fn findings(links: &[OutsideLink], deployment: &Deployment) -> Vec<Finding> {
    let describe = |OutsideLink { path, target, is_private }: &OutsideLink| {
        let path = path.strip_prefix(&deployment.directory).unwrap_or(path);
        let message = format!("{} links to {}, outside of the project", path.display(), target.display());
        if *is_private {
            Finding::new(FindingKind::PrivateLink, message)
                .detail("that file is private, and would be uploaded")
                .hint("remove the link, or mount the file by its own relative path")
        } else {
            Finding::new(FindingKind::OutsideLink, message)
        }
    };
    let mut findings: Vec<Finding> = links.iter().take(LINKS_SHOWN).map(describe).collect();
    if links.len() > LINKS_SHOWN {
        let message = match links.len() - LINKS_SHOWN {
            1 => "links lead to 1 more file there".to_owned(),
            more => format!("links lead to {more} more files there"),
        };
        findings.push(Finding::new(FindingKind::OutsideLink, message));
    }
    findings
}

/// Lists the links whose targets a deploy stores as secrets.
pub fn of_secrets(deployment: &Deployment) -> Vec<OutsideLink> {
    let mut links = find(deployment);
    links.retain(|link| secret_name(deployment, link).is_some());
    links
}

/// Adds the targets of the confirmed links of secrets to the request's origin.
pub fn record(deployment: &mut Deployment, links: &[OutsideLink]) {
    let Some(project) = &deployment.compose else { return };
    let state = project.model.deployed();
    let recorded = state.origin.as_ref().and_then(|origin| origin.link_targets.clone());
    // The services that this deploy leaves out may have links from an earlier version.
    if recorded.is_none() && !state.secrets.is_empty() && !deployment.request.keep.is_empty() {
        return;
    }

    let mut targets = recorded.unwrap_or_default();
    for link in links {
        if !has_target(&targets, link) {
            targets.insert(link.target.to_string_lossy().into_owned());
        }
    }
    if let Some(origin) = &mut deployment.request.origin {
        origin.link_targets = Some(targets);
    }
}

fn find(deployment: &Deployment) -> Vec<OutsideLink> {
    let Deployment { request, compose, .. } = deployment;
    // The directory of a config file may be the empty path.
    let directory = &Path::new(".").join(&deployment.directory);
    let mut small: BTreeSet<PathBuf> = request.files.keys().map(|from| directory.join(from)).collect();
    // Images and volumes keep the links below their source as links.
    let mut whole: BTreeSet<PathBuf> = request.file_images.keys().map(|from| directory.join(from)).collect();
    if let Some(project) = compose {
        small.extend(project.conversion.small_files.iter().cloned());
        whole
            .extend(project.conversion.seeds.iter().filter(|it| !it.is_withheld).map(|it| it.source.clone()));
    }

    let mut links: Vec<OutsideLink> = whole.iter().filter_map(|it| outside_link(it, it, directory)).collect();
    for source in &small {
        for entry in attachments::read_one(source).into_iter().flatten() {
            let path = if entry.name.is_empty() { source.clone() } else { source.join(&entry.name) };
            links.extend(outside_link(&path, source, directory));
        }
    }
    links
}

/// Returns true if an earlier deploy has stored this link's target as a secret.
fn is_renewed_secret(deployment: &Deployment, link: &OutsideLink) -> bool {
    let Some(project) = &deployment.compose else { return false };
    let state = project.model.deployed();
    let recorded = state.origin.as_ref().and_then(|origin| origin.link_targets.as_ref());
    secret_name(deployment, link).is_some_and(|name| state.secrets.contains(name))
        && recorded.is_none_or(|targets| has_target(targets, link))
}

fn secret_name<'a>(deployment: &'a Deployment, link: &OutsideLink) -> Option<&'a SecretName> {
    let mut secrets = deployment.compose.as_ref()?.conversion.secrets.iter();
    let own =
        secrets.find(|(_, secret)| matches!(&secret.origin, SecretOrigin::File(file) if *file == link.path));
    own.map(|(name, _)| name)
}

/// Ignores digits, because a renewal by Certbot moves the link from `privkey1.pem` to `privkey2.pem`.
fn has_target(targets: &BTreeSet<String>, link: &OutsideLink) -> bool {
    let without_digits = |path: &str| path.replace(|c: char| c.is_ascii_digit(), "");
    let wanted = without_digits(&link.target.to_string_lossy());
    targets.iter().any(|target| without_digits(target) == wanted)
}

/// Returns true if the project has a file with this content, so that an upload reveals nothing.
fn is_deployed(deployed: &ProjectSpec, target: &Path) -> bool {
    let local = attachments::read_one(target).unwrap_or_default();
    let [local] = local.as_slice() else { return false };
    let files = deployed.containers().flat_map(|container| &container.options.files);
    files.flat_map(|file| &file.entries).any(|entry| entry.content == local.content)
}
