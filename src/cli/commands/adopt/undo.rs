//! Implements `mill adopt --undo`, which returns projects to Docker with their present data.
//!
//! # Why
//! - **No data is overwritten.** A copy is made beside Docker's volume and then takes its place. Mill keeps its own volumes too.
//! - **Docker stays blocked until it has the data**, so an interruption can't lead to a start on the old data.
//! - **Until the first volume is replaced, a failure starts Mill's containers again.** After that the command only goes forward.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mill_api::Api;
use mill_api::names::in_mill;
use mill_local::docker;
use mill_model::adoption::{AdoptedVolume, Adoption, AdoptionStage, ComposeSource};
use mill_model::{ProjectName, VolumeId};
use mill_project::subjects::twin;
use mill_project::{Finding, FindingKind};

use super::docker_project::{file_options, is_service_of};
use super::records::Records;
use super::waits::{await_success, undeploy, unless_signalled};
use super::{directories, engine};
use crate::deploy::down::volumes_of;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::variables;
use crate::ui::{Ui, duration};

pub(super) struct ReturnPlan {
    records: Records,
    /// The projects that Mill runs now.
    deployed: BTreeSet<ProjectName>,
    /// Mill's volumes, each with the one of Docker that gets its data.
    volumes: BTreeMap<VolumeId, AdoptedVolume>,
    pub(super) findings: Vec<Finding>,
}

/// The directories of Docker's volumes, each with the copy that is to take its place.
type Replacements = BTreeMap<PathBuf, PathBuf>;

/// The services without containers in each project, with the files that define them.
type MissingServices = BTreeMap<ProjectName, (ComposeSource, BTreeSet<String>)>;

impl ReturnPlan {
    pub(super) async fn make(api: &Api, records: Records) -> Result<Self, CliError> {
        let mut plan = Self {
            records: records.clone(),
            deployed: BTreeSet::new(),
            volumes: BTreeMap::new(),
            findings: vec![],
        };
        let containers = engine::containers(&records).await?;
        if let Some(running) = containers.iter().find(|it| it.state.running) {
            return Err(CliError::new(Exit::Refused, format!("Docker's container {} is running", running.name()))
                .because("Docker and Mill may each have data that the other lacks")
                .hint(format!(
                    "to continue with Mill's data, stop Docker's containers and run this again; to continue with Docker's, run `mill adopt --forget {}`",
                    records.names()
                )));
        }
        for (project, adoption) in &records.all {
            plan.add(api, project, adoption).await?;
        }
        let message = format!(
            "{} will be offline until the volumes are copied and Docker's containers run",
            records.listed()
        );
        plan.findings.push(Finding::new(FindingKind::Adoption, message));
        Ok(plan)
    }

    pub(super) async fn run(
        mut self,
        ui: &mut Ui<'_>,
        api: &Api,
        patience: Duration,
    ) -> Result<(), CliError> {
        // An earlier attempt hasn't recorded which of the projects Mill ran.
        let may_roll_back = self.records.at(&[AdoptionStage::Returning]).is_empty();
        let before = self.records.clone();
        let (names, listed) = (before.names(), before.listed());
        let stopped_at = Instant::now();
        let mut replacements = Replacements::new();
        if let Err(error) = unless_signalled(Box::pin(self.copy(ui, api, &mut replacements))).await {
            replacements.values().for_each(|copy| drop(directories::remove(copy)));
            let error = error.context(format!("failed to return {listed} to Docker"));
            if may_roll_back && self.roll_back(api, before).await.is_ok() {
                return Err(error
                    .hint(format!("Mill has it as before; to try again, run `mill adopt --undo {names}`")));
            }
            return Err(error.hint(format!(
                "the containers are stopped. Fix the cause, and run `mill adopt --undo {names}` again"
            )));
        }

        let finish = async {
            engine::stop_strays(&self.records).await?;
            let mut kept = vec![];
            for (directory, copy) in &replacements {
                kept.extend(directories::replace(directory, copy)?);
            }
            self.records.begin(api, AdoptionStage::Returned).await?;
            Ok::<_, CliError>(kept)
        };
        let kept = finish.await.map_err(|error| {
            error.hint(format!(
                "the containers are stopped. Fix the cause, and run `mill adopt --undo {names}` again"
            ))
        })?;
        ui.say("starting Docker's containers")?;
        start(api, &self.records, patience).await?;

        ui.say(&format!(
            "Docker runs {listed} with the present data; the downtime was {}",
            duration(stopped_at.elapsed())
        ))?;
        for directory in kept {
            ui.say(&format!("kept Docker's earlier data in {}", directory.display()))?;
        }
        ui.say("change back the jobs that use `mill`. Mill keeps its volumes; `mill down -p PROJECT -v` deletes them")
    }

    async fn add(&mut self, api: &Api, project: &ProjectName, adoption: &Adoption) -> Result<(), CliError> {
        if crate::deploy::adoption::is_deployed(api, project).await? {
            self.deployed.insert(project.clone());
        }
        let state = api.project_state(project).await?.unwrap_or_default();
        let mut unmatched: BTreeSet<VolumeId> = volumes_of(api, project).await?.1.into_iter().collect();
        let mut summary = Finding::new(
            FindingKind::Note,
            format!("{project} returns to Docker on {}, in {}", adoption.node, adoption.source.directory),
        );
        let mut warnings = vec![];
        for (name, volume) in &adoption.volumes {
            let id = VolumeId::new(project, name);
            if unmatched.remove(&id) {
                summary.details.push(format!("volume     {id} (copied to {:.32})", volume.docker_name));
                self.volumes.insert(id, volume.clone());
            } else {
                warnings.push(format!(
                    "Mill no longer has {id}, so Docker's {:.32} keeps its data from before the adoption",
                    volume.docker_name
                ));
            }
        }
        summary.details.extend(
            adoption
                .shared_volumes
                .iter()
                .map(|(name, path)| format!("volume     {path} (copied to {name})")),
        );
        summary
            .details
            .extend(adoption.paths.iter().map(|path| format!("path       {path} (used in place)")));
        warnings.extend(
            unmatched
                .iter()
                .map(|id| format!("{id} was added after the adoption, and Docker doesn't get its data")),
        );

        let has_other_image = |(name, image)| state.images.get(name).is_some_and(|own| own != image);
        if adoption.images.iter().any(has_other_image)
            || self.deployed.contains(project) && state.revision != adoption.deploy
        {
            warnings.push(format!(
                "{project} was deployed since its adoption, and Docker's containers have the images and settings from before. An older database may not open newer data"
            ));
        }
        if twin::find(api, project)
            .await?
            .iter()
            .any(|found| found.node == adoption.node && found.has_run_since_adoption)
        {
            warnings.push(format!(
                "Docker has run {project} since its adoption; its data from that time is set aside"
            ));
        }
        self.findings.push(summary);
        self.findings.extend(warnings.into_iter().map(|warning| Finding::new(FindingKind::Warning, warning)));
        Ok(())
    }

    /// Stops Mill's containers, and copies their data to directories beside Docker's volumes.
    async fn copy(
        &mut self,
        ui: &mut Ui<'_>,
        api: &Api,
        replacements: &mut Replacements,
    ) -> Result<(), CliError> {
        ui.say("stopping Mill's containers")?;
        let missing = self.missing_services().await?;
        if !missing.is_empty() {
            // Compose needs the networks, which stay blocked once the return is recorded.
            self.records.begin(api, AdoptionStage::Adopted).await?;
            undeploy(api, &self.records).await?;
            await_unblocked(api, &self.records).await?;
            for (project, (source, services)) in &missing {
                create_containers(api, project, source, services).await?;
            }
        }
        self.records.begin(api, AdoptionStage::Returning).await?;
        undeploy(api, &self.records).await?;

        for (id, volume) in &self.volumes {
            ui.say(&format!("copying {id}"))?;
            let directory = directory_of(&self.docker_name(&id.project, volume).await?).await?;
            let copy =
                replacements.entry(directory.clone()).or_insert(directories::prepare_next(&directory)?);
            directories::download(api, id, copy).await?;
        }
        let shared: BTreeMap<_, _> =
            self.records.all.values().flat_map(|adoption| &adoption.shared_volumes).collect();
        for (name, path) in shared {
            ui.say(&format!("copying {path}"))?;
            let directory = directory_of(name).await?;
            let copy =
                replacements.entry(directory.clone()).or_insert(directories::prepare_next(&directory)?);
            directories::copy(Path::new(path), copy).await?;
        }
        Ok(())
    }

    /// Lists the services whose containers are gone, as after `docker compose down`.
    async fn missing_services(&self) -> Result<MissingServices, CliError> {
        let current = engine::containers(&self.records).await?;
        let mut all = MissingServices::new();
        for (project, adoption) in &self.records.all {
            let has_volume = |service: &str| {
                let mut replicas = adoption.volumes.values().flat_map(|it| &it.replica);
                replicas.any(|it| it.service.as_str() == in_mill(service))
            };
            let needed =
                adoption.containers.iter().filter(|saved| saved.was_running || has_volume(&saved.service));
            let missing = needed.filter(|saved| engine::successors(&current, project, saved).is_empty());
            let services: BTreeSet<String> = missing.map(|saved| saved.service.clone()).collect();
            if !services.is_empty() {
                all.insert(project.clone(), (adoption.source.clone(), services));
            }
        }
        Ok(all)
    }

    /// A container that was created again has new anonymous volumes.
    async fn docker_name(&self, project: &ProjectName, volume: &AdoptedVolume) -> Result<String, CliError> {
        let Some(replica) = &volume.replica else { return Ok(volume.docker_name.clone()) };
        let mut containers = engine::containers(&self.records).await?;
        containers.retain(|it| {
            is_service_of(it, project)
                && it.label("service").is_some_and(|key| in_mill(key) == replica.service.as_str())
        });
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        let mounts =
            containers.iter().flat_map(|it| &it.mounts).filter(|mount| mount.destination == replica.path);
        let names: Vec<&String> = mounts.filter_map(|mount| mount.name.as_ref()).collect();
        let own = names
            .iter()
            .find(|name| ***name == volume.docker_name)
            .or_else(|| names.get(replica.slot as usize));
        own.map(|name| (*name).clone()).ok_or_else(|| {
            CliError::new(
                Exit::Failed,
                format!("Docker's {} has no volume at {} any more", replica.service, replica.path),
            )
        })
    }

    async fn roll_back(&self, api: &Api, mut before: Records) -> Result<(), CliError> {
        before.begin(api, AdoptionStage::Adopted).await?;
        let mut deploys = vec![];
        for project in before.start_order().into_iter().filter(|project| self.deployed.contains(*project)) {
            // The removal may not have begun, or may still be running.
            if crate::deploy::adoption::is_deployed(api, project).await? {
                await_success(api, api.undeploy(project).await?).await?;
            }
            deploys.push(api.rollback(project, None).await?);
        }
        for deploy in deploys {
            await_success(api, deploy).await?;
        }
        Ok(())
    }
}

/// Starts Docker's containers on the data that has returned.
pub(super) async fn start(api: &Api, records: &Records, patience: Duration) -> Result<(), CliError> {
    for directory in records.all.values().flat_map(|adoption| adoption.shared_volumes.values()) {
        directories::set_aside(Path::new(directory))?;
    }
    await_unblocked(api, records).await?;
    engine::start(records, patience).await.map_err(|error| {
        error.context(format!("Docker has the data of {}, but doesn't run all of it", records.listed())).hint(
            "`docker logs` shows why; fix that, and run `docker compose up -d` in the project's directory",
        )
    })
}

async fn await_unblocked(api: &Api, records: &Records) -> Result<(), CliError> {
    for (project, adoption) in &records.all {
        let found = crate::deploy::adoption::await_networks(api, project, &adoption.node).await?;
        if let Some(network) = found.iter().flat_map(|it| &it.blocked_networks).next() {
            return Err(CliError::new(Exit::Failed, format!("Docker's network {network} is still blocked"))
                .because("`mill actors` shows why, at `docker-check`")
                .hint(format!("fix the cause, and run `{}` again", adoption.undo_command(project))));
        }
    }
    Ok(())
}

async fn create_containers(
    api: &Api,
    project: &ProjectName,
    source: &ComposeSource,
    services: &BTreeSet<String>,
) -> Result<(), CliError> {
    let mut arguments = file_options(source);
    arguments.extend(source.env_files.iter().flat_map(|file| ["--env-file", file]));
    arguments.extend(["up", "--no-start", "--no-recreate"]);
    arguments.extend(services.iter().map(String::as_str));
    let (_, mut variables) = variables::newest(api, project).await?;
    variables.retain(|name, _| source.variables.contains(name));
    Ok(docker::compose(Path::new(&source.directory), &arguments, variables).await?)
}

/// Returns the directory of one of Docker's volumes, which is created if it is gone.
async fn directory_of(name: &str) -> Result<PathBuf, CliError> {
    // Docker accepts a volume that exists.
    docker::run(&["volume", "create", "--", name]).await?;
    let volume = docker::volumes().await?.into_iter().find(|it| it.name == name && it.is_plain());
    let directory = volume
        .ok_or_else(|| {
            CliError::new(Exit::Failed, format!("Docker's volume {name} is no longer a plain directory"))
        })?
        .mountpoint;
    Ok(directory.canonicalize().unwrap_or(directory))
}
