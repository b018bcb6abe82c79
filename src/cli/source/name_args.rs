//! Defines the arguments that name a volume or a project, and resolves them.

use std::str::FromStr;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::{AllocQuery, WorkloadKind};
use mill_api::names::in_mill;
use mill_api::services::Service;
use mill_model::names::VolumeName;
use mill_model::{ProjectName, VolumeId};
use mill_project::cluster::deployed_spec;

use super::names::parse_project;
use super::{SourceArgs, workload};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;

/// A volume as the command line names it.
#[derive(Debug, Clone)]
pub(crate) enum VolumeArg {
    /// A volume that is written as `PROJECT/NAME`.
    Qualified(VolumeId),
    /// A volume of the current directory's project, or of the environment that `--env` selects.
    Local(VolumeName),
}

impl FromStr for VolumeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = in_mill(text);
        if text.contains('/') {
            text.parse().map(Self::Qualified).map_err(|error| format!("{error}"))
        } else {
            text.parse().map(Self::Local).map_err(|error| format!("{error}"))
        }
    }
}

impl VolumeArg {
    pub(crate) fn resolve(&self, invocation: &Invocation) -> Result<VolumeId, CliError> {
        let name = match self {
            Self::Qualified(id) => return Ok(id.clone()),
            Self::Local(name) => name,
        };
        let project = SourceArgs::default().whose(invocation)?.ok_or_else(|| {
            CliError::usage(format!("the volume `{name}` has no project"))
                .because("there is no project file here, and each volume belongs to one project")
                .hint(format!("write `PROJECT/{name}`; `mill volume list` shows all volumes"))
        })?;
        Ok(VolumeId::new(&project, name))
    }
}

/// One volume, or all volumes of a project.
#[derive(Debug, Args)]
pub(crate) struct VolumeOrAll {
    /// The volume, as `PROJECT/NAME`, or as `NAME` in the project's directory
    #[arg(required_unless_present = "all")]
    volume: Option<VolumeArg>,

    /// Select all volumes of a project
    #[arg(long, conflicts_with = "volume")]
    all: bool,

    /// Project for `--all`, instead of the current directory's
    #[arg(short, long, value_name = "NAME", value_parser = parse_project, conflicts_with = "volume")]
    project: Option<ProjectName>,
}

pub(crate) enum VolumeSelection {
    One(VolumeId),
    All(ProjectName),
}

impl VolumeOrAll {
    pub(crate) fn resolve(&self, invocation: &Invocation) -> Result<VolumeSelection, CliError> {
        if let Some(volume) = &self.volume {
            return volume.resolve(invocation).map(VolumeSelection::One);
        }
        let project = match invocation.project(self.project.as_ref()) {
            Some(named) => Some(named.clone()),
            None => SourceArgs::default().whose(invocation)?,
        };
        project.map(VolumeSelection::All).ok_or_else(|| {
            CliError::usage("`--all` needs a project")
                .because("there is no project file here")
                .hint("add `--project NAME`")
        })
    }
}

/// The option of commands that look names up in the current directory's project.
#[derive(Debug, Default, Args)]
pub(crate) struct ProjectOption {
    /// Project to use instead of the current directory's
    #[arg(long, value_name = "NAME", value_parser = parse_project)]
    project: Option<ProjectName>,
}

impl ProjectOption {
    /// Returns the project that this option or `--env` selects.
    pub(crate) fn get<'a>(&'a self, invocation: &'a Invocation) -> Option<&'a ProjectName> {
        invocation.project(self.project.as_ref())
    }

    /// Returns the name of a service or alloc as the cluster finds it. With `--project`, it never means another project's.
    pub(crate) async fn qualify(
        &self,
        api: &Api,
        invocation: &Invocation,
        name: &str,
    ) -> Result<String, CliError> {
        let Some(project) = self.get(invocation) else {
            return workload::qualified(api, invocation, name).await;
        };
        let query = AllocQuery { project: Some(project.clone()), service: None, all: true };
        if api.allocs(&query).await?.iter().any(|alloc| alloc.id.as_str() == name) {
            return Ok(name.to_owned());
        }
        self.prefix(invocation, name)
    }

    /// Puts the project before the name of a service.
    pub(crate) fn prefix(&self, invocation: &Invocation, name: &str) -> Result<String, CliError> {
        let Some(project) = self.get(invocation) else { return Ok(name.to_owned()) };
        let name = in_mill(name);
        match name.split_once('/') {
            None => Ok(format!("{project}/{name}")),
            Some((own, _)) if own == project.as_str() => Ok(name),
            Some(_) => Err(CliError::usage(format!("`{name}` isn't in the project `{project}`"))
                .hint("remove `--project`")),
        }
    }

    /// Returns the named services. Without names, those of the named project, or else those of the file here.
    pub(crate) async fn services(
        &self,
        api: &Api,
        invocation: &Invocation,
        names: &[String],
    ) -> Result<Vec<Service>, CliError> {
        let mut services =
            workload::services(api, invocation, &self.prefix_all(api, invocation, names).await?).await?;
        // A service that a failed deploy was to add is still listed, to show its failure.
        if names.is_empty()
            && let Some(first) = services.first()
            && let Some(spec) = deployed_spec(api, &first.workload.project).await?
            && services.iter().any(|service| spec.service(&service.workload.name).is_some())
        {
            services.retain(|service| spec.service(&service.workload.name).is_some());
        }
        Ok(services)
    }

    /// The same as [`Self::prefix`] for a list. An empty one stands for all services of the project, if one is named.
    pub(crate) async fn prefix_all(
        &self,
        api: &Api,
        invocation: &Invocation,
        names: &[String],
    ) -> Result<Vec<String>, CliError> {
        let Some(project) = self.get(invocation).filter(|_| names.is_empty()) else {
            return names.iter().map(|name| self.prefix(invocation, name)).collect();
        };
        let mut services = api.services().await?;
        services.retain(|it| it.workload.project == *project && it.kind == WorkloadKind::Service);
        if services.is_empty() {
            return Err(CliError::new(Exit::Refused, format!("the project `{project}` has no services"))
                .hint("`mill services` lists those of all projects"));
        }
        Ok(services.iter().map(|service| service.workload.to_string()).collect())
    }
}
