//! Records an unfinished adoption as a secret of the project, so that the next command can undo or finish it.

use std::collections::BTreeMap;

use mill_api::secrets::{SET, SetRequest, Value};
use mill_api::{Api, ClientError, Code};
use mill_local::docker::RestartPolicy;
use mill_model::names::VolumeName;
use mill_model::{ImageRef, NodeName, ProjectName, SecretBox, WorkloadName};
use serde::{Deserialize, Serialize};

use super::docker_project::ProjectSource;
use super::plan::AdoptionPlan;
use crate::error::CliError;
use crate::exit::Exit;
use crate::project::adoption::{SECRET, secret_of};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) project: ProjectName,
    pub(super) node: NodeName,
    pub(super) stage: Stage,
    pub(super) source: ProjectSource,
    pub(super) images: BTreeMap<WorkloadName, ImageRef>,
    /// The volumes that are imported.
    pub(super) volumes: Vec<VolumeName>,
    /// Docker's containers as they were found. Each group depends only on earlier ones.
    pub(super) groups: Vec<Vec<SavedContainer>>,
    /// The time of each container's last start, by ID, once all have stopped.
    pub(super) starts: BTreeMap<String, String>,
}

/// Each stage is recorded before it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// Docker is untouched.
    Copying,
    /// Docker's containers stop and Mill's start, but no client reaches those.
    Switching,
    /// Clients may have changed Mill's data, so it must not be replaced any more.
    Publishing,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedContainer {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) restart: RestartPolicy,
    pub(super) was_running: bool,
    pub(super) started_at: String,
}

impl Journal {
    pub(super) fn new(plan: &AdoptionPlan) -> Self {
        let mut depths = BTreeMap::<String, usize>::new();
        for service in plan.deployment.compose.iter().flat_map(|project| project.model.summaries()) {
            let below = service.dependencies.iter().filter_map(|needed| depths.get(&needed.key)).max();
            depths.insert(service.key, below.map_or(0, |depth| depth + 1));
        }
        let mut groups = BTreeMap::<usize, Vec<_>>::new();
        for container in &plan.docker.containers {
            let depth =
                container.label("service").and_then(|key| depths.get(key)).copied().unwrap_or(usize::MAX);
            groups.entry(depth).or_default().push(SavedContainer {
                id: container.id.clone(),
                name: container.name().to_owned(),
                restart: container.host_config.restart_policy.clone(),
                was_running: container.state.running,
                started_at: container.state.started_at.clone(),
            });
        }
        Self {
            project: plan.deployment.spec.name.clone(),
            node: plan.node.clone(),
            stage: Stage::Copying,
            source: plan.docker.files.clone(),
            volumes: plan.storage.copies.keys().cloned().collect(),
            images: plan.deployment.request.images.clone(),
            groups: groups.into_values().collect(),
            starts: BTreeMap::new(),
        }
    }

    pub(super) async fn load(api: &Api, project: &ProjectName) -> Result<Option<Self>, CliError> {
        let id = secret_of(project, SECRET)?;
        let value = match api.secret_value(&id, None).await {
            Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => return Ok(None),
            value => value?,
        };
        match serde_json::from_slice::<Self>(value.bytes().expose()) {
            Ok(journal) if journal.project == *project => Ok(Some(journal)),
            _ => Err(CliError::new(Exit::Failed, "the record of an earlier adoption can't be read")
                .hint(format!("delete it with `mill secret delete {id}`"))),
        }
    }

    pub(super) async fn begin(&mut self, api: &Api, stage: Stage) -> Result<(), CliError> {
        self.stage = stage;
        let value = Value::new(SecretBox::new(serde_json::to_vec(self)?));
        api.call(SET, &secret_of(&self.project, SECRET)?, &SetRequest { value, if_version: None }).await?;
        Ok(())
    }

    pub(super) async fn delete(&self, api: &Api) -> Result<(), CliError> {
        api.delete_secret(&secret_of(&self.project, SECRET)?).await?;
        Ok(())
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = &SavedContainer> {
        self.groups.iter().flatten()
    }

    pub(super) fn check_node(&self, node: &NodeName) -> Result<(), CliError> {
        if self.node == *node {
            return Ok(());
        }
        Err(CliError::new(Exit::Refused, format!("{} is being adopted on {}", self.project, self.node)).hint(
            format!(
                "run the command there; if that node is gone, run `mill secret delete {}/{SECRET}`",
                self.project
            ),
        ))
    }

    pub(super) fn describe_interruption(&self) -> String {
        let next = match self.stage {
            Stage::Copying => "it starts over",
            Stage::Switching => "Docker's containers start again, and it starts over",
            Stage::Publishing => "Mill has the data, and only the ports remain to be opened",
        };
        format!("an earlier adoption of {} was interrupted; {next}", self.project)
    }

    /// Returns the commands that give Docker's containers their restart policies and start them.
    pub(super) fn docker_commands(&self) -> Vec<String> {
        let mut by_policy = BTreeMap::<String, Vec<&str>>::new();
        for container in self.containers() {
            by_policy.entry(container.restart.option()).or_default().push(&container.name);
        }
        by_policy.remove(&RestartPolicy::default().option());
        let running: Vec<&str> =
            self.containers().filter(|it| it.was_running).map(|it| it.name.as_str()).collect();
        let updates =
            by_policy.iter().map(|(option, names)| format!("docker update {option} {}", names.join(" ")));
        updates.chain([format!("docker start {}", running.join(" "))]).collect()
    }
}
