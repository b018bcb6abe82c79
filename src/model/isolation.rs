//! Restrictions on the containers that reach a service.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::names::{AllocId, NameError, ProjectName, Workload, WorkloadName};
use crate::ports::Protocol;

/// Services and tasks that may reach a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Callers {
    /// One service or task, written `shop/web`.
    One(Workload),
    /// All of a project, written `shop/*`.
    Project(ProjectName),
    /// All of the cluster, written `*/*`.
    All,
}

impl Callers {
    pub fn includes(&self, caller: &Workload) -> bool {
        match self {
            Self::One(workload) => workload == caller,
            Self::Project(project) => *project == caller.project,
            Self::All => true,
        }
    }
}

impl fmt::Display for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(workload) => write!(f, "{workload}"),
            Self::Project(project) => write!(f, "{project}/*"),
            Self::All => f.write_str("*/*"),
        }
    }
}

impl FromStr for Callers {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Ok(match text.split_once('/').unwrap_or(("", text)) {
            ("*", "*") => Self::All,
            (project, "*") => Self::Project(project.parse()?),
            (project, name) => {
                Self::One(Workload { project: project.parse()?, name: WorkloadName::from_str(name)? })
            }
        })
    }
}

impl Serialize for Callers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Callers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The table by which a node's kernel refuses connections of its containers. It is empty while all services are open.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IsolationTable {
    /// The node's own allocs.
    pub allocs: BTreeMap<AllocId, Workload>,
    /// The services and tasks that not all may reach, with those who may. It need not name callers that don't run on this node.
    pub callers: BTreeMap<Workload, BTreeSet<Callers>>,
    /// The ports of their replicas, on all nodes.
    pub ports: BTreeMap<(SocketAddr, Protocol), Workload>,
    /// The addresses of all containers in private mode, on all nodes.
    pub members: BTreeMap<Ipv4Addr, Workload>,
}

/// Attempts of one workload to reach a service that doesn't allow it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedAttempts {
    /// `None`: it isn't among the workloads that were asked about.
    pub from: Option<Workload>,
    pub to: Workload,
    pub count: u64,
    /// Time since the last one.
    pub ago: Duration,
}
