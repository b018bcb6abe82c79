//! Reads a project's files as Docker has read them, and collects the inputs that another checkout would lack.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mill_compose::{DockerSocket, Files as _, Variables};
use mill_local::git;
use mill_model::adoption::ComposeSource;
use mill_model::limits::CONFIG_BYTES_MAX;
use mill_model::{Digest, ProjectName};
use mill_project::deployment::ComposeProject;
use mill_project::deployment::stored_files::{ServerFiles, text_digest};
use mill_project::subjects::server_files;
use serde_json::Value;

use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::{ComposeFiles, Draft, FileArgs, variables};

/// Variables that describe the shell itself. Every checkout has its own.
const SHELL_VARIABLES: [&str; 9] =
    ["HOME", "HOSTNAME", "LOGNAME", "OLDPWD", "PATH", "PWD", "SHELL", "TERM", "USER"];

/// The variables and files of the server, which the cluster stores for later deploys.
#[derive(Default)]
pub(super) struct Inputs {
    pub(super) variables: Variables,
    /// The names of those variables that come from the shell.
    pub(super) from_shell: BTreeSet<String>,
    pub(super) files: ServerFiles,
    /// The digests of the Compose files.
    pub(super) digests: BTreeSet<Digest>,
}

/// Converts the running services and their dependencies, and grants their bind mounts. `None` if all of them are dropped.
pub(super) async fn read(
    invocation: &Invocation,
    source: &ComposeSource,
    shared_volumes: &BTreeMap<String, String>,
) -> Result<Option<Draft>, CliError> {
    let directory = PathBuf::from(&source.directory);
    let mut files = ComposeFiles { is_adoption: true, ..ComposeFiles::here(invocation) };
    let request = &mut files.request;
    request.committed_files = committed_files(&directory).await;
    request.variables.insert("PWD".to_owned(), source.directory.clone());
    request.project_directory = Some(directory.clone());
    request.working_directory = directory;
    request.project = Some(source.name.clone());
    request.files = source.files.iter().map(PathBuf::from).collect();
    request.env_files = source.env_files.iter().map(PathBuf::from).collect();
    request.docker_socket = source.docker_socket.as_deref().and_then(DockerSocket::from_word);
    request.shared_volumes.clone_from(shared_volumes);

    let defined = files.read()?.summaries().into_iter().map(|service| service.key);
    let services: Vec<String> = defined.filter(|key| source.services.contains(key)).collect();
    if services.is_empty() {
        return Ok(None);
    }
    let ungranted = FileArgs::default().read_compose(files.clone(), &services, invocation).await?;
    let mounts = ungranted.deployment.spec.workloads().flat_map(|(name, container, _)| {
        container.options.mounts.iter().map(move |mount| format!("{name}={}", mount.source))
    });
    let mut draft = FileArgs::granting(mounts.collect()).read_compose(files, &services, invocation).await?;
    let deployment = &mut draft.deployment;
    // The files are on this node, so their services must run here.
    deployment.request.grants.iter_mut().for_each(|grant| grant.local = true);
    deployment.request.unpublished = true;

    let mut choices = deployment.choices().cloned().unwrap_or_default();
    choices.skips_override = !source.files.iter().any(|file| {
        Path::new(file).file_stem().is_some_and(|stem| stem.to_string_lossy().ends_with(".override"))
    });
    deployment.choose(choices);
    Ok(Some(draft))
}

impl Inputs {
    pub(super) async fn of(
        invocation: &Invocation,
        project: &ComposeProject,
        source: &ComposeSource,
    ) -> Result<Self, CliError> {
        let model = &project.model;
        let file = model.to_json();
        let mut variables = model.local_variables().values.clone();
        // A value that the cluster stores has applied instead.
        variables.retain(|name, _| !model.local_variables().overridden.contains(name));

        let mut from_shell = BTreeSet::new();
        for (name, value) in &invocation.shell().variables {
            let is_used = model.variable_uses().contains_key(name)
                || variables.contains_key(name)
                || is_passed_on(&file, name);
            if is_used && !SHELL_VARIABLES.contains(&name.as_str()) {
                variables.insert(name.clone(), value.clone());
                from_shell.insert(name.clone());
            }
        }

        let mut digests = BTreeSet::new();
        for path in model.compose_files() {
            digests.insert(text_digest(&project.disk.read(&path, CONFIG_BYTES_MAX)?)?);
        }
        Ok(Self {
            variables,
            from_shell,
            files: server_files::collect(project, &source.files).await?,
            digests,
        })
    }

    pub(super) async fn store(&self, api: &mill_api::Api, project: &ProjectName) -> Result<(), CliError> {
        if !self.variables.is_empty() {
            let set = |stored: &mut Variables| {
                stored.extend(self.variables.clone());
                Ok(())
            };
            variables::change(api, project, set).await?;
        }
        crate::source::server_files::save(api, project, &self.files).await
    }
}

/// Returns true if the files take a variable by its bare name, as `environment: [TOKEN]` and a secret's `environment` do.
fn is_passed_on(file: &Value, name: &str) -> bool {
    let section =
        |key: &str| file.get(key).and_then(Value::as_object).into_iter().flat_map(|all| all.values());
    section("services").any(|service| {
        ["/environment", "/build/args"]
            .iter()
            .any(|path| service.pointer(path).and_then(|all| all.get(name)).is_some())
    }) || section("secrets")
        .chain(section("configs"))
        .any(|it| it.get("environment").and_then(Value::as_str) == Some(name))
}

/// Leaves out the files that only keep a directory in Git. The server fills such a directory, as with certificates.
async fn committed_files(directory: &Path) -> BTreeSet<PathBuf> {
    let is_placeholder = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        [".git", ".keep", "readme"].iter().any(|start| name.starts_with(start))
    };
    let all = git::committed_files(directory).await.unwrap_or_default();
    all.into_iter().filter(|path| !is_placeholder(path)).map(|path| directory.join(path)).collect()
}
