//! Reads a Compose project, and makes a request to deploy it.

use std::path::{Path, PathBuf};

use mill_api::daemon::DaemonState;
use mill_api::deploys::DeployRequest;
use mill_api::names::closest;
use mill_api::secrets::Value;
use mill_api::tokens::WHOAMI;
use mill_api::{Api, ClientError, Code};
use mill_compose::{
    Conversion, ConvertOptions, EnvironmentKind, Files as _, Findings, Model, PathKind, Request,
    ServiceSummary,
};
use mill_config::{Source, ValidConfig};
use mill_model::adoption::AdoptionStage;
use mill_model::choices::DeployChoices;
use mill_model::compose::ProjectOrigin;
use mill_project::deployment::disk::Disk;
use mill_project::deployment::stored_files::{ServerFiles, name_in, path_in, text_digest};
use mill_project::deployment::{ComposeProject, attachments, stored_files};

use super::{server_files, variables};
use crate::connection::invocation::Invocation;
use crate::connection::shell::Shell;
use crate::error::CliError;

/// The files of a project, before they are read.
#[derive(Debug, Clone)]
pub(crate) struct ComposeFiles {
    pub(crate) request: Request,
    pub(crate) disk: Disk,
    /// True if a first deploy is to leave out the files for development. The look-up clears it for any other deploy.
    pub(crate) proposes_choices: bool,
    /// True if they are read as Docker has read them, whatever an earlier adoption has stored.
    pub(crate) is_adoption: bool,
    /// Those that an adoption has stored. The look-up reads them.
    pub(crate) server_files: Option<ServerFiles>,
}

/// Changes that a command's options make to a Compose project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ComposeChanges {
    /// True if named services come without their dependencies.
    pub(crate) skips_dependencies: bool,
    /// The content of a last override file.
    pub(crate) overrides: Option<serde_json::Value>,
}

impl ComposeFiles {
    /// Returns the Compose project of the working directory, which needn't exist.
    pub(crate) fn here(invocation: &Invocation) -> Self {
        let request = Request {
            working_directory: invocation.shell().directory.clone(),
            variables: invocation.shell().variables.clone(),
            environment: invocation.environment().cloned(),
            keeps_proxy: true,
            ..Request::default()
        };
        Self {
            request,
            disk: Disk::default(),
            proposes_choices: false,
            is_adoption: false,
            server_files: None,
        }
    }

    pub(crate) fn change(&mut self, changes: &ComposeChanges) {
        let path = self.request.working_directory.join("command line");
        // A value from the command line is text, and no place for variables.
        let text = changes.overrides.as_ref().map(|json| format!("{json:#}").replace('$', "$$"));
        self.request.skips_dependencies = changes.skips_dependencies;
        self.request.overrides = text.as_ref().map(|_| path.clone());
        self.disk.overrides = text.map(|text| (path, text));
    }

    /// The first of its files. `None` if there is none.
    pub(crate) fn first(&self) -> Option<PathBuf> {
        self.request.find_files(&self.disk).into_iter().next()
    }

    pub(crate) fn read(&self) -> Result<Model, CliError> {
        mill_compose::read(&self.request, &self.disk).map_err(|findings| self.wrong(findings))
    }

    /// Reads the project as a deploy would run it, which may be without its Traefik.
    pub(crate) fn read_for_deploy(&self) -> Result<Model, CliError> {
        let request = Request { keeps_proxy: self.is_adoption, ..self.request.clone() };
        mill_compose::read(&request, &self.disk).map_err(|findings| self.wrong(findings))
    }

    /// Asks the cluster for the project's state and variables, which later reads take into account. Returns false if the node is too old to tell.
    pub(crate) async fn look_up(&mut self, invocation: &Invocation) -> Result<bool, CliError> {
        let model = self.read().or_else(|error| self.read_present_files().ok_or(error))?;
        let Some(project) = model.project() else { return Ok(true) };
        let is_undefined = model.environment().is_some_and(|it| it.kind == EnvironmentKind::Undefined);
        let api = invocation.api()?;
        if invocation.connection().is_on_node() && api.daemon().await?.state == DaemonState::Idle {
            // `mill up` is about to create the cluster.
            self.request.deployed.has_one_node = true;
            return Ok(true);
        }
        let Some(state) = api.project_state(&project).await? else { return Ok(false) };
        let preview = state.origin.as_ref().and_then(|origin| origin.preview.as_ref());
        if let Some(asked) = self.request.environment.as_mut().filter(|_| is_undefined) {
            asked.like = preview.map(|preview| preview.like.clone());
        }
        self.request.deployed = state;
        self.propose_choices(&model);
        add_production_paths(&mut self.request, &api, invocation.shell(), &model).await?;
        if !self.is_adoption && self.request.deployed.has_secret(stored_files::SECRET) {
            self.add_server_files(server_files::load(&api, &project).await?, &model, invocation)?;
        }
        let is_adopted_again = self.is_adoption
            && self.request.deployed.adoption.take_if(|it| it.stage >= AdoptionStage::Adopted).is_some();
        if is_adopted_again {
            self.request.deployed.choices.iter_mut().for_each(|choices| choices.skips_env_file = false);
        } else {
            self.request.stored = Box::pin(variables::for_model(&api, &project, &self.read()?)).await?;
        }
        if self.read()?.drops_proxy() {
            let routes = api.routes().await?.into_iter().filter(|route| route.service.project == project);
            self.request.served_hosts = routes.map(|route| route.host).collect();
        }
        Ok(true)
    }

    /// Reads the project without the named override files that are missing. The cluster may have those.
    fn read_present_files(&self) -> Option<Model> {
        let mut request = self.request.clone();
        let mut overrides = request.files.split_off(request.files.len().min(1));
        overrides.retain(|file| self.disk.kind(&request.working_directory.join(file)) != PathKind::Missing);
        request.files.append(&mut overrides);
        mill_compose::read(&request, &self.disk).ok()
    }

    /// Completes a checkout with the files that only the server had, and reads the Compose files that the server has read.
    fn add_server_files(
        &mut self,
        server: ServerFiles,
        model: &Model,
        invocation: &Invocation,
    ) -> Result<(), CliError> {
        let directory = model.directory();
        let source = self.request.deployed.adoption.as_ref().map(|it| it.source.clone()).unwrap_or_default();
        if !invocation.connection().is_on_node() || directory != Path::new(&source.directory) {
            self.disk.stored = server.missing_in(directory);
        }

        let relocate =
            |file: &String| path_in(directory, &name_in(Path::new(&source.directory), Path::new(file)));
        let files: Vec<PathBuf> = source.files.iter().map(relocate).collect();
        let is_default =
            self.request.files.is_empty() && model.environment().is_none() && !server.required.is_empty();
        let named = self.request.files.clone();
        if is_default
            && files.first() == self.first().as_ref()
            && files.iter().all(|file| self.disk.kind(file) == PathKind::File)
            && !self.request.find_files(&self.disk).starts_with(&files)
        {
            self.request.files = files;
        }

        // Any deployer can write the secret, and a Compose file acts with the rights of its deployer.
        for path in self.read()?.compose_files() {
            let Some(file) = self.disk.stored.get(&path) else { continue };
            if !source.digests.contains(&text_digest(&file.content)?) {
                self.disk.stored.remove(&path);
                self.request.files.clone_from(&named);
            }
        }
        self.server_files = Some(server);
        Ok(())
    }

    fn propose_choices(&mut self, model: &Model) {
        let state = &self.request.deployed;
        let is_new = state.origin.is_none() && state.services.is_empty() && state.deploying.is_empty();
        self.proposes_choices &= is_new
            && model.origin().preview.is_none()
            && state.choices.as_ref().is_some_and(DeployChoices::is_empty);
        if self.proposes_choices {
            self.request.deployed.choices = Some(DeployChoices {
                skips_override: !self.request.names_override(),
                ..DeployChoices::default()
            });
        }
    }

    /// Converts it into a config whose paths are relative to `directory`.
    pub(crate) fn convert(&self, model: &Model, directory: &Path, is_on_node: bool) -> Conversion {
        model.convert(ConvertOptions { files: &self.disk, directory, is_on_node })
    }

    /// Reads and checks it as far as that is possible here.
    pub(crate) fn prepare(
        &self,
        is_on_node: bool,
    ) -> Result<(DeployRequest, ValidConfig, ComposeProject), CliError> {
        let model = self.read_for_deploy()?;
        let conversion = self.convert(&model, model.directory(), is_on_node);
        let findings = conversion.findings();
        if findings.has_errors() {
            return Err(self.wrong(findings));
        }
        let project = ComposeProject {
            model,
            conversion,
            disk: self.disk.clone(),
            server_files: self.server_files.clone(),
        };
        let (file, text) = (self.name(), &project.conversion.source);
        let wrong = |complaints| self.wrong(project.locate(&complaints));
        let mut parsed =
            mill_config::parse(&Source { file: &file, text, default_project: None }).map_err(wrong)?;
        let directory = project.model.directory();
        // The stored files are known by paths without `..`.
        let stored = |path: &Path| self.disk.stored_entries(&path_in(directory, &name_in(directory, path)));
        let contents = attachments::attach(&mut parsed, directory, &project.conversion.large_files, &stored)
            .map_err(wrong)?;
        let secrets = project
            .conversion
            .secrets
            .iter()
            .map(|(name, secret)| (name.clone(), Value::new(secret.value.clone())));
        let mut kept_volumes = project.model.volumes_of_unselected();
        let is_supported = !project.model.deployed().lacks_project_updates;
        kept_volumes.retain(|name, _| is_supported && project.conversion.kept.contains(name));
        let request = DeployRequest {
            files: contents.files,
            file_images: contents.images,
            secrets: secrets.collect(),
            keep: project.conversion.kept.clone(),
            kept_volumes,
            origin: Some(ProjectOrigin {
                domains: project.conversion.domains.clone(),
                env_file: project.model.env_file_record(&project.conversion),
                ..project.model.origin()
            }),
            ..DeployRequest::new(text, file, parsed.spec.name.clone())
        };
        Ok((request, parsed, project))
    }

    pub(crate) fn wrong(&self, findings: Findings) -> CliError {
        let mut error = CliError::usage(format!("{} can't be deployed", self.name()));
        if self.request.deployed.choices.as_ref().is_some_and(|choices| choices.skips_override)
            && let Some(skipped) = self.request.automatic_override(&self.disk)
        {
            error = error.because(format!("{} is read only if `-f` names it too", skipped.display()));
        }
        error.findings(findings).hint("fix the errors above; nothing was changed")
    }

    /// Its name in messages.
    fn name(&self) -> String {
        let first = self.first().unwrap_or_default();
        let short = first.strip_prefix(&self.request.working_directory).unwrap_or(&first);
        short.display().to_string()
    }
}

/// Adds the paths that production mounts, if the model is that of another environment.
async fn add_production_paths(
    request: &mut Request,
    api: &Api,
    shell: &Shell,
    model: &Model,
) -> Result<(), CliError> {
    let Some(production) = model.production() else { return Ok(()) };
    let state = match api.project_state(production).await {
        Err(ClientError::Refused(refusal)) if refusal.code == Code::Forbidden => None,
        state => state?.filter(|state| !state.is_empty() || !state.written_paths.is_empty()),
    };
    let Some(state) = state else {
        // A token for some projects may not see production. On a node, any directory of the project may be live then.
        let may_be_live = shell.node_socket.exists() && api.call(WHOAMI, &(), &()).await?.projects.is_some();
        request.production_paths = may_be_live.then(|| model.directory().to_owned()).into_iter().collect();
        return Ok(());
    };

    // A directory keeps its record after `mill down`.
    let volumes = api.volumes().await?.into_iter().filter(|volume| volume.project == *production);
    let mounts = state.services.into_values().flat_map(|service| service.mounts.into_values());
    let paths = mounts
        .chain(volumes.filter_map(|volume| volume.directory))
        .chain(state.written_paths)
        .map(PathBuf::from);
    // A monitoring service may mount `/`.
    let is_own = |path: &PathBuf| model.directory().parent().is_none_or(|parent| !parent.starts_with(path));
    request.production_paths = paths.filter(is_own).collect();
    let written = state.storage.into_values().flat_map(|service| service.mounts.into_values());
    request.production_data = written.map(PathBuf::from).filter(is_own).collect();
    Ok(())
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
