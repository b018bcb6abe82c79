//! Defines the assignment: the description of an alloc that a node has to run.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::time::Duration;

use mill_model::hostname::hostname;
use mill_model::names::VolumeName;
use mill_model::ports::{Port, Protocol};
use mill_model::spec::{ContainerSpec, HealthCheck, OnFailure, ServiceSpec, defaults};
use mill_model::time::human;
use mill_model::{AllocId, DeployId, Failure, SpecHash, Timestamp, Workload};
use serde::{Deserialize, Serialize};

/// One alloc as the leader assigns it. Never changes: another version is another alloc.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub alloc: AllocId,
    pub workload: Workload,
    /// The replica's number, from 0.
    pub index: u32,
    /// Kind of workload: a service runs for ever, a task to its end.
    pub kind: Kind,
    /// Hash of the spec that it runs.
    pub hash: SpecHash,
    /// Spec of the container, with the image pinned.
    pub container: ContainerSpec,
    /// Address of its service. `None` for a task, and from leaders of earlier versions: undeclared ports then stay private.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
    /// Its own address in private mode, or that of its owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_address: Option<Ipv4Addr>,
    /// Of a sidecar: the alloc whose network it uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_of: Option<AllocId>,
    /// Devices of the node that it has for itself, as `KIND=NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Stamps of its persistent volumes, and of its directories that were restored. Volumes of earlier versions have none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stamps: BTreeMap<VolumeName, Timestamp>,
    /// The earlier alloc in whose directory its writable layer is. `None`: it has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer_of: Option<AllocId>,
    /// The replica whose files its empty anonymous volumes start with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeded_from: Option<Box<Predecessor>>,
    /// The request that a routed replica without a health check must answer before it is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_request: Option<FirstRequest>,
    /// The deploy that placed it.
    pub deploy: DeployId,
    /// True if no two replicas may run at the same time: they would write to one place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_alone: bool,
    /// True if it is a replica that isn't started again when it exits with 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_end: bool,
    /// Failures in a row of the alloc that this one succeeds: the backoff goes with it, so that a bad image
    /// doesn't race around the cluster.
    pub failures: u32,
}

/// An HTTP request whose answer may have any status. Servers such as gunicorn open their port before they load the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstRequest {
    pub port: NonZeroU16,
    /// `None` for a route with a wildcard.
    pub host: Option<String>,
    pub path: String,
}

impl FirstRequest {
    /// Returns a request like those that the service's first HTTP/1 route forwards. `None` if the service needs none.
    pub fn of(service: &ServiceSpec) -> Option<Self> {
        let route = service.routes.iter().find(|route| route.rules.redirect.is_none() && !route.h2c)?;
        service.health.is_none().then(|| Self {
            port: route.port,
            host: (!route.host.contains('*')).then(|| route.host.clone()),
            path: if route.rules.strip_prefix { "/".to_owned() } else { route.path.clone() },
        })
    }
}

/// A stopped replica whose files are still on the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// The alloc in whose directory the files are.
    pub layer_owner: AllocId,
    pub container: ContainerSpec,
}

/// Kinds of workload, with what only one of them has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Kind {
    /// Restarted whenever it ends.
    Service {
        /// Health check from the config. `None` if health is derived from the running container or from its port.
        health: Option<HealthCheck>,
    },
    Task {
        /// After this it is stopped and counts as failed.
        #[serde(with = "human")]
        timeout: Duration,
    },
}

/// Condition under which an alloc becomes healthy for the first time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness<'a> {
    /// Its check succeeds, and goes on succeeding.
    Probe(&'a HealthCheck),
    /// One of the TCP ports among these accepts, once. With a [`FirstRequest`], that is answered instead.
    Port(&'a [Port]),
    /// It has run for `Timings::healthy_after`.
    Age,
    /// Nothing: tasks aren't healthy, they end.
    Never,
}

impl Assignment {
    /// Returns true for a task, which runs to its end once.
    pub const fn is_task(&self) -> bool {
        matches!(self.kind, Kind::Task { .. })
    }

    /// The host name of its containers.
    pub fn hostname(&self) -> String {
        hostname(&self.container, &self.workload.name, self.index, self.layer_owner())
    }

    /// The alloc in whose directory its writable layer is.
    pub fn layer_owner(&self) -> &AllocId {
        self.layer_of.as_ref().unwrap_or(&self.alloc)
    }

    /// Returns true if the alloc has directories or mounts by its config that go when it ends.
    pub fn has_scratch(&self) -> bool {
        self.container.disk.is_some()
            || self.container.options.keep_writes
            || self.container.volumes.iter().any(|volume| !volume.is_persistent())
    }

    pub(crate) fn readiness(&self) -> Readiness<'_> {
        let Kind::Service { health } = &self.kind else { return Readiness::Never };
        if let Some(health) = health {
            return Readiness::Probe(health);
        }
        // A UDP port accepts nothing that could be asked.
        match self.container.ports.iter().find(|port| port.protocol == Protocol::Tcp) {
            None => Readiness::Age,
            Some(_) if self.container.follows_docker() => Readiness::Port(&self.container.ports),
            Some(first) => Readiness::Port(std::slice::from_ref(first)),
        }
    }

    /// Returns the time after a start before which no failed check counts.
    pub(crate) fn first_counted_failure(&self) -> Duration {
        match self.readiness() {
            Readiness::Probe(health) => health.start_period.max(health.interval),
            _ => defaults::HEALTH_START_PERIOD,
        }
    }

    /// Returns true if it is started again when its checks have failed too often.
    pub(crate) fn restarts_when_unhealthy(&self) -> bool {
        !matches!(self.readiness(), Readiness::Probe(health) if health.on_failure == OnFailure::NoTraffic)
    }

    /// Returns true if a replica isn't restarted after this failure, which follows `earlier` ones.
    pub(crate) fn is_last_failure(&self, failure: &Failure, earlier: u32) -> bool {
        let Some(most) = self.container.options.max_restarts else { return false };
        // A reboot uses up no restart.
        failure.is_crash() && earlier >= most || *failure == Failure::NodeDown && most == 0
    }
}
