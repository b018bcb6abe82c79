//! Defines the reasons for which a project can't be planned.

use std::io;

use mill_api::ClientError;
use mill_compose::Findings;
use mill_local::image::LocalFilesError;
use mill_model::{ProjectName, VolumeId, WorkloadName};
use thiserror::Error;

/// Failure to plan. The command line adds a hint and an exit code to each.
#[derive(Debug, Error)]
pub enum ProjectError {
    #[error(transparent)]
    Api(#[from] ClientError),
    /// `findings` has the cluster's complaints, at their places in the files that the user wrote.
    #[error("the cluster has refused the config")]
    InvalidConfig { source: ClientError, findings: Box<Findings> },
    #[error("`{own}` and `{other}` would be one project")]
    NameCollision {
        own: String,
        other: String,
        /// The name that both have in Mill.
        project: ProjectName,
        /// The directory from which the other one was deployed.
        directory: String,
    },

    #[error("`create`, `--no-start` and `--no-recreate` need Mill 0.3 on all nodes")]
    RunActionsUnsupported,
    /// `service` uses the network of `owner`, which neither runs nor is started.
    #[error("{service} can't be started")]
    NetworkOwnerDown { service: WorkloadName, owner: WorkloadName },

    /// The image would have to be built, and builds are turned off.
    #[error("the cluster has no image of {service}")]
    NotBuilt { service: WorkloadName },
    /// The image would have to be pulled, and pulls are turned off.
    #[error("there is no image {image} for {service}")]
    NoImage { image: String, service: String },
    #[error("it is unknown whether {image} was built on this machine")]
    UnknownImageOrigin { image: String, source: ClientError },

    #[error("`{from}` can't be uploaded")]
    Files { from: String, source: LocalFilesError },
    #[error("the project mounts too many files that aren't committed")]
    TooManyUncommittedFiles,
    #[error("failed to compute the digest of a file")]
    Digest(#[source] io::Error),
    #[error("failed to encode the server's files")]
    Encode(#[from] serde_json::Error),

    /// `name` is the volume's name in the file, and `id` the one that it would have in Mill.
    #[error("the external volume `{name}` doesn't exist{}", also_missing(others))]
    MissingExternalVolume { name: String, id: VolumeId, others: Vec<String> },
    #[error("only an admin can use `--move-data`")]
    MoveNeedsAdmin,
    #[error("`--data-from` is for staging and previews")]
    DataForProduction,
    #[error("the file defines no environment `{name}`")]
    UnknownEnvironment { name: String },
    #[error("{original} has no backup of a volume that {project} mounts")]
    NoBackup { original: ProjectName, project: ProjectName },
    #[error("{service} would be reachable before `{task}` has cleaned the data")]
    ReachableBeforeCleaning { service: WorkloadName, task: String },
}

fn also_missing(others: &[String]) -> String {
    if others.is_empty() { String::new() } else { format!("; also missing: {}", others.join(", ")) }
}
