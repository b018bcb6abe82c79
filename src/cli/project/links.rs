//! Asks before a deploy uploads files from outside of the project, to which symbolic links lead.
//!
//! # Why
//! Under Docker, a link within a mount is resolved in the container. An upload resolves it on the client, with the user's
//! rights, and the link may come from a pull request or from a container.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mill_api::Api;
use mill_compose::SecretOrigin;
use mill_local::checkout::{OutsideLink, outside_link};
use mill_model::ProjectSpec;

use crate::compose::deployed_spec;
use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, count};
use crate::{attachments, escape};

/// Links that a warning names. One link to a directory can lead to a thousand files.
const LINKS_SHOWN: usize = 5;

/// Fails unless the user consents. Without a terminal, only private files need that.
pub(crate) async fn confirm(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    yes: bool,
) -> Result<(), CliError> {
    let links = warn(ui, api, deployment).await?;
    match links.first() {
        Some(_) if ui.asks.is_some() => ui.confirm("Upload these files?", yes),
        Some(link) if link.is_private && !yes => {
            Err(CliError::new(Exit::Refused, format!("the private file {} isn't uploaded", shown(&link.target)))
                .because("it is outside of the project, and only a symbolic link leads to it")
                .hint("remove the link, mount the file by its own relative path, or deploy with `--yes`; nothing was changed"))
        }
        _ => Ok(()),
    }
}

/// Prints the links, and returns them with the private ones first.
pub(crate) async fn warn(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
) -> Result<Vec<OutsideLink>, CliError> {
    let mut links = find(deployment);
    if !links.is_empty()
        && let Some(deployed) = deployed_spec(api, &deployment.spec.name).await?
    {
        links.retain(|link| !is_deployed(&deployed, &link.target));
    }
    links.sort_by_key(|link| !link.is_private);
    for OutsideLink { path, target, .. } in links.iter().take(LINKS_SHOWN) {
        let path = path.strip_prefix(&deployment.directory).unwrap_or(path);
        ui.say(&format!("warning: {} links to {}, outside of the project", shown(path), shown(target)))?;
    }
    if links.len() > LINKS_SHOWN {
        ui.say(&format!("warning: links lead to {} there", count(links.len() - LINKS_SHOWN, "more file")))?;
    }
    Ok(links)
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
    links.retain(|link| !is_stored_secret(deployment, &link.path));
    links
}

/// Returns true for a private file that an earlier deploy has uploaded, such as a key that is renewed in place.
fn is_stored_secret(deployment: &Deployment, path: &Path) -> bool {
    let Some(project) = &deployment.compose else { return false };
    project.conversion.secrets.iter().any(|(name, secret)| {
        matches!(&secret.origin, SecretOrigin::File(file) if file == path)
            && project.model.deployed().secrets.contains(name)
    })
}

/// Returns true if the project has a file with this content, so that an upload reveals nothing.
fn is_deployed(deployed: &ProjectSpec, target: &Path) -> bool {
    let local = attachments::read_one(target).unwrap_or_default();
    let [local] = local.as_slice() else { return false };
    let files = deployed.containers().flat_map(|container| &container.options.files);
    files.flat_map(|file| &file.entries).any(|entry| entry.content == local.content)
}

fn shown(path: &Path) -> String {
    escape::line(&path.to_string_lossy())
}
