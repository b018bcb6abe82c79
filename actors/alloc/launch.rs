//! A container's launch, made from what is assigned.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mill_alloc::Assignment;
use mill_alloc::env::{PortView, TemplateContext, TemplateError};
use mill_drivers_runtime::containers::{Launch, Mount, PrivateFile, Seed};
use mill_drivers_runtime::images::PullError;
use mill_drivers_storage::volumes::VolumeError;
use mill_drivers_system::error_chain;
use mill_model::ports::MappedPort;
use mill_model::spec::{NetworkMode, SecretFile};
use mill_model::{ContainerName, DecryptedSecrets, ExecError, Failure, NodeName, Pin, SecretUseError};
use thiserror::Error;

use super::network::ContainerNetwork;
use crate::plane_link::OutputPipes;

/// Error of preparing a container's start. A deploy refuses all of these before anything changes.
#[derive(Debug, Clone, Error)]
pub(super) enum LaunchError {
    #[error(transparent)]
    Unfillable(#[from] TemplateError),
    #[error("its image can't be read")]
    Image(#[source] Box<PullError>),
    #[error("volume `{name}` can't be mounted")]
    Volume { name: String, source: VolumeError },
    #[error("volume `{name}` can't be created: {cause}")]
    NotCreated { name: String, cause: String },
    #[error("its writable layer can't be created")]
    Layer(#[source] VolumeError),
    #[error("the build cache can't be opened")]
    BuildCache(#[source] std::sync::Arc<std::io::Error>),
    #[error(
        "its node has no free address in the container network; a node has 1,021, and a /16 is enough for 64 nodes"
    )]
    NoAddress,
    #[error("the service whose network it uses has no replica on its node")]
    NoOwner,
}

impl From<LaunchError> for Failure {
    fn from(error: LaunchError) -> Self {
        let unusable = |secret: &Pin, why: &str| Self::SecretUnavailable {
            secret: Box::new(secret.clone()),
            detail: format!("{why}, and only a file can hold it"),
        };
        match &error {
            LaunchError::Unfillable(TemplateError::Secret(SecretUseError::NotText { pin })) => {
                unusable(pin, "it isn't text")
            }
            LaunchError::Unfillable(TemplateError::Secret(SecretUseError::Nul { pin })) => {
                unusable(pin, "it has a NUL in it")
            }
            _ => Self::Runtime { detail: error_chain(&error) },
        }
    }
}

/// Returns the facts that this node knows about an alloc.
pub(super) fn facts<'a>(
    assignment: &'a Assignment,
    node: &'a NodeName,
    secrets: &'a DecryptedSecrets,
) -> TemplateContext<'a> {
    TemplateContext { alloc: &assignment.alloc, index: assignment.index, node, secrets }
}

/// A failed start without the secrets that it was tried with: what is said of it is replicated and shown.
pub(super) fn covered(failure: Failure, secrets: &DecryptedSecrets) -> Failure {
    match failure {
        Failure::NoSuchCommand { command, reason } => Failure::NoSuchCommand {
            command: secrets.redact(&command),
            reason: reason.map(|why| Box::new(ExecError { detail: secrets.redact(&why.detail), ..*why })),
        },
        Failure::Runtime { detail } => Failure::Runtime { detail: secrets.redact(&detail) },
        other => other,
    }
}

/// Inputs of a container that don't come from its image.
pub(super) struct LaunchInputs<'a> {
    pub(super) pipes: OutputPipes,
    pub(super) mounts: Vec<Mount>,
    pub(super) seeds: BTreeMap<String, Seed>,
    /// Directory for what it writes outside of them; `None`: the node's disk has room for it.
    pub(super) layer: Option<PathBuf>,
    /// Paths of the node that it may mount.
    pub(super) mount_roots: &'a [String],
    pub(super) private_paths: &'a [PathBuf],
    pub(super) network: ContainerNetwork,
    /// Secrets that only this container receives.
    pub(super) secrets: &'a DecryptedSecrets,
    /// The expiry of its lease, if it holds one.
    pub(super) lease: Option<tokio::time::Instant>,
}

/// A launch that leaves nothing in memory of the secrets that were filled in, however its start ends.
pub(super) struct LaunchWithSecrets(Launch);

impl std::ops::Deref for LaunchWithSecrets {
    type Target = Launch;
    fn deref(&self) -> &Launch {
        &self.0
    }
}

impl Drop for LaunchWithSecrets {
    fn drop(&mut self) {
        self.0.wipe();
    }
}

pub(super) fn launch(
    name: &ContainerName,
    assignment: &Assignment,
    node: &NodeName,
    ports: &[MappedPort],
    outside: LaunchInputs<'_>,
) -> Result<LaunchWithSecrets, LaunchError> {
    let spec = &assignment.container;
    let ContainerNetwork { address, resolver, mapping, attachment, owner } = outside.network;
    let needs_port = spec.options.network.mode == NetworkMode::Mapped && mapping.is_none();
    let told = match (needs_port, spec.follows_docker()) {
        (true, _) => PortView::Mapped,
        (false, true) => PortView::Unset,
        (false, false) => PortView::Declared,
    };
    let unmapped: Vec<_> = spec.ports.iter().map(|port| MappedPort::new(port.clone(), port.number)).collect();
    let ports = if spec.options.network.mode == NetworkMode::Mapped { ports } else { &unmapped };
    let facts = facts(assignment, node, outside.secrets);
    let file = |file: &SecretFile| {
        let bytes = outside.secrets.bytes(&file.name).map_err(TemplateError::from)?.expose().clone();
        Ok::<_, LaunchError>(PrivateFile {
            path: file.path.clone(),
            bytes,
            owner: file.owner.clone(),
            mode: file.mode,
        })
    };
    let argv = |templates: &Option<Vec<_>>| templates.as_deref().map(|argv| facts.fill_all(argv)).transpose();
    Ok(LaunchWithSecrets(Launch {
        entrypoint: argv(&spec.entrypoint)?,
        command: argv(&spec.command)?,
        env: facts.env(&spec.env, ports, told)?,
        default_port: spec.only_port().filter(|_| told == PortView::Unset),
        confidential: !outside.secrets.is_empty(),
        files: spec.secrets.iter().map(file).collect::<Result<_, _>>()?,
        resources: spec.reservation(),
        ceilings: spec.ceilings(),
        layer: outside.layer,
        options: spec.options.clone(),
        mounts: outside.mounts,
        subpaths: spec.volumes.iter().filter_map(|it| Some((it.path.clone(), it.subpath.clone()?))).collect(),
        seeds: outside.seeds,
        mount_roots: outside.mount_roots.to_vec(),
        private_paths: outside.private_paths.to_vec(),
        cdi_devices: assignment.devices.clone(),
        stop_signal: spec.stop.signal.clone(),
        labels: labels(assignment),
        stdout: outside.pipes.stdout,
        stderr: outside.pipes.stderr,
        hostname: assignment.hostname(),
        address,
        resolver,
        mapping,
        attachment,
        network_of: owner,
        lease: outside.lease,
        ..Launch::new(name.clone(), spec.image.clone())
    }))
}

/// For people with `ctr`: Mill itself goes by the name.
fn labels(assignment: &Assignment) -> BTreeMap<String, String> {
    [
        ("mill.workload", assignment.workload.to_string()),
        ("mill.index", assignment.index.to_string()),
        ("mill.spec", assignment.hash.to_string()),
        ("mill.deploy", assignment.deploy.to_string()),
    ]
    .map(|(label, value)| (label.to_owned(), value))
    .into()
}
