//! Defines the parts of a Compose project that stay out of a cluster, because they are meant for development.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::route::PublishedPort;
use crate::{ProjectSpec, WorkloadName};

/// The default ports of SQL Server, Oracle, etcd, MySQL, NATS, PostgreSQL, RabbitMQ, CouchDB, Qdrant, Redis, PgBouncer, Neo4j,
/// InfluxDB, Cassandra, Kafka, Elasticsearch, Memcached, CockroachDB and MongoDB.
const DATABASE_PORTS: [u16; 19] = [
    1433, 1521, 2379, 3306, 4222, 5432, 5672, 5984, 6333, 6379, 6432, 7687, 8086, 9042, 9092, 9200, 11211,
    26257, 27017,
];

/// A user's answers for a project. They apply to every later deploy, until the project is purged.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployChoices {
    /// Ports that aren't published, although the files say so: `db:5432`.
    #[schemars(with = "BTreeSet<String>")]
    pub closed_ports: BTreeSet<ServicePort>,
    /// Ports that are published on purpose.
    #[schemars(with = "BTreeSet<String>")]
    pub open_ports: BTreeSet<ServicePort>,
    /// True if `compose.override.yaml` is read only when the command line names it.
    pub skips_override: bool,
    /// The same for `.env`.
    pub skips_env_file: bool,
}

/// A port of a service's containers. Its number on the nodes may differ between checkouts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServicePort {
    pub service: WorkloadName,
    pub port: NonZeroU16,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("expected a service and its container's port, such as db:5432")]
pub struct ServicePortError;

impl DeployChoices {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn close_ports(&self, spec: &mut ProjectSpec) {
        for service in &mut spec.services {
            service
                .listen
                .retain(|published| !self.closed_ports.contains(&ServicePort::of(&service.name, published)));
        }
    }

    /// Returns the ports that anyone can reach, and that no user has opened or closed.
    pub fn unconfirmed_ports(&self, spec: &ProjectSpec) -> BTreeSet<ServicePort> {
        let public =
            ServicePort::all(spec).filter(|(_, published)| is_public(published)).map(|(port, _)| port);
        public.filter(|port| !self.open_ports.contains(port) && !self.closed_ports.contains(port)).collect()
    }
}

impl ServicePort {
    /// Lists a project's published ports.
    pub fn all(spec: &ProjectSpec) -> impl Iterator<Item = (Self, &PublishedPort)> {
        spec.services.iter().flat_map(|service| {
            service.listen.iter().map(|published| (Self::of(&service.name, published), published))
        })
    }

    pub fn of(service: &WorkloadName, published: &PublishedPort) -> Self {
        Self { service: service.clone(), port: published.port }
    }

    /// Returns true for the default port of a database, a cache or a message broker.
    pub fn is_database(&self) -> bool {
        DATABASE_PORTS.contains(&self.port.get())
    }
}

impl FromStr for ServicePort {
    type Err = ServicePortError;

    fn from_str(text: &str) -> Result<Self, ServicePortError> {
        let (service, port) = text.split_once(':').ok_or(ServicePortError)?;
        Ok(Self {
            service: service.parse().map_err(|_| ServicePortError)?,
            port: port.parse().map_err(|_| ServicePortError)?,
        })
    }
}

impl TryFrom<String> for ServicePort {
    type Error = ServicePortError;

    fn try_from(text: String) -> Result<Self, ServicePortError> {
        text.parse()
    }
}

impl From<ServicePort> for String {
    fn from(port: ServicePort) -> Self {
        port.to_string()
    }
}

impl fmt::Display for ServicePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.service, self.port)
    }
}

fn is_public(published: &PublishedPort) -> bool {
    let is_private = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_loopback() || address.is_private(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local(),
    };
    let has_public_address = published.addresses.is_empty() || !published.addresses.iter().all(is_private);
    !published.loopback && published.allow_networks.is_empty() && has_public_address
}
