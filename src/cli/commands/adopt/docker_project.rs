//! Finds a Compose project in Docker, and reads the files from which it was started.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use mill_api::names::in_mill;
use mill_compose::DockerSocket;
use mill_local::docker::{self, Container, Image, Volume};
use mill_model::ProjectName;
use serde::{Deserialize, Serialize};

use crate::config_file::{ComposeFiles, Deployment, FileArgs};
use crate::error::CliError;
use crate::exit::Exit;
use crate::invocation::Invocation;

/// A project as Docker has it.
#[derive(Default)]
pub(super) struct RunningProject {
    pub(super) files: ProjectSource,
    /// The containers of its services, also the stopped ones.
    pub(super) containers: Vec<Container>,
    /// All other running containers, including those of `docker compose run`.
    pub(super) others: Vec<Container>,
    /// All volumes of the engine, by name.
    pub(super) volumes: BTreeMap<String, Volume>,
    /// The images of its containers, by ID.
    pub(super) images: BTreeMap<String, Image>,
}

/// The options with which Compose has started a project.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(super) struct ProjectSource {
    pub(super) name: String,
    pub(super) directory: PathBuf,
    pub(super) files: Vec<PathBuf>,
    pub(super) env_files: Vec<PathBuf>,
    /// The services that were running.
    pub(super) services: BTreeSet<String>,
}

impl RunningProject {
    pub(super) async fn find(project: &ProjectName) -> Result<Self, CliError> {
        let (mut containers, mut others): (Vec<_>, Vec<_>) = docker::containers()
            .await?
            .into_iter()
            .partition(|it| is_part_of(it, project) && it.label("oneoff") != Some("True"));
        containers.sort_by_key(|it| (!it.state.running, it.name.clone()));
        others.retain(|it| it.state.running);
        let files = ProjectSource::of(project, &containers, |it| it.state.running)?;

        let mut images = BTreeMap::new();
        for container in &containers {
            images.insert(container.image.clone(), docker::image(&container.image).await?);
        }
        let volumes =
            docker::volumes().await?.into_iter().map(|volume| (volume.name.clone(), volume)).collect();
        Ok(Self { files, containers, others, volumes, images })
    }

    /// Lists a service's containers, the running ones first.
    pub(super) fn containers_of(&self, service: &str) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(move |it| it.label("service") == Some(service))
    }
}

pub(super) fn is_part_of(container: &Container, project: &ProjectName) -> bool {
    // An image that Compose has built passes the labels of project and service on to any container.
    container.label("oneoff").is_some()
        && container.label("project").is_some_and(|name| in_mill(name) == project.as_str())
}

impl ProjectSource {
    /// Compose relabels only the containers that it recreates, so the newest one has the current options.
    pub(super) fn of(
        project: &ProjectName,
        containers: &[Container],
        runs: impl Fn(&Container) -> bool,
    ) -> Result<Self, CliError> {
        let refused = |reason: &str| {
            CliError::new(Exit::Refused, format!("{project} can't be adopted")).because(reason)
        };
        let running = || containers.iter().filter(|it| runs(it));
        let newest = running().max_by_key(|it| &it.created).ok_or_else(|| {
            refused("the project has no running Docker containers on this node")
                .hint("start it with `docker compose up -d`; `docker compose ls` lists the running projects")
        })?;
        if containers.iter().any(|it| it.label("project") != newest.label("project")) {
            return Err(refused("two Docker projects map to the same name in Mill")
                .hint("remove the containers of the other one"));
        }
        let directory = PathBuf::from(newest.label("project.working_dir").unwrap_or_default());
        let paths = |label| {
            newest
                .label(label)
                .into_iter()
                .flat_map(|list| list.split(','))
                .map(|path| directory.join(path))
                .collect::<Vec<_>>()
        };
        let files = paths("project.config_files");
        if let Some(missing) = [&directory].into_iter().chain(&files).find(|path| !path.exists()) {
            return Err(refused(&format!("it was started from `{}`, which isn't on this node", missing.display()))
.hint("put its files there, or run `docker compose up -d --force-recreate` in their directory on the node"));
        }
        let mut env_files = paths("project.environment_file");
        if env_files == [directory.join(".env")] {
            env_files.clear();
        }
        Ok(Self {
            name: newest.label("project").unwrap_or_default().to_owned(),
            services: running().filter_map(|it| it.label("service")).map(str::to_owned).collect(),
            directory,
            files,
            env_files,
        })
    }

    /// Returns the options with which a command in the project's directory reads the same files.
    pub(super) fn options(&self) -> String {
        let files = self
            .files
            .iter()
            .map(|file| file.strip_prefix(&self.directory).unwrap_or(file).to_string_lossy());
        let mut words = vec!["-p".into(), self.name.as_str().into()];
        words.extend(files.flat_map(|file| ["-f".into(), file]));
        shlex::try_join(words.iter().map(AsRef::as_ref)).unwrap_or_default()
    }

    /// Converts the running services and their dependencies, and grants their bind mounts.
    pub(super) async fn read(
        &self,
        invocation: &Invocation,
        socket: Option<DockerSocket>,
    ) -> Result<Deployment, CliError> {
        let mut files = ComposeFiles::here(invocation);
        let request = &mut files.request;
        request.working_directory.clone_from(&self.directory);
        request.variables.insert("PWD".to_owned(), self.directory.display().to_string());
        request.project_directory = Some(self.directory.clone());
        request.project = Some(self.name.clone());
        request.files.clone_from(&self.files);
        request.env_files.clone_from(&self.env_files);
        request.docker_socket = socket;

        let defined = files.read()?.summaries().into_iter().map(|service| service.key);
        let services: Vec<String> = defined.filter(|key| self.services.contains(key)).collect();
        let ungranted = FileArgs::default().read_compose(files.clone(), &services, invocation).await?;
        let mounts = ungranted.spec.workloads().flat_map(|(name, container, _)| {
            container.options.mounts.iter().map(move |mount| format!("{name}={}", mount.source))
        });
        let mut deployment =
            FileArgs::granting(mounts.collect()).read_compose(files, &services, invocation).await?;
        // The files are on this node, so their services must run here.
        deployment.request.grants.iter_mut().for_each(|grant| grant.local = true);

        let mut choices = deployment.choices().cloned().unwrap_or_default();
        choices.skips_override = !self
            .files
            .iter()
            .any(|file| file.file_stem().is_some_and(|stem| stem.to_string_lossy().ends_with(".override")));
        deployment.choose(choices);
        Ok(deployment)
    }
}
