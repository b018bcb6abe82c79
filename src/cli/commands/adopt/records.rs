//! Reads and writes the cluster's records of the projects that move together. Each stage is recorded before it begins.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::Api;
use mill_api::adoption::{RECORD, RecordRequest};
use mill_local::docker::RestartPolicy;
use mill_model::adoption::{AdoptedContainer, AdoptedVolume, Adoption, AdoptionStage, ComposeSource};
use mill_model::names::VolumeName;
use mill_model::{ImageRef, NodeName, ProjectName, WorkloadName};
use mill_project::subjects::twin::JOURNAL_SECRET;
use serde::Deserialize;

use crate::error::CliError;
use crate::exit::Exit;
use crate::source::variables::secret_named;

#[derive(Debug, Default, Clone)]
pub(super) struct Records {
    pub(super) all: BTreeMap<ProjectName, Adoption>,
    /// The projects whose record is a journal of Mill 0.3. Any deployer can write one, so it never becomes a record of the cluster.
    pub(super) journals: BTreeSet<ProjectName>,
}

/// An unfinished adoption, as Mill 0.3 has stored it in a secret.
#[derive(Deserialize)]
pub(super) struct Journal {
    node: NodeName,
    stage: AdoptionStage,
    source: ComposeSource,
    images: BTreeMap<WorkloadName, ImageRef>,
    volumes: Vec<VolumeName>,
    groups: Vec<Vec<JournalContainer>>,
    starts: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct JournalContainer {
    id: String,
    name: String,
    restart: RestartPolicy,
    was_running: bool,
    started_at: String,
}

impl Records {
    /// Reads the records that some projects have.
    pub(super) async fn load(api: &Api, projects: &BTreeSet<ProjectName>) -> Result<Self, CliError> {
        let mut records = Self::default();
        for project in projects {
            let state = api.project_state(project).await?.unwrap_or_default();
            if state.has_secret(JOURNAL_SECRET) {
                records.all.insert(project.clone(), read_journal(api, project).await?);
                records.journals.insert(project.clone());
            } else if let Some(adoption) = state.adoption {
                records.all.insert(project.clone(), *adoption);
            }
        }
        Ok(records)
    }

    /// Returns those that are at one of some stages.
    pub(super) fn at(&self, stages: &[AdoptionStage]) -> Self {
        let mut some = self.clone();
        some.all.retain(|_, adoption| stages.contains(&adoption.stage));
        some
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the projects' names, as a command takes them.
    pub(super) fn names(&self) -> String {
        names(self.all.keys())
    }

    /// Returns the projects' names, as a sentence has them.
    pub(super) fn listed(&self) -> String {
        listed(self.all.keys())
    }

    pub(super) async fn begin(&mut self, api: &Api, stage: AdoptionStage) -> Result<(), CliError> {
        let mut adoptions = BTreeMap::new();
        for (project, adoption) in &mut self.all {
            adoption.stage = stage;
            if !self.journals.contains(project) {
                adoptions.insert(project.clone(), Some(adoption.clone()));
            } else if stage == AdoptionStage::Adopted {
                api.delete_secret(&secret_named(project, JOURNAL_SECRET)?).await?;
            }
        }
        write(api, RecordRequest { adoptions }).await
    }

    /// Deletes the records, and the mentions of these projects in their neighbours' records.
    pub(super) async fn delete(&self, api: &Api) -> Result<(), CliError> {
        let mut adoptions = BTreeMap::new();
        let neighbours = self.all.values().flat_map(|adoption| &adoption.neighbours);
        let others =
            Self::load(api, &neighbours.filter(|it| !self.all.contains_key(*it)).cloned().collect()).await?;
        for (project, mut other) in others.all {
            if !others.journals.contains(&project) {
                other.neighbours.retain(|name| !self.all.contains_key(name));
                adoptions.insert(project, Some(other));
            }
        }
        for project in self.all.keys() {
            if self.journals.contains(project) {
                api.delete_secret(&secret_named(project, JOURNAL_SECRET)?).await?;
            } else {
                adoptions.insert(project.clone(), None);
            }
        }
        write(api, RecordRequest { adoptions }).await
    }

    /// Fails unless the command runs on Docker's node, and names each project that has moved with one of these and hasn't returned.
    pub(super) async fn check_scope(
        &self,
        api: &Api,
        node: &NodeName,
        command: &str,
    ) -> Result<(), CliError> {
        for (project, adoption) in &self.all {
            if adoption.node != *node {
                let hint = format!(
                    "run the command there; if that node is gone, run `mill adopt --forget {}`",
                    self.names()
                );
                return Err(CliError::new(
                    Exit::Refused,
                    format!("Docker has {project} on {}", adoption.node),
                )
                .hint(hint));
            }
            let unnamed =
                adoption.neighbours.iter().filter(|name| !self.all.contains_key(*name)).cloned().collect();
            let mut others = Self::load(api, &unnamed).await?;
            others.all.retain(|_, other| {
                other.stage != AdoptionStage::Returned && other.neighbours.contains(project)
            });
            if !others.is_empty() {
                return Err(CliError::new(
                    Exit::Refused,
                    format!("{project} moves together with {}", others.listed()),
                )
                .hint(format!("run `{command} {} {}`", self.names(), others.names())));
            }
        }
        Ok(())
    }

    /// Lists Docker's containers with their projects, each after those that it needs.
    pub(super) fn containers(&self) -> Vec<(&ProjectName, &AdoptedContainer)> {
        let all = self
            .all
            .iter()
            .flat_map(|(project, adoption)| adoption.containers.iter().map(move |it| (project, it)));
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|(_, container)| container.start_order);
        all
    }

    /// Lists the projects in the order in which they start.
    pub(super) fn start_order(&self) -> Vec<&ProjectName> {
        let mut projects: Vec<_> = self.all.iter().collect();
        projects.sort_by_key(|(_, adoption)| adoption.containers.first().map(|it| it.start_order));
        projects.into_iter().map(|(project, _)| project).collect()
    }

    /// Returns the commands that give Docker's containers their restart policies and start them.
    pub(super) fn docker_commands(&self) -> Vec<String> {
        let mut by_policy = BTreeMap::<&str, Vec<&str>>::new();
        let mut running = vec![];
        for (_, container) in self.containers() {
            if container.restart != "no" {
                by_policy.entry(&container.restart).or_default().push(&container.name);
            }
            if container.was_running {
                running.push(container.name.as_str());
            }
        }
        let updates = by_policy
            .iter()
            .map(|(policy, names)| format!("docker update --restart={policy} {}", names.join(" ")));
        updates.chain([format!("docker start {}", running.join(" "))]).collect()
    }
}

impl From<Journal> for Adoption {
    fn from(Journal { node, stage, source, images, volumes, groups, starts }: Journal) -> Self {
        let mut containers = vec![];
        for (group, start_order) in groups.into_iter().zip(0..) {
            for JournalContainer { id, name, restart, was_running, started_at } in group {
                containers.push(AdoptedContainer {
                    last_start: starts.get(&id).cloned(),
                    restart: restart.value(),
                    id,
                    name,
                    was_running,
                    started_at,
                    start_order,
                    ..AdoptedContainer::default()
                });
            }
        }
        let volume =
            |name: VolumeName| (name.clone(), AdoptedVolume { docker_name: name.to_string(), replica: None });
        Self {
            node,
            stage,
            source,
            images,
            containers,
            volumes: volumes.into_iter().map(volume).collect(),
            neighbours: BTreeSet::new(),
            shared_volumes: BTreeMap::new(),
            paths: BTreeSet::new(),
            networks: BTreeSet::new(),
            deploy: None,
        }
    }
}

pub(super) fn names<'a>(projects: impl IntoIterator<Item = &'a ProjectName>) -> String {
    projects.into_iter().map(ProjectName::as_str).collect::<Vec<_>>().join(" ")
}

pub(super) fn listed<'a>(projects: impl IntoIterator<Item = &'a ProjectName>) -> String {
    projects.into_iter().map(ProjectName::as_str).collect::<Vec<_>>().join(" and ")
}

async fn read_journal(api: &Api, project: &ProjectName) -> Result<Adoption, CliError> {
    let id = secret_named(project, JOURNAL_SECRET)?;
    match serde_json::from_slice::<Journal>(api.secret_value(&id, None).await?.bytes().expose()) {
        Ok(journal) if journal.stage.is_unfinished() => Ok(journal.into()),
        _ => Err(CliError::new(Exit::Failed, "the record of an earlier adoption can't be read")
            .hint(format!("delete it with `mill secret delete {id}`"))),
    }
}

async fn write(api: &Api, request: RecordRequest) -> Result<(), CliError> {
    if !request.adoptions.is_empty() {
        api.call(RECORD, &(), &request).await?;
    }
    Ok(())
}
