//! Keeps a checkout's development files from silently replacing those with which a project was adopted.
//!
//! A server often has its own override file, env files and keys. The cluster stores those that aren't committed. A checkout that has
//! another version of one needs consent, and then its version is the stored one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mill_compose::{Files as _, LocalFile, SecretOrigin};
use mill_local::git;
use mill_local::image::digest_of;
use mill_model::spec::FileContent;

use super::choices::list;
use crate::deployment::stored_files::{ServerFiles, StoredFile, name_in, path_in, text_digest};
use crate::deployment::{ComposeProject, Deployment};
use crate::error::ProjectError;
use crate::finding::{Finding, FindingKind};

/// A checkout beside the stored files.
#[derive(Default)]
pub(crate) struct Comparison {
    differences: Vec<String>,
    /// The stored files that the deploy uses.
    supplied: Vec<String>,
    /// The files to store once the deploy is accepted, if they change.
    pub(crate) update: Option<ServerFiles>,
}

/// A small file that a deploy reads.
struct Input {
    file: LocalFile,
    /// False for a file of a mount, which is usually meant to be edited.
    is_setting: bool,
}

/// Reads the files of a server that other checkouts may lack. `files` are its Compose files.
pub async fn collect(project: &ComposeProject, files: &[String]) -> Result<ServerFiles, ProjectError> {
    let directory = project.model.directory();
    let committed = git::committed_files(directory).await;
    let mut server = ServerFiles {
        required: files.iter().map(|path| file_name(path)).collect(),
        ..ServerFiles::default()
    };
    for (name, input) in inputs(project) {
        // The first file is meant to be edited, and no checkout can do without it.
        let is_first = files.first().is_some_and(|first| Path::new(first) == path_in(directory, &name));
        let is_tracked = committed.as_ref().is_some_and(|all| all.contains(Path::new(&name)));
        if is_first && !is_tracked
            || committed.is_some() && git::is_committed(directory, &name, &input.file.content).await
        {
            continue;
        }
        let mut file = stored(&input.file, committed.is_some() || input.is_setting)?;
        if is_tracked {
            file.content = None;
        }
        server.files.insert(name, file);
    }
    server.shrink()?;
    Ok(server)
}

impl Comparison {
    pub(crate) async fn of(deployment: &Deployment, is_on_node: bool) -> Result<Self, ProjectError> {
        let Some((project, server)) =
            deployment.compose.as_ref().and_then(|it| Some((it, it.server_files.as_ref()?)))
        else {
            return Ok(Self::default());
        };
        let directory = project.model.directory();
        let inputs = inputs(project);
        let read: BTreeSet<String> = project.model.file_names().into_iter().map(file_name).collect();
        let unread = server.required.difference(&read).map(|name| format!("{name} isn't read"));
        let mut comparison = Self {
            differences: unread.chain(changed_digests(project, server, &inputs)?).collect(),
            ..Self::default()
        };

        let mut next = server.clone();
        let source = project.model.deployed().adoption.as_ref().map(|adoption| &adoption.source);
        if let Some(source) = source.filter(|it| is_on_node && directory == Path::new(&it.directory)) {
            let mut current = collect(project, &source.files).await?.files;
            // This deploy may leave out the services that read the others.
            next.files.retain(|name, _| !inputs.contains_key(name) && path_in(directory, name).exists());
            next.files.append(&mut current);
        } else {
            comparison.compare_files(project, &inputs, &mut next).await?;
        }

        next.required.retain(|name| read.contains(name));
        if !comparison.differences.is_empty() {
            next.digests.clear();
        }
        next.shrink()?;
        comparison.update = (next != *server).then_some(next);
        Ok(comparison)
    }

    pub(crate) fn findings(&self, deployment: &Deployment) -> Vec<Finding> {
        let mut findings = vec![];
        if !self.supplied.is_empty() {
            let message =
                format!("from the server's files, as the cluster has stored them: {}", list(&self.supplied));
            findings.push(Finding::new(FindingKind::Note, message));
        }
        if !self.differences.is_empty() {
            let message = format!(
                "{} was adopted with other files: {}",
                deployment.spec.name,
                self.differences.join("; ")
            );
            let hint = "copy the server's files here and name its Compose files with `-f`, or replace them with `mill up --yes`";
            findings.push(Finding::new(FindingKind::ServerFiles, message).hint(hint));
        }
        findings
    }

    async fn compare_files(
        &mut self,
        project: &ComposeProject,
        inputs: &BTreeMap<String, Input>,
        server: &mut ServerFiles,
    ) -> Result<(), ProjectError> {
        let directory = project.model.directory();
        for (name, file) in server.files.clone() {
            let path = path_in(directory, &name);
            let Some(input) = inputs.get(&name) else {
                if project.conversion.small_files.iter().any(|source| path.starts_with(source)) {
                    self.differences.push(format!("{name} is missing here"));
                    server.files.remove(&name);
                }
                continue;
            };
            if project.disk.stored.contains_key(&path) {
                self.supplied.push(name);
                continue;
            }

            let own = stored(&input.file, file.is_guarded)?;
            let is_same = own.digest == file.digest;
            if !is_same && file.is_guarded {
                self.differences.push(format!("{name} differs"));
            }
            if git::is_committed(directory, &name, &input.file.content).await {
                server.files.remove(&name);
            } else if !is_same {
                let content = file.content.and(own.content);
                server.files.insert(name, StoredFile { digest: own.digest, content, ..file });
            }
        }
        Ok(())
    }
}

/// Lists them by their paths from the project's directory. The cluster stores the variables of the project's own env files.
fn inputs(project: &ComposeProject) -> BTreeMap<String, Input> {
    let ComposeProject { model, conversion, disk, .. } = project;
    let directory = model.directory();
    let env_files = model.service_env_files();
    let secret_files = conversion.secrets.values().filter_map(|secret| match &secret.origin {
        SecretOrigin::File(path) => Some(path.clone()),
        SecretOrigin::Variable(_) | SecretOrigin::Config(_) => None,
    });
    let settings =
        model.compose_files().into_iter().chain(env_files).chain(secret_files).map(|path| (path, true));
    // Each machine has its own time zone.
    let mounted = conversion.small_files.iter().filter(|path| path.parent() != Some(Path::new("/etc")));

    let mut inputs = BTreeMap::new();
    for (source, is_setting) in mounted.map(|path| (path.clone(), false)).chain(settings) {
        for file in disk.list(&source) {
            let path = if file.name.is_empty() { source.clone() } else { source.join(&file.name) };
            inputs.insert(name_in(directory, &path), Input { file, is_setting });
        }
    }
    inputs
}

/// Compares the digests that Mill 0.3 has stored. A secret that comes from a variable is the cluster's to change.
fn changed_digests(
    project: &ComposeProject,
    server: &ServerFiles,
    inputs: &BTreeMap<String, Input>,
) -> Result<Vec<String>, ProjectError> {
    let mut own = BTreeMap::new();
    for (name, input) in inputs.iter().filter(|(_, input)| input.is_setting) {
        let text = mill_config::decode(&input.file.content)
            .map(|text| text.trim_start_matches('\u{feff}').to_owned());
        own.insert(file_name(name), text_digest(text.unwrap_or_default().as_bytes())?);
    }
    for (name, secret) in &project.conversion.secrets {
        if matches!(secret.origin, SecretOrigin::File(_)) {
            let digest = digest_of(secret.value.expose().as_slice()).map_err(ProjectError::Digest)?;
            own.insert(format!("the secret {name}"), digest);
        }
    }
    let changed =
        server.digests.iter().filter(|(name, digest)| own.get(*name).is_some_and(|own| own != *digest));
    Ok(changed.map(|(name, _)| format!("{name} differs")).collect())
}

fn stored(file: &LocalFile, is_guarded: bool) -> Result<StoredFile, ProjectError> {
    let LocalFile { mode, uid, gid, .. } = *file;
    let content = Some(FileContent(file.content.as_slice().into()));
    Ok(StoredFile { digest: text_digest(&file.content)?, content, is_guarded, mode, uid, gid })
}

fn file_name(path: &str) -> String {
    Path::new(path).file_name().unwrap_or_default().to_string_lossy().into_owned()
}
