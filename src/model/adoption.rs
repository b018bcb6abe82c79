//! Defines the record of a project that was taken over from a node's Docker Engine.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::VolumeName;
use crate::volume::ReplicaPath;
use crate::{DeployId, Digest, ImageRef, NodeName, ProjectName, WorkloadName};

/// Largest request for the records of one switch, as JSON. It fits 500 containers, and bounds a log entry.
pub const ADOPTIONS_BYTES_MAX: usize = 256 << 10;

/// New records by their projects. `None` deletes one.
pub type AdoptionChanges = BTreeMap<ProjectName, Option<Adoption>>;

/// A project's move from Docker to Mill, with all that the way back needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Adoption {
    /// The node of the Docker Engine.
    pub node: NodeName,
    /// The step that has begun last.
    pub stage: AdoptionStage,
    /// The other projects of the same switch.
    pub neighbours: BTreeSet<ProjectName>,
    /// The files from which Docker ran it.
    pub source: ComposeSource,
    /// The images that Docker ran.
    pub images: BTreeMap<WorkloadName, ImageRef>,
    /// The volumes that are copied, by their names in Mill.
    pub volumes: BTreeMap<VolumeName, AdoptedVolume>,
    /// The node's directories that hold the volumes which several projects use, by their names in Docker.
    pub shared_volumes: BTreeMap<String, String>,
    /// The node's paths that Docker's and Mill's containers both mount.
    pub paths: BTreeSet<String>,
    /// The networks of Docker's containers. They are blocked while Mill runs the project.
    pub networks: BTreeSet<String>,
    /// Docker's containers as they were found, each after its dependencies.
    pub containers: Vec<AdoptedContainer>,
    /// The deploy that has opened the ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploy: Option<DeployId>,
}

/// The steps of an adoption, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdoptionStage {
    /// Volumes are copied, and Docker is untouched.
    Copying,
    /// Docker's containers stop and Mill's start, but no client reaches those.
    Switching,
    /// Clients may have changed Mill's data, so it must not be replaced any more.
    Publishing,
    /// The adoption is complete.
    Adopted,
    /// Mill's containers stop, and Docker's volumes get their data.
    Returning,
    /// Docker has the newest data.
    Returned,
}

/// The options with which Compose has started a project.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct ComposeSource {
    /// The project's name in Docker.
    pub name: String,
    /// The project's directory on the node.
    pub directory: String,
    /// The absolute paths of its Compose files.
    pub files: Vec<String>,
    /// Those of `--env-file`.
    pub env_files: Vec<String>,
    /// The services that were running.
    pub services: BTreeSet<String>,
    /// The value of `--docker-socket`, which later deploys keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_socket: Option<String>,
    /// The names of the variables that came from a shell.
    pub variables: BTreeSet<String>,
    /// The digests of its Compose files. A deploy reads a stored copy of one only if its digest is among these.
    pub digests: BTreeSet<Digest>,
}

/// The volume of Docker that one of Mill's is a copy of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AdoptedVolume {
    /// Its name in Docker.
    pub docker_name: String,
    /// Present for an anonymous volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<ReplicaPath>,
}

/// A container of Docker.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AdoptedContainer {
    /// Its ID in Docker.
    pub id: String,
    /// Its name in Docker.
    pub name: String,
    /// Its service, as the files spell it.
    pub service: String,
    /// Its restart policy, as `docker update --restart` takes it.
    pub restart: String,
    /// True if it was running.
    pub was_running: bool,
    /// The time of its last start before the adoption, as Docker writes it.
    pub started_at: String,
    /// The same time as it was read after all containers had stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_start: Option<String>,
    /// Containers with a higher number stop earlier, and start later.
    pub start_order: u32,
    /// The exposed TCP ports on which it listened.
    pub ports: BTreeSet<u16>,
}

impl AdoptionStage {
    /// Returns true while only `mill adopt` may deploy the project.
    pub const fn is_unfinished(self) -> bool {
        matches!(self, Self::Copying | Self::Switching | Self::Publishing)
    }

    /// Returns true once `mill adopt --undo` has begun.
    pub const fn is_undone(self) -> bool {
        matches!(self, Self::Returning | Self::Returned)
    }
}

impl Adoption {
    /// Returns the command that gives the project and its neighbours back to Docker.
    pub fn undo_command(&self, project: &ProjectName) -> String {
        format!("mill adopt --undo {}", self.group(project))
    }

    /// Returns the names of all projects of its switch, as a command takes them.
    pub fn group(&self, project: &ProjectName) -> String {
        let all: BTreeSet<&str> = self.neighbours.iter().chain([project]).map(ProjectName::as_str).collect();
        Vec::from_iter(all).join(" ")
    }

    /// Returns true if a container of Docker, which was last started at this time, has run since the adoption stopped it.
    pub fn has_run_since(&self, id: &str, started_at: &str) -> bool {
        // Go's zero time stands for a container that has never started.
        !started_at.starts_with("0001-")
            && !self
                .containers
                .iter()
                .any(|saved| saved.id == id && saved.last_start.as_deref() == Some(started_at))
    }
}
