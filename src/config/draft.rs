//! A project as it was read, each thing with its place: what the rules look at.
//!
//! What couldn't be read is left out or [`ErrorGuaranteed`]; only a draft without complaints becomes a spec.

use std::num::NonZeroU16;
use std::time::Duration;

use mill_model::image::ImageRef;
use mill_model::isolation::Callers;
use mill_model::names::{PortName, ProjectName, VolumeName, WorkloadName};
use mill_model::ports::Protocol;
use mill_model::resources::{Bytes, Millicores, Resources};
use mill_model::route::{self, PublishedPort};
use mill_model::spec::{
    AutoUpdate, BackupPolicy, ContainerOptions, OnFailure, Overlap, Place, StandbyPolicy, Stop, UpdateOrder,
    defaults,
};
use mill_model::status_codes::StatusCodes;
use mill_model::template::{Part, Template};

use crate::options::Lists;
use crate::raw_diagnostic::ErrorGuaranteed;
use crate::span::{Span, Spanned};

#[derive(Debug, Clone)]
pub(crate) struct Project {
    pub(crate) name: Result<ProjectName, ErrorGuaranteed>,
    pub(crate) workloads: Vec<Workload>,
}

/// A service or a task.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    pub(crate) name: Result<Spanned<WorkloadName>, ErrorGuaranteed>,
    /// Its name, or the word `service` or `task`.
    pub(crate) span: Span,
    pub(crate) container: Container,
    pub(crate) kind: Kind,
    pub(crate) place: Vec<Spanned<Place>>,
    pub(crate) depends_on: Vec<Spanned<WorkloadName>>,
    pub(crate) conditions: DependencyConditions,
}

/// The dependencies that have `until="started"`, `required=#false` or `restart=#true`.
#[derive(Debug, Clone, Default)]
pub(crate) struct DependencyConditions {
    pub(crate) awaits_start: Vec<WorkloadName>,
    pub(crate) optional_dependencies: Vec<WorkloadName>,
    pub(crate) restarts_with: Vec<WorkloadName>,
}

#[derive(Debug, Clone)]
pub(crate) enum Kind {
    Service(Box<Service>),
    Task(Task),
}

#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub(crate) replicas: Spanned<u32>,
    pub(crate) per_node: bool,
    pub(crate) availability: Option<mill_model::availability::Availability>,
    pub(crate) disposable: Vec<Spanned<String>>,
    pub(crate) may_end: bool,
    pub(crate) keeps_image_volumes: bool,
    pub(crate) health: Option<Health>,
    pub(crate) routes: Vec<Route>,
    pub(crate) listen: Vec<Spanned<PublishedPort>>,
    pub(crate) allow: Vec<Spanned<Callers>>,
    pub(crate) aliases: Vec<Spanned<String>>,
    pub(crate) update: Update,
    pub(crate) auto_update: Option<Spanned<AutoUpdate>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) timeout: Duration,
    pub(crate) schedule: Option<String>,
    pub(crate) time_zone: Option<String>,
    pub(crate) overlap: Overlap,
    pub(crate) on_deploy: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) image: Result<Spanned<ImageRef>, ErrorGuaranteed>,
    pub(crate) entrypoint: Option<Argv>,
    pub(crate) command: Option<Argv>,
    pub(crate) env: Vec<Variable>,
    pub(crate) cpu: Amount<Millicores>,
    pub(crate) memory: Amount<Bytes>,
    pub(crate) disk: Option<Spanned<Bytes>>,
    pub(crate) ports: Vec<Port>,
    /// Not all of its ports could be read: one that isn't there is no news.
    pub(crate) ports_broken: Option<ErrorGuaranteed>,
    /// The field that leads to the image's main port, since the file names none.
    pub(crate) image_port: Option<Span>,
    pub(crate) volumes: Vec<Volume>,
    pub(crate) secrets: Vec<SecretFile>,
    pub(crate) stop: Stop,
    pub(crate) options: ContainerOptions,
    pub(crate) lists: Lists,
    pub(crate) directories: Vec<Directory>,
}

impl Container {
    /// The backups of its volumes and directories.
    pub(crate) fn backups(&self) -> impl Iterator<Item = &Spanned<BackupPolicy>> {
        let of_directories = self.directories.iter().map(|directory| &directory.backup);
        self.volumes.iter().map(|volume| &volume.backup).chain(of_directories).flatten()
    }
}

/// A `mount` that has a `volume`.
#[derive(Debug, Clone)]
pub(crate) struct Directory {
    pub(crate) name: Spanned<VolumeName>,
    pub(crate) source: String,
    pub(crate) backup: Option<Spanned<BackupPolicy>>,
}

/// A resource as the file names it.
#[derive(Debug, Clone)]
pub(crate) struct Amount<T> {
    pub(crate) ceiling: Option<Spanned<T>>,
    pub(crate) reserve: Option<Spanned<T>>,
}

impl<T: Copy> Amount<T> {
    pub(crate) fn ceiling(&self) -> Option<T> {
        self.ceiling.as_ref().map(|ceiling| ceiling.value)
    }

    /// The value that is reserved, if the file names any.
    pub(crate) fn reserved(&self) -> Option<&Spanned<T>> {
        self.reserve.as_ref().or(self.ceiling.as_ref())
    }
}

/// A program and its arguments.
#[derive(Debug, Clone)]
pub(crate) struct Argv {
    pub(crate) words: Vec<TemplateText>,
}

/// A text with references, and where these are.
#[derive(Debug, Clone)]
pub(crate) struct TemplateText {
    pub(crate) template: Template,
    pub(crate) references: Vec<Spanned<Part>>,
    pub(crate) span: Span,
}

#[derive(Debug, Clone)]
pub(crate) struct Variable {
    pub(crate) name: Spanned<String>,
    pub(crate) value: TemplateText,
}

#[derive(Debug, Clone)]
pub(crate) struct Port {
    pub(crate) name: Option<Spanned<PortName>>,
    pub(crate) number: Spanned<NonZeroU16>,
    pub(crate) protocol: Protocol,
}

#[derive(Debug, Clone)]
pub(crate) struct Health {
    pub(crate) probe: Probe,
    pub(crate) interval: Option<Duration>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) retries: Option<u32>,
    pub(crate) start_period: Option<Duration>,
    pub(crate) on_failure: OnFailure,
    pub(crate) span: Span,
}

/// Question of a health check. That of an image isn't known yet.
#[derive(Debug, Clone)]
pub(crate) enum Probe {
    Http { path: TemplateText, port: NonZeroU16, host: Option<String>, status: StatusCodes },
    Tcp { port: NonZeroU16 },
    Exec { command: Vec<TemplateText> },
    Grpc { port: NonZeroU16 },
    Image { is_optional: bool },
}

#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) value: route::Route,
    pub(crate) span: Span,
    /// The secret that `basic-auth` names.
    pub(crate) users: Option<Spanned<String>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Volume {
    pub(crate) name: Spanned<VolumeName>,
    pub(crate) path: Spanned<String>,
    pub(crate) kind: Result<VolumeKind, ErrorGuaranteed>,
    pub(crate) read_only: bool,
    pub(crate) shared: bool,
    pub(crate) copy: Option<bool>,
    pub(crate) subpath: Option<String>,
    pub(crate) cloud: bool,
    pub(crate) backup: Option<Spanned<BackupPolicy>>,
    pub(crate) standby: Option<Spanned<StandbyPolicy>>,
}

#[derive(Debug, Clone)]
pub(crate) enum VolumeKind {
    Persistent { size: Option<Bytes> },
    Ephemeral { size: Option<Bytes> },
    Nfs { source: Spanned<String> },
}

#[derive(Debug, Clone)]
pub(crate) struct SecretFile {
    pub(crate) name: Spanned<String>,
    pub(crate) path: Spanned<String>,
    pub(crate) owner: Option<String>,
    pub(crate) mode: u32,
}

#[derive(Debug, Clone)]
pub(crate) struct Update {
    pub(crate) parallel: Spanned<u32>,
    pub(crate) order: Option<Spanned<UpdateOrder>>,
    pub(crate) deadline: Duration,
    pub(crate) canary: Option<Spanned<u32>>,
    pub(crate) promote_after: Option<Spanned<Duration>>,
    pub(crate) monitor: Option<Duration>,
}

impl Workload {
    /// "service" or "task".
    pub(crate) const fn what(&self) -> &'static str {
        match self.kind {
            Kind::Service(_) => "service",
            Kind::Task(_) => "task",
        }
    }

    pub(crate) fn service(&self) -> Option<&Service> {
        match &self.kind {
            Kind::Service(service) => Some(service),
            Kind::Task(_) => None,
        }
    }

    /// Every reference in it.
    pub(crate) fn references(&self) -> impl Iterator<Item = &Spanned<Part>> {
        let container = &self.container;
        let argv = container.entrypoint.iter().chain(&container.command).flat_map(|argv| &argv.words);
        let env = container.env.iter().map(|variable| &variable.value);
        let probe = self.service().and_then(|service| Some(&service.health.as_ref()?.probe));
        let health = match probe {
            Some(Probe::Http { path, .. }) => std::slice::from_ref(path),
            Some(Probe::Exec { command }) => command.as_slice(),
            _ => &[],
        };
        argv.chain(env).chain(health).flat_map(|templated| &templated.references)
    }
}

impl Container {
    pub(crate) fn reserved(&self) -> Resources {
        Resources {
            cpu: self.cpu.reserved().map_or(defaults::RESERVATION.cpu, |cpu| cpu.value),
            memory: self.memory.reserved().map_or(defaults::RESERVATION.memory, |memory| memory.value),
        }
    }

    pub(crate) fn persistent_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.iter().filter(|volume| matches!(volume.kind, Ok(VolumeKind::Persistent { .. })))
    }
}

impl Port {
    /// Its name, else its number: how people and references call it.
    pub(crate) fn label(&self) -> String {
        self.name.as_ref().map_or_else(|| self.number.value.to_string(), |name| name.value.to_string())
    }
}
