//! Finds what a command means: its config file or Compose files, its project, and the services and volumes that it names.
//!
//! Code belongs here if it turns arguments and the working directory into a name or a request. [`FileArgs`] makes the request. The
//! cluster checks it again, and by more rules: it knows its nodes and its other projects.

mod args;
pub(crate) mod compose;
mod grants;
mod kdl;
pub(crate) mod name_args;
pub(crate) mod names;
mod ports;
pub(crate) mod run_target;
pub(crate) mod server_files;
#[cfg(test)]
mod tests;
pub(crate) mod variables;
pub(crate) mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use mill_compose::{DomainRequest, FILE_NAMES, Findings, Model};
use mill_config::{Code, ValidConfig};
use mill_model::{ImageRef, ProjectName, ProjectSpec, WorkloadName};
use mill_project::Deployment;
use mill_project::deployment::pull::Pull;

pub(crate) use self::args::{Format, ProjectSpelling, SourceArgs};
pub(crate) use self::compose::{ComposeChanges, ComposeFiles, find_service};
use crate::connection::invocation::{FILE, Invocation};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// Options for the files, and for values that replace those in them.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct FileArgs {
    #[command(flatten)]
    pub(crate) source: SourceArgs,

    /// Override a service's image: `--image web=registry.example.com/web:v2`
    #[arg(long = "image", value_name = "SERVICE=IMAGE", value_parser = parse_image)]
    images: Vec<(WorkloadName, ImageRef)>,

    /// Allow a service to bind-mount a host path: `--allow-mount exporter=/`. Requires the admin role; later deploys
    /// keep the grant
    #[arg(long = "allow-mount", value_name = "SERVICE=PATH")]
    allowed_mounts: Vec<String>,

    /// Serve a Compose project's web service at this host name, with HTTPS. Can be repeated; later deploys keep the
    /// domains
    #[arg(long = "domain", value_name = "[SERVICE[:PORT]=]HOST")]
    domains: Vec<DomainRequest>,

    /// Remove the domains that `--domain` has set
    #[arg(long, conflicts_with = "domains")]
    no_domain: bool,
    #[command(flatten)]
    ports: ports::PortArgs,

    /// Delete the preview with all its data when it hasn't been deployed for this long, such as `7d`
    #[arg(long, value_name = "TIME", requires = "like", value_parser = humantime::parse_duration)]
    expires: Option<Duration>,
}

/// A project as its files have it. They may have been read without the project's state in the cluster.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) deployment: Deployment,
    /// The reason for which the project's state is unknown. It is reported after the file's own errors and warnings.
    pub(crate) lookup_error: Option<CliError>,
}

impl FileArgs {
    /// Reads Compose files for a deploy to a cluster, whose volumes, mounts and secrets they keep.
    pub(crate) async fn read_compose(
        &self,
        files: ComposeFiles,
        services: &[String],
        invocation: &Invocation,
    ) -> Result<Draft, CliError> {
        self.read_format(Format::Compose(Box::new(files)), services, invocation).await
    }

    /// Options that grant these mounts, and change no image.
    pub(crate) fn granting(allowed_mounts: Vec<String>) -> Self {
        Self { allowed_mounts, ..Self::default() }
    }

    pub(crate) async fn read_format(
        &self,
        mut format: Format,
        services: &[String],
        invocation: &Invocation,
    ) -> Result<Draft, CliError> {
        let lookup_error = match &mut format {
            Format::Compose(files) => match Box::pin(files.look_up(invocation)).await {
                Ok(true) => None,
                Ok(false) => Some(node_too_old()),
                Err(error) => Some(error),
            },
            Format::Config(_) => None,
        };
        let (is_piped, automatic) = match &format {
            Format::Compose(files) => {
                (files.disk.piped.is_some(), files.request.automatic_override(&files.disk))
            }
            Format::Config(_) => (false, None),
        };
        let is_proposal = matches!(&format, Format::Compose(files) if files.proposes_choices);
        let reads_default_env_file =
            matches!(&format, Format::Compose(files) if files.request.env_files().is_empty());
        let prepared = self.prepare(format, services, invocation.connection().is_on_node());
        let deployment = prepared.map_err(|error| explain_missing_variables(error, lookup_error.as_ref()))?;
        let model = deployment.compose.as_ref().map(|project| &project.model);
        if let Some(context) =
            model.and_then(Model::context).filter(|_| is_piped && !invocation.connection().is_explicit())
        {
            return Err(CliError::usage("a file from a pipe can't pin the context")
                .hint(format!("add `--context {context}`")));
        }
        let is_read = model.is_some_and(|model| {
            model.environment().is_none()
                && model.deployed().choices.as_ref().is_none_or(|it| !it.skips_override)
        });

        let mut deployment = Deployment { is_proposal, reads_default_env_file, ..deployment };
        if !is_read {
            deployment.skipped_override = automatic;
        } else if invocation.connection().is_remote() {
            deployment.remote_override = automatic;
        }
        if lookup_error.is_none() {
            Box::pin(self.ports.apply(invocation, &mut deployment)).await?;
        }
        Ok(Draft { deployment, lookup_error })
    }

    fn prepare(&self, format: Format, services: &[String], is_on_node: bool) -> Result<Deployment, CliError> {
        let domains = (self.no_domain || !self.domains.is_empty()).then(|| self.domains.clone());
        let (mut request, mut parsed, directory, compose) = match format {
            Format::Config(config) if !services.is_empty() || self.source.has_compose_options() => {
                return Err(only_as_a_whole(&config.file));
            }
            Format::Config(config) if domains.is_some() => {
                return Err(CliError::usage("`--domain` and `--no-domain` are for Compose files")
                    .hint(format!("change the service's `route` in {}", config.file)));
            }
            Format::Config(config) => config
                .prepare(self.source.project())
                .map(|(request, parsed)| (request, parsed, config.directory().to_owned(), None))?,
            Format::Compose(mut files) => {
                files.request.services = services.to_vec();
                files.request.domains = domains;
                files.prepare(is_on_node).map(|(request, parsed, project)| {
                    (request, parsed, project.model.directory().to_owned(), Some(project))
                })?
            }
        };
        if let Some(preview) = request.origin.as_mut().and_then(|origin| origin.preview.as_mut()) {
            preview.lifetime = self.expires;
        }
        request.images = self.images(&request.file, &mut parsed)?;
        request.grants = grants::explicit(&parsed.spec, &self.allowed_mounts, is_on_node)?;
        if is_on_node && let Some(project) = &compose {
            request.grants.extend(grants::below(&parsed.spec, project.model.directory()));
        }
        let of_config = || Findings {
            diagnostics: parsed.warnings.clone().into(),
            texts: [(request.file.clone(), request.source.clone())].into(),
        };
        let warnings = compose.as_ref().map_or_else(of_config, |project| project.conversion.findings());
        let overridden = request.images.keys().cloned().collect();
        let mut deployment = Deployment {
            request,
            spec: parsed.spec,
            warnings,
            compose,
            directory,
            overridden,
            pull: Pull::default(),
            unpullable: BTreeSet::new(),
            remote_override: None,
            skipped_override: None,
            closed_ports: BTreeSet::new(),
            is_proposal: false,
            reads_default_env_file: false,
        };
        deployment.choose_images(Pull::default());
        Ok(deployment)
    }

    /// Says so if a Compose file is passed over for mill.kdl.
    pub(crate) fn note_choice(&self, ui: &mut Ui<'_>, invocation: &Invocation) -> Result<(), CliError> {
        match FILE_NAMES.iter().find(|name| {
            self.source.files.is_empty() && invocation.has_config_file() && invocation.path(name).exists()
        }) {
            Some(name) => ui.say(&format!("note: using {FILE}; pass `-f {name}` to use the Compose file")),
            None => Ok(()),
        }
    }

    fn images(
        &self,
        file: &str,
        parsed: &mut ValidConfig,
    ) -> Result<BTreeMap<WorkloadName, ImageRef>, CliError> {
        for (service, image) in &self.images {
            if !parsed.set_image(service, image) {
                let services = parsed.spec.services.iter().map(|service| service.name.as_str());
                let names: Vec<&str> =
                    services.chain(parsed.spec.tasks.iter().map(|task| task.name.as_str())).collect();
                return Err(CliError::usage(format!("{file} has no service or task `{service}`"))
                    .because("`--image` names it")
                    .hint(format!("it has: {}", names.join(", "))));
            }
        }
        let images: BTreeMap<_, _> = self.images.iter().cloned().collect();
        if images.len() < self.images.len() {
            return Err(CliError::usage("`--image` names a service twice")
                .because("a service runs one image")
                .hint("remove one of the two options"));
        }
        Ok(images)
    }
}

impl Draft {
    /// Fails if the file was converted without the project's state, because such a request could detach data, or if an external
    /// volume is missing.
    pub(crate) fn require_state(self) -> Result<Deployment, CliError> {
        if let Some(error) = self.lookup_error {
            return Err(error);
        }
        self.deployment.require_volumes()?;
        Ok(self.deployment)
    }
}

/// The project of the working directory.
pub(crate) enum ProjectHere {
    Config(ProjectName),
    /// The project of the environment that `--env` names.
    Environment(ProjectName),
    /// A Compose file may be there for Docker alone, so it counts only if the cluster has its project.
    Compose(ProjectName),
    None,
}

impl ProjectHere {
    pub(crate) fn find(invocation: &Invocation) -> Result<Self, CliError> {
        let project = SourceArgs::default().whose(invocation);
        Ok(match invocation.has_config_file() {
            _ if invocation.environment().is_some() => project?.map_or(Self::None, Self::Environment),
            true => project?.map_or(Self::None, Self::Config),
            false => project.ok().flatten().map_or(Self::None, Self::Compose),
        })
    }

    /// Its name. `is_deployed` says whether the cluster has a project.
    pub(crate) fn name(self, is_deployed: impl FnOnce(&ProjectName) -> bool) -> Option<ProjectName> {
        match self {
            Self::Config(name) | Self::Environment(name) => Some(name),
            Self::Compose(name) => is_deployed(&name).then_some(name),
            Self::None => None,
        }
    }
}

/// The project of the working directory with the services of its active profiles.
pub(crate) async fn spec_here(invocation: &Invocation) -> Result<ProjectSpec, CliError> {
    if !SourceArgs::default().has_file(invocation) {
        return Err(CliError::usage("which service?")
            .because(format!("none was named, and there is no {FILE} and no Compose file here"))
            .hint("`mill services` lists them"));
    }
    let mut format = SourceArgs::default().format(invocation)?;
    if let Format::Compose(files) = &mut format {
        // A mount that couldn't be deployed from here must not keep a service from being stopped.
        files.request.skips_mounts = true;
    }
    Ok(FileArgs::default().read_format(format, &[], invocation).await?.deployment.spec)
}

fn parse_image(text: &str) -> Result<(WorkloadName, ImageRef), String> {
    let (service, image) = text.split_once('=').ok_or("expected SERVICE=IMAGE, such as web=nginx:1.27")?;
    let service = service.parse().map_err(|wrong| format!("`{service}`: {wrong}"))?;
    let image = image.parse().map_err(|wrong| format!("`{image}`: {wrong}"))?;
    Ok((service, image))
}

/// Adds the reason for which the cluster's variables are unknown, if the file may lack just those.
fn explain_missing_variables(error: CliError, lookup_error: Option<&CliError>) -> CliError {
    let mut complaints = error.config.iter().flat_map(|config| &config.complaints.list);
    let lacks_variables = complaints.any(|it| matches!(it.code, Code::UnsetVariable | Code::UnreadableFile));
    match lookup_error.filter(|_| lacks_variables) {
        Some(cause) => error.because(format!(
            "any variables that the cluster stores couldn't be read: {}",
            cause.in_a_line()
        )),
        None => error,
    }
}

pub(crate) fn only_as_a_whole(file: &str) -> CliError {
    CliError::usage(format!("{file} can only be deployed as a whole"))
        .because("services, `--profile`, `--env-file` and `--scale` are for Compose files")
        .hint("leave them out; services that haven't changed aren't touched")
}

fn node_too_old() -> CliError {
    CliError::new(Exit::Refused, "the node runs an older version of Mill than this client")
        .because("it can't keep the anonymous volumes and stored secrets of a Compose project")
        .hint("upgrade the node, or use a client of its version")
}
