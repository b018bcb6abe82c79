//! Finds a Compose project in Docker, with the options from which it was started.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mill_api::names::in_mill;
use mill_compose::ServiceSummary;
use mill_local::docker::{self, Container, Image, Volume};
use mill_model::ProjectName;
use mill_model::adoption::ComposeSource;

use crate::error::CliError;
use crate::exit::Exit;

/// A project as Docker has it.
#[derive(Default)]
pub(super) struct RunningProject {
    pub(super) source: ComposeSource,
    /// The containers of its services, also the stopped ones.
    pub(super) containers: Vec<Container>,
    /// All volumes of the engine, by name.
    pub(super) volumes: BTreeMap<String, Volume>,
    /// The images of its containers, by the IDs that those have for them.
    pub(super) images: BTreeMap<String, Image>,
}

impl RunningProject {
    /// `all` are the engine's containers.
    pub(super) async fn find(project: &ProjectName, all: &[Container]) -> Result<Self, CliError> {
        let mut containers: Vec<Container> =
            all.iter().filter(|it| is_service_of(it, project)).cloned().collect();
        containers.sort_by_key(|it| (!it.state.running, it.name.clone()));
        let source = source_of(project, &containers, |it| it.state.running)?;

        let mut images = BTreeMap::new();
        for container in &containers {
            match docker::image_of(container).await {
                Ok(image) => _ = images.insert(container.image.clone(), image),
                Err(_) if !container.state.running => {}
                Err(error) => {
                    return Err(CliError::new(Exit::Refused, format!("Docker no longer has the image that {} runs", container.name()))
                        .source(&error)
                        .hint("run `docker compose up -d`, so that the container gets the present image; nothing was changed"));
                }
            }
        }
        let volumes =
            docker::volumes().await?.into_iter().map(|volume| (volume.name.clone(), volume)).collect();
        Ok(Self { source, containers, volumes, images })
    }

    /// Lists a service's containers, the running ones first.
    pub(super) fn containers_of(&self, service: &str) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(move |it| it.label("service") == Some(service))
    }
}

/// Returns Mill's name for the Compose project of a container.
pub(super) fn project_of(container: &Container) -> Option<ProjectName> {
    in_mill(container.project()?).parse().ok()
}

/// Returns false for a container of `docker compose run`.
pub(super) fn is_service_of(container: &Container, project: &ProjectName) -> bool {
    !container.is_one_off() && project_of(container).as_ref() == Some(project)
}

/// Compose relabels only the containers that it recreates, so the newest one has the current options.
pub(super) fn source_of(
    project: &ProjectName,
    containers: &[Container],
    runs: impl Fn(&Container) -> bool,
) -> Result<ComposeSource, CliError> {
    let refused =
        |reason: &str| CliError::new(Exit::Refused, format!("{project} can't be adopted")).because(reason);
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
    let paths = |label| -> Vec<String> {
        let names = newest.label(label).into_iter().flat_map(|list| list.split(','));
        names.map(|path| directory.join(path).display().to_string()).collect()
    };
    let files = paths("project.config_files");
    if let Some(missing) =
        [directory.as_path()].into_iter().chain(files.iter().map(Path::new)).find(|path| !path.exists())
    {
        return Err(refused(&format!("it was started from `{}`, which isn't on this node", missing.display()))
            .hint("put its files there, or run `docker compose up -d --force-recreate` in their directory on the node"));
    }
    let mut env_files = paths("project.environment_file");
    if env_files == [directory.join(".env").display().to_string()] {
        env_files.clear();
    }
    Ok(ComposeSource {
        name: newest.label("project").unwrap_or_default().to_owned(),
        services: running().filter_map(|it| it.label("service")).map(str::to_owned).collect(),
        directory: directory.display().to_string(),
        files,
        env_files,
        ..ComposeSource::default()
    })
}

/// Returns the `mill up` that covers the services which were running. Docker doesn't record the profiles that started them.
pub(super) fn up_command(source: &ComposeSource, services: &[ServiceSummary]) -> String {
    let ran = |service: &&ServiceSummary| source.services.contains(&service.key);
    let starts_others =
        |profile: &&String| services.iter().any(|it| !ran(&it) && it.profiles.contains(profile));
    let mut profiles: Vec<&str> = vec![];
    for service in services.iter().filter(ran) {
        if !service.profiles.iter().any(|profile| profiles.contains(&profile.as_str())) {
            profiles.extend(service.profiles.iter().min_by_key(starts_others).map(String::as_str));
        }
    }
    let mut words = file_options(source);
    words.extend(profiles.into_iter().flat_map(|profile| ["--profile", profile]));
    format!("mill up {}", shlex::try_join(words).unwrap_or_default())
}

/// Returns the options with which a command in the project's directory reads the same Compose files.
pub(super) fn file_options(source: &ComposeSource) -> Vec<&str> {
    let mut words = vec!["-p", &source.name];
    for file in &source.files {
        let short = Path::new(file).strip_prefix(&source.directory).ok().and_then(Path::to_str);
        words.extend(["-f", short.unwrap_or(file)]);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_deploy_names_the_profiles_of_the_services_that_ran() {
        let service = |key: &str, profiles: &[&str]| ServiceSummary {
            key: key.to_owned(),
            name: key.parse().unwrap(),
            is_selected: true,
            profiles: profiles.iter().map(ToString::to_string).collect(),
            dependencies: vec![],
            replicas: 1,
            is_built: false,
            is_attached: true,
            image: String::new(),
            pull_policy: String::new(),
            container_name: String::new(),
        };
        let services = [service("web", &[]), service("worker", &["all", "jobs"]), service("seed", &["all"])];
        let ran = ["web", "worker"].map(str::to_owned).into();
        let source = ComposeSource { name: "shop".to_owned(), services: ran, ..ComposeSource::default() };
        assert_eq!(up_command(&source, &services), "mill up -p shop --profile jobs");
    }
}
