//! Reads a project's files, asks about the risks, builds, and begins the deploy.

use std::time::Duration;

use mill_api::deploys::{Deploy, Preconditions};
use mill_api::plan::{Plan, Warning, WarningCode};
use mill_api::{Api, Code};
use mill_compose::hook_owner;
use mill_local::git;
use mill_model::Commit;
use mill_model::compose::DeployedProject;
use mill_model::limits::DEPLOYS_WAITING_MAX;

use super::choices::{self, Proposal};
use super::containers::{ComposeOptions, Orphans};
use super::data::{self, InitialData};
use super::{UpOptions, changes, exited, links, mounts, server_files, twin};
use crate::config_file::{Deployment, FileArgs, Format};
use crate::error::CliError;
use crate::image::{BuildArgs, PendingBuilds};
use crate::invocation::Invocation;
use crate::ui::Ui;
use crate::workload::deployed_spec;
use crate::{follow, project};

/// Plans for one deploy. Of the clients that deploy at once one wins each round, so this many fill the project's queue.
const PLANS_MAX: usize = DEPLOYS_WAITING_MAX + 2;

pub(crate) struct Up<'a> {
    pub(crate) invocation: &'a Invocation,
    pub(crate) file: &'a FileArgs,
    pub(crate) format: Format,
    pub(crate) options: &'a UpOptions,
    pub(crate) front_end: FrontEnd,
    pub(crate) watch: Option<Duration>,
}

/// The command whose defaults apply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrontEnd {
    /// `mill deploy` leaves exited containers alone.
    Deploy { replace: bool },
    /// `mill up` restarts those that have crashed.
    Up,
    /// `mill compose up` restarts all of them, and keeps the images that the project has.
    Compose(ComposeOptions),
}

impl Up<'_> {
    /// Converts the files for the project's present state.
    pub(crate) async fn read(&self, ui: &Ui<'_>) -> Result<Deployment, CliError> {
        let mut format = self.format.clone();
        self.options.change(&mut format)?;
        if let Format::Compose(files) = &mut format {
            files.proposes_choices = self.proposes_choices(ui);
            files.request.builds = self.build().policy();
        }
        let mut deployment = self.file.read_format(format, &self.options.services, self.invocation).await?;
        self.options.apply(&mut deployment, self.is_compose());
        deployment.request.watch = self.watch;
        deployment.request.replace = self.front_end == FrontEnd::Deploy { replace: true };
        Ok(deployment)
    }

    /// Begins the deploy. If another client has come first, it reads the files and plans again.
    pub(crate) async fn begin(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<Deploy, CliError> {
        deployment.require_state()?;
        deployment.warn_of_override(ui)?;
        choices::remind(ui, deployment)?;
        twin::confirm(ui, api, deployment, self.options.yes).await?;
        let directory = &self.invocation.shell().directory;
        let replaces_server_files =
            server_files::confirm(ui, api, deployment, directory, self.options.yes).await?;
        let deploy = self.submit_until_current(ui, api, deployment).await?;
        if replaces_server_files {
            server_files::forget(api, deployment).await?;
        }
        Ok(deploy)
    }

    /// Prints what [`Self::begin`] would do.
    pub(crate) async fn dry_run(&self, ui: &mut Ui<'_>, deployment: &mut Deployment) -> Result<(), CliError> {
        deployment.require_state()?;
        let api = self.invocation.api()?;
        self.keep_orphans(ui, &api, deployment).await?;
        let builds =
            PendingBuilds::find(ui, &api, self.invocation.shell(), deployment, &self.build()).await?;
        if let FrontEnd::Compose(own) = self.front_end {
            own.apply(&api, deployment, self.options).await?;
        }
        project::dry_run::show(ui, &api, deployment, &builds).await?;
        match self.front_end {
            FrontEnd::Compose(own) => own.show_deletions(ui, &api, deployment, self.options).await,
            _ => Ok(()),
        }
    }

    async fn submit_until_current(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<Deploy, CliError> {
        for _ in 1..PLANS_MAX {
            match Box::pin(self.submit(ui, api, deployment)).await {
                Err(error) if error.refusal == Some(Code::Outdated) => {
                    ui.say(&format!("{}; planning again", error.message))?;
                }
                // An image that was built after the question may have other volumes.
                Err(error) if error.refusal == Some(Code::DataAtRisk) && self.asks(ui) => {}
                result => return result,
            }
            *deployment = self.read(ui).await?;
            deployment.require_state()?;
        }
        Box::pin(self.submit(ui, api, deployment)).await
    }

    async fn submit(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<Deploy, CliError> {
        self.check_files(ui, api, deployment).await?;
        let deployed_commit = add_commit_and_revision(api, deployment).await?;
        let older_commit = changes::older_commit(deployment, deployed_commit.as_ref()).await;

        let builds = PendingBuilds::find(ui, api, self.invocation.shell(), deployment, &self.build()).await?;
        if self.asks(ui) {
            deployment.offer_grants(ui, api, self.invocation.connection().is_on_node()).await?;
        }

        if let FrontEnd::Compose(own) = self.front_end {
            own.apply(api, deployment, self.options).await?;
        }
        let mut proposal = Proposal::default();
        if self.proposes_choices(ui) {
            proposal = Proposal::make(api, deployment, self.reads_default_env_file()).await?;
        }
        let initial_data = self.initial_data(ui, api, deployment).await?;
        let mut confirmed = vec![];
        if self.asks(ui) {
            confirmed = risks(plan(api, deployment).await?);
            confirmed.extend(older_commit);
            proposal.confirm(ui, deployment, &confirmed)?;
        } else {
            follow::say_warnings(ui, older_commit.as_slice())?;
        }
        let has_consent =
            self.options.yes || confirmed.iter().any(|risk| risk.code == WarningCode::DataDetached);
        if let Some(preconditions) = &mut deployment.request.preconditions {
            preconditions.keeps_data = !has_consent;
        }
        // A refusal comes before any work, and leaves nothing behind.
        if !self.asks(ui) && (!builds.is_empty() || !mounts::missing_directories(deployment).is_empty()) {
            plan(api, deployment).await?;
        }

        builds.run(ui, api, deployment).await?;
        initial_data.restore(ui, api, deployment).await?;
        mounts::prepare(ui, api, deployment).await?;
        match self.front_end {
            FrontEnd::Deploy { .. } => {}
            FrontEnd::Up => exited::restart(ui, api, deployment, exited::has_crashed).await?,
            FrontEnd::Compose(own) => {
                // A build may have changed which containers are replaced.
                if own.no_start {
                    own.apply(api, deployment, self.options).await?;
                }
                own.prepare(ui, api, deployment, self.options).await?;
            }
        }
        proposal.store_variables(api, deployment).await?;
        let mut deploy = api.deploy(&deployment.request).await.map_err(|error| deployment.refused(error))?;
        deployment.locate_warnings(&mut deploy.warnings);
        deploy.warnings.retain(|warning| !confirmed.contains(warning));
        changes::show(ui, api, deployment, &deploy).await?;
        Ok(deploy)
    }

    /// Settles the questions that the local files raise.
    async fn check_files(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<(), CliError> {
        self.keep_orphans(ui, api, deployment).await?;
        if let Some(project) = &deployment.compose {
            project::identity::confirm(ui, &deployment.spec.name, &project.model, self.options.yes)?;
        }
        links::confirm(ui, api, deployment, self.options.yes).await?;
        links::record(deployment);
        mounts::warn_of_undeployed(ui, deployment)?;
        let unsets_passwords = changes::warn_of_removed_passwords(ui, deployment)?;
        let loses_passwords = changes::warn_of_absent_passwords(ui, api, deployment).await?;
        if self.asks(ui)
            && (unsets_passwords
                || loses_passwords
                || mounts::may_freeze_code(deployment)
                || mounts::may_leave_data(deployment))
        {
            ui.confirm("Deploy anyway?", false)?;
        }
        Ok(())
    }

    async fn initial_data(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &Deployment,
    ) -> Result<InitialData, CliError> {
        data::check_cleaning(deployment)?;
        let Some(name) = &self.options.data_from else { return Ok(InitialData::default()) };
        let source = data::source(self.invocation.environments(), deployment, name)?;
        InitialData::find(ui, api, deployment, source, self.options.yes).await
    }

    /// Keeps the services that the file doesn't define, as Docker does.
    async fn keep_orphans(
        &self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<(), CliError> {
        let (
            FrontEnd::Compose(ComposeOptions {
                orphans: orphans @ (Orphans::Warn | Orphans::Ignore), ..
            }),
            Some(project),
        ) = (self.front_end, &deployment.compose)
        else {
            return Ok(());
        };
        let mut names = project.model.deployed().deploying.clone();
        if let Some(deployed) = deployed_spec(api, &deployment.spec.name).await? {
            names.extend(deployed.workloads().map(|(name, ..)| name.clone()));
        }
        let defined = project.model.summaries();
        for orphan in names.iter().filter(|name| defined.iter().all(|it| it.name != **name)) {
            if hook_owner(orphan.as_str())
                .is_some_and(|owner| deployment.spec.workloads().any(|(name, ..)| name.as_str() == owner))
            {
                continue;
            }
            if orphans == Orphans::Warn {
                ui.say(&format!(
                    "warning: {orphan} isn't in the file, and keeps running; `--remove-orphans` removes it"
                ))?;
            }
            deployment.request.keep.insert(orphan.clone());
        }
        Ok(())
    }

    fn proposes_choices(&self, ui: &Ui<'_>) -> bool {
        self.asks(ui) && !self.invocation.connection().is_on_node()
    }

    fn reads_default_env_file(&self) -> bool {
        matches!(&self.format, Format::Compose(files) if files.request.env_files().is_empty())
    }

    const fn build(&self) -> BuildArgs {
        if self.is_compose() { self.options.build.reusing_latest() } else { self.options.build }
    }

    const fn is_compose(&self) -> bool {
        matches!(self.front_end, FrontEnd::Compose(_))
    }

    fn asks(&self, ui: &Ui<'_>) -> bool {
        ui.asks.is_some() && !self.options.yes
    }
}

/// Adds the fields that the node accepts. Nodes of earlier versions refuse unknown ones. Returns the deployed commit.
async fn add_commit_and_revision(api: &Api, deployment: &mut Deployment) -> Result<Option<Commit>, CliError> {
    let DeployedProject { revision, commit, .. } = match &deployment.compose {
        Some(project) => project.model.deployed().clone(),
        None => match api.project_state(&deployment.spec.name).await? {
            Some(state) => state,
            None => return Ok(None),
        },
    };
    deployment.request.commit = git::commit_of(&deployment.directory).await;
    deployment.request.preconditions =
        revision.is_some().then_some(Preconditions { revision, keeps_data: false });
    Ok(commit)
}

async fn plan(api: &Api, deployment: &Deployment) -> Result<Plan, CliError> {
    api.plan(&deployment.request).await.map_err(|error| deployment.refused(error))
}

/// Returns the warnings that a deploy changes or shares a secret, opens a protected route, or detaches or erases data.
fn risks(plan: Plan) -> Vec<Warning> {
    let mut risks = plan.warnings;
    for service in plan.services {
        risks.extend(service.warnings.into_iter().map(|warning| warning.about(&service.name)));
    }
    risks.retain(|warning| {
        matches!(
            warning.code,
            WarningCode::SecretChanged
                | WarningCode::SecretShared
                | WarningCode::ProtectionRemoved
                | WarningCode::DataDetached
                | WarningCode::DeletedDataErased
        )
    });
    risks
}
