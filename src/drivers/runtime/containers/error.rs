//! Defines the errors of starting and controlling containers.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mill_drivers_network::datapath::DatapathError;
use mill_drivers_system::cgroups::CgroupError;
use mill_drivers_system::error_chain;
use mill_model::{ContainerName, ExecError, ExecErrorKind, Failure, ImageRef};
use thiserror::Error;

use super::oci::SpecError;
use crate::cdi::UnknownDevice;
use crate::containerd::RuntimeError;
use crate::images::PullError;

/// Error of starting a container.
#[derive(Debug, Clone, Error)]
pub enum StartError {
    #[error(
        "the node hasn't loaded the AppArmor profile `{name}`; load it with `apparmor_parser`, or remove the option"
    )]
    NoProfile { name: String },
    /// It wasn't pulled, or was collected meanwhile.
    #[error("`{image}` isn't on this node")]
    NoImage {
        /// As asked for.
        image: ImageRef,
    },
    #[error("the image with the files for {path} can't be mounted")]
    FileImage { path: String, source: Arc<io::Error> },
    /// The image has no such program, or it can't be executed.
    #[error("`{command}` can't be run: {reason}")]
    NoSuchCommand {
        /// The program, as the config or the image names it.
        command: String,
        reason: ExecError,
    },
    /// The image has no such user or group.
    #[error("the image has no user `{user}`")]
    NoSuchUser {
        /// As the config or image names it.
        user: String,
    },
    /// The node has no such device.
    #[error("the node has no device `{path}`")]
    NoSuchDevice {
        /// As the config names it.
        path: String,
    },
    #[error("{path} of the node can't be mounted")]
    NodePath { path: String, source: Arc<io::Error> },
    #[error("the subpath `{subpath}` of the volume at {path} can't be mounted")]
    Subpath { subpath: String, path: String, source: Arc<io::Error> },
    #[error(transparent)]
    Cdi(#[from] UnknownDevice),
    #[error("the container's runtime spec can't be built")]
    Spec(#[from] SpecError),
    /// The image's record or config is unusable.
    #[error("the image can't be used")]
    Image(#[source] Box<PullError>),
    /// The image has links where files are to be mounted.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// The image's files can't be looked into.
    #[error("the image's files can't be inspected ({doing})")]
    Rootfs {
        doing: &'static str,
        /// The system's word.
        source: Arc<io::Error>,
    },
    #[error(
        "the empty volume at {path} can't get its owner and the image's files (`copy=#false` leaves the files out)"
    )]
    Volume { path: String, source: Arc<io::Error> },
    /// The directory for the container's own layer can't be made.
    #[error("the container's writable layer can't be stored at {path}")]
    Layer {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    #[error("the container's own {path} can't be written")]
    Etc {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    #[error("the container's command can't be written to {path}")]
    Memory {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// Its first process didn't come to its program.
    #[error("its first process failed: {said}")]
    Unprepared {
        /// Its own words.
        said: String,
    },
    /// A leftover of the same name can't be removed.
    #[error("the leftover container `{name}` can't be removed")]
    Leftover { name: ContainerName, source: Box<ContainerError> },
    #[error("the start was cancelled: {0}")]
    CalledOff(Failure),
    /// The kernel doesn't map its ports.
    #[error("its ports can't be mapped")]
    Datapath(#[from] DatapathError),
    #[error("its network can't be set up")]
    Network(#[source] DatapathError),
    #[error("it can't join the network of {name}")]
    NetworkOwner { name: ContainerName, source: Box<ContainerError> },
    /// containerd or runc failed.
    #[error("the runtime can't start the container")]
    Runtime(#[from] RuntimeError),
}

/// Error caused by links in an image that prevent a container from starting.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TargetError {
    /// A directory of the system is a link.
    #[error(
        "the image's `{path}` is a link to `{target}`, and the runtime would write there on the node: build the image \
         with a directory at `{path}`"
    )]
    Link {
        path: String,
        /// Target of the link, as written in the image.
        target: String,
    },
    /// Something is to be mounted where a link leads to the system's own files.
    #[error(
        "links in the image lead `{path}` to `{place}`, and the runtime would write its own files into what is mounted \
         there: mount it at another path, or build the image without these links"
    )]
    System {
        /// The mount's path.
        path: String,
        place: String,
    },
}

impl StartError {
    /// Returns true if a retry can't help until the config or the image is changed.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NoSuchCommand { .. } | Self::NoSuchUser { .. } | Self::Spec(_) | Self::Target(_) => true,
            Self::Image(error) => error.is_permanent(),
            Self::NoImage { .. }
            | Self::NoSuchDevice { .. }
            | Self::NoProfile { .. }
            | Self::NodePath { .. }
            | Self::Subpath { .. }
            | Self::FileImage { .. }
            | Self::Cdi(_)
            | Self::Rootfs { .. }
            | Self::Volume { .. }
            | Self::Layer { .. }
            | Self::Etc { .. }
            | Self::Memory { .. }
            | Self::Unprepared { .. }
            | Self::Leftover { .. }
            | Self::CalledOff(_)
            | Self::Datapath(_)
            | Self::Network(_)
            | Self::NetworkOwner { .. }
            | Self::Runtime(_) => false,
        }
    }
}

impl From<&StartError> for Failure {
    fn from(error: &StartError) -> Self {
        match error {
            StartError::NoSuchCommand { command, reason } => Self::NoSuchCommand {
                command: command.clone(),
                reason: (reason.kind != ExecErrorKind::NotFound).then(|| Box::new(reason.clone())),
            },
            StartError::NoSuchUser { user } => Self::NoSuchUser { user: user.clone() },
            StartError::CalledOff(failure) => failure.clone(),
            StartError::Spec(error @ SpecError::NoCommand) => Self::NoSuchCommand {
                command: String::new(),
                reason: Some(Box::new(ExecError { kind: ExecErrorKind::Unnamed, detail: error.to_string() })),
            },
            // The config was checked before: what can't be used comes from the image.
            StartError::Spec(_) | StartError::Target(_) => Self::NoSuchImage { detail: error_chain(error) },
            StartError::NoImage { .. } => Self::PullFailed { detail: error_chain(error) },
            StartError::Image(error) => Self::from(error.as_ref()),
            _ => Self::Runtime { detail: error_chain(error) },
        }
    }
}

/// Error of an action on a container.
#[derive(Debug, Clone, Error)]
pub enum ContainerError {
    /// There is none of that name, or it has ended.
    #[error("there is no container `{name}`")]
    NotFound { name: ContainerName },
    /// The user, a variable or the working directory of a program to execute is invalid.
    #[error("{0}")]
    BadOverride(String),
    /// The program to execute in it isn't there, or can't be executed.
    #[error("`{command}` can't be run in the container: {reason}")]
    NoSuchCommand { command: String, reason: ExecError },
    #[error("`{command}` can't be run in the container: {said}")]
    Unprepared {
        command: String,
        /// Its own words.
        said: String,
    },
    #[error("the node has no statically linked busybox")]
    NoTools,
    #[error("the node's tools can't be put into the container")]
    Tools(#[source] Arc<io::Error>),
    /// The executed program was killed at its deadline.
    #[error("`{command}` ran longer than {} s and was killed", after.as_secs_f64())]
    ExecDeadline { command: String, after: Duration },
    /// A FIFO for an executed program's output can't be made.
    #[error("the output pipe {path} for a command in the container can't be created")]
    Fifo {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// runc's state, or Mill's own of a container, can't be read or removed.
    #[error("the state of containers at {path} can't be used")]
    State {
        path: PathBuf,
        /// The system's word.
        source: Arc<io::Error>,
    },
    /// The cgroup can't be read or removed.
    #[error("the container's cgroup can't be used")]
    Cgroup(#[from] CgroupError),
    /// It can't be said whose ports are mapped, or they can't be taken away.
    #[error("the container's mapped ports can't be used")]
    Datapath(#[from] DatapathError),
    #[error("not all processes of `{name}` are frozen")]
    NotFrozen { name: ContainerName },
    /// It was killed and doesn't end.
    #[error("`{name}` was killed and hasn't ended within {} s", after.as_secs_f64())]
    WontDie { name: ContainerName, after: Duration },
    /// containerd or runc failed.
    #[error("the runtime failed")]
    Runtime(#[from] RuntimeError),
}

impl ContainerError {
    /// Returns true if the container doesn't exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }
}
