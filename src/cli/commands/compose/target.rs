//! Finds the project and the services that a `mill compose` command means.

use mill_api::Api;
use mill_api::allocs::{Alloc, WorkloadKind};
use mill_api::names::in_mill;
use mill_api::services::Service;
use mill_compose::{ServiceSummary, Variables, hook_owner};
use mill_model::{ProjectName, Workload, WorkloadName};

use crate::connection::invocation::Invocation;
use crate::deploy;
use crate::error::CliError;
use crate::source::compose::find_service;
use crate::source::names::parse_long_project;
use crate::source::{ComposeFiles, SourceArgs};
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
    /// The variables of the shell and of `.env`.
    pub(super) variables: Variables,
    pub(super) is_dry_run: bool,
    /// True if the program was called as `docker-compose`.
    pub(super) is_linked: bool,
    /// True for the container names of Compose 1.
    pub(super) has_old_names: bool,
}

impl<'a> Target<'a> {
    pub(super) fn find(source: &SourceArgs, invocation: &'a Invocation) -> Result<Self, CliError> {
        let is_whole = source.project().is_some() && !source.names_files();
        let named = source.compose(invocation);
        if named.first().is_none()
            && let Some(spelling) =
                named.request.project.or_else(|| invocation.shell().variable("COMPOSE_PROJECT_NAME"))
        {
            let project = parse_long_project(&spelling)
                .map_err(|reason| CliError::usage("COMPOSE_PROJECT_NAME is invalid").because(reason))?;
            return Ok(Self { spelling, ..Self::without_files(project, invocation) });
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
            variables: model.variables().clone(),
            is_dry_run: false,
            is_linked: false,
            has_old_names: false,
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
            is_dry_run: false,
            is_linked: false,
            has_old_names: false,
            variables: invocation.shell().variables.clone(),
            is_whole: true,
        }
    }

    pub(super) fn files(&self) -> Result<ComposeFiles, CliError> {
        self.files.clone().ok_or_else(|| {
            CliError::usage("no Compose file in this directory or its parents").hint("`-f FILE` names one")
        })
    }

    /// Keeps a command from stopping another project that has the same name in the cluster.
    pub(super) async fn confirm_identity(&self, ui: &mut Ui<'_>, yes: bool) -> Result<(), CliError> {
        let Some(mut files) = self.files.clone().filter(|_| !self.is_whole) else { return Ok(()) };
        files.look_up(self.invocation).await?;
        deploy::identity::confirm(ui, &self.project, &files.read()?, yes)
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

    /// Returns the name that Docker Compose gives a replica.
    pub(super) fn replica_name(&self, service: &WorkloadName, index: u32) -> String {
        let named = self.summary(service).map(|it| it.container_name.clone()).filter(|name| !name.is_empty());
        let separator = if self.has_old_names { "_" } else { "-" };
        named.unwrap_or_else(|| {
            [self.spelling.as_str(), self.key(service), &(index + 1).to_string()].join(separator)
        })
    }

    pub(super) fn container_name(&self, alloc: &Alloc) -> String {
        match &alloc.one_off {
            Some(it) if alloc.workload.name.as_str().strip_suffix("-run") == Some(it.service.as_str()) => {
                format!("{}-{}", self.spelling, alloc.id)
            }
            Some(_) => alloc.workload.name.to_string(),
            None => self.replica_name(&alloc.workload.name, alloc.index),
        }
    }

    /// Returns the names in Mill of the services on a command line.
    pub(super) fn names(&self, services: &[String]) -> Result<Vec<WorkloadName>, CliError> {
        services.iter().map(|name| Ok(self.workload(name)?.name)).collect()
    }

    /// Returns true if a variable such as `COMPOSE_REMOVE_ORPHANS` is on.
    pub(super) fn is_set(&self, variable: &str) -> bool {
        self.variables
            .get(variable)
            .is_some_and(|value| ["1", "t", "true", "y"].contains(&value.trim().to_lowercase().as_str()))
    }

    /// Gives each bare `NAME` its value from the shell or `.env`.
    pub(super) fn assignments(&self, written: &[String]) -> Vec<String> {
        let complete = |name: &String| {
            self.variables.get(name).map_or_else(|| name.clone(), |value| format!("{name}={value}"))
        };
        written.iter().map(complete).collect()
    }

    /// Lists the deployed services and tasks that are named, or else those of the active profiles. Each follows its dependencies.
    pub(super) async fn deployed(&self, api: &Api, names: &[String]) -> Result<Vec<Service>, CliError> {
        let named: Vec<Workload> = names.iter().map(|name| self.workload(name)).collect::<Result<_, _>>()?;
        let is_meant = |workload: &Workload| match named.as_slice() {
            [] => self.is_whole || self.summary(&workload.name).is_some_and(|service| service.is_selected),
            named => named
                .iter()
                .any(|it| it == workload || hook_owner(workload.name.as_str()) == Some(it.name.as_str())),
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
        let Some(spec) = mill_project::cluster::deployed_spec(api, &self.project).await? else {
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
