//! Finds the project and the services that a `mill compose` command means.

use mill_api::Api;
use mill_api::allocs::WorkloadKind;
use mill_api::names::{closest, in_mill};
use mill_api::services::Service;
use mill_compose::ServiceSummary;
use mill_model::{ProjectName, Workload, WorkloadName};

use super::{ComposeFiles, identity};
use crate::config_file::{ComposeChanges, Deployment, FileArgs, SourceArgs};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::Ui;

pub(super) struct Target<'a> {
    pub(super) invocation: &'a Invocation,
    pub(super) project: ProjectName,
    /// The project's name as Compose spells it.
    pub(super) spelling: String,
    /// `None` if `-p` names a project, and there is no file.
    files: Option<ComposeFiles>,
    /// The services of the files, each after its dependencies.
    pub(super) services: Vec<ServiceSummary>,
    /// True if only `-p` names the project. The command then means all of its services, whichever file is here.
    pub(super) is_whole: bool,
}

impl<'a> Target<'a> {
    pub(super) fn find(source: &SourceArgs, invocation: &'a Invocation) -> Result<Self, CliError> {
        let is_whole = source.project().is_some() && !source.names_files();
        if let Some(project) =
            source.project().filter(|_| is_whole && source.compose(invocation).first().is_none())
        {
            let spelling = source.compose(invocation).request.project.unwrap_or_default();
            return Ok(Self { spelling, ..Self::without_files(project.clone(), invocation) });
        }
        let mut files = source.compose_files(invocation)?;
        files.request.has_docker_defaults = true;
        let model = files.read()?;
        let project = model
            .project()
            .ok_or_else(|| CliError::usage("the project has no name").hint("add `-p NAME`"))?;
        Ok(Self {
            invocation,
            project,
            spelling: model.origin().name,
            services: model.summaries(),
            files: Some(files),
            is_whole,
        })
    }

    /// A deployed project, with the Compose file here if that is its own.
    pub(super) fn of_project(project: ProjectName, invocation: &'a Invocation) -> Self {
        match Self::find(&SourceArgs::default(), invocation) {
            Ok(here) if here.project == project => here,
            _ => Self::without_files(project, invocation),
        }
    }

    fn without_files(project: ProjectName, invocation: &'a Invocation) -> Self {
        Self {
            invocation,
            spelling: project.to_string(),
            project,
            files: None,
            services: vec![],
            is_whole: true,
        }
    }

    pub(super) fn files(&self) -> Result<ComposeFiles, CliError> {
        self.files.clone().ok_or_else(|| {
            CliError::usage("there is no Compose file here or above").hint("`-f FILE` names one")
        })
    }

    /// Reads the named services with their dependencies, or all of the active profiles.
    pub(super) async fn deployment(
        &self,
        file: &FileArgs,
        services: &[String],
        changes: &ComposeChanges,
    ) -> Result<Deployment, CliError> {
        let mut files = self.files()?;
        files.change(changes);
        file.read_compose(files, services, self.invocation).await
    }

    /// Keeps a command from stopping another project that has the same name in the cluster.
    pub(super) async fn confirm_identity(&self, ui: &mut Ui<'_>, yes: bool) -> Result<(), CliError> {
        let Some(mut files) = self.files.clone().filter(|_| !self.is_whole) else { return Ok(()) };
        files.look_up(self.invocation).await?;
        identity::confirm(ui, &self.project, &files.read()?, yes)
    }

    /// Returns a service by its name in the file or in Mill.
    pub(super) fn workload(&self, name: &str) -> Result<Workload, CliError> {
        let name = match find_service(&self.services, name) {
            Ok(service) => service.name.clone(),
            Err(error) if !self.is_whole => return Err(error),
            Err(error) => in_mill(name).parse().map_err(|_| error)?,
        };
        Ok(Workload { project: self.project.clone(), name })
    }

    pub(super) fn summary(&self, name: &WorkloadName) -> Option<&ServiceSummary> {
        self.services.iter().find(|service| service.name == *name)
    }

    /// Returns a service's name in the file, or else in Mill.
    pub(super) fn key<'n>(&'n self, name: &'n WorkloadName) -> &'n str {
        self.summary(name).map_or(name.as_str(), |service| &service.key)
    }

    /// Lists the deployed services and tasks that are named, or else those of the active profiles. Each follows its dependencies.
    pub(super) async fn deployed(&self, api: &Api, names: &[String]) -> Result<Vec<Service>, CliError> {
        let named: Vec<Workload> = names.iter().map(|name| self.workload(name)).collect::<Result<_, _>>()?;
        let is_meant = |workload: &Workload| match named.as_slice() {
            [] => self.is_whole || self.summary(&workload.name).is_some_and(|service| service.is_selected),
            named => named.contains(workload),
        };
        let mut all = self.all_deployed(api).await?;
        all.retain(|service| is_meant(&service.workload));
        all.sort_by_key(|service| self.services.iter().position(|known| known.name == service.workload.name));
        Ok(all)
    }

    /// The same without tasks.
    pub(super) async fn deployed_services(
        &self,
        api: &Api,
        names: &[String],
    ) -> Result<Vec<Service>, CliError> {
        let mut all = self.deployed(api, names).await?;
        all.retain(|service| service.kind == WorkloadKind::Service);
        Ok(all)
    }

    /// Lists the project's services and tasks in the cluster, without one-off tasks.
    pub(super) async fn all_deployed(&self, api: &Api) -> Result<Vec<Service>, CliError> {
        let Some(spec) = super::containers::deployed_spec(api, &self.project).await? else {
            return Ok(vec![]);
        };
        let mut all = api.services().await?;
        all.retain(|it| {
            it.workload.project == self.project
                && spec.workloads().any(|(name, ..)| *name == it.workload.name)
        });
        Ok(all)
    }
}

/// Finds a service of the files by its name there or in Mill.
pub(crate) fn find_service<'a>(
    services: &'a [ServiceSummary],
    name: &str,
) -> Result<&'a ServiceSummary, CliError> {
    services.iter().find(|service| service.key == name || service.name.as_str() == name).ok_or_else(|| {
        let hint = match closest(name, services.iter().map(|service| service.key.clone())).as_slice() {
            [] => "`mill compose config --services` lists the services".to_owned(),
            similar => format!("did you mean `{}`?", similar.join("` or `")),
        };
        CliError::usage(format!("no such service: {name}")).hint(hint)
    })
}
