//! Names the log that a node keeps of an alloc which the cluster has forgotten.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AllocId, Timestamp, Workload};

/// The log of a container that was replaced or removed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct RetainedLog {
    /// Service or task that wrote it.
    pub workload: Workload,
    /// Alloc that wrote it. A later alloc may have the same ID.
    pub alloc: AllocId,
    /// Time of its first line.
    pub first_at: Timestamp,
    /// Time of its last line.
    pub last_at: Timestamp,
}

/// `PROJECT/SERVICE/ALLOC.FIRST.LAST`, with times in milliseconds. It is the log's name in the API, and its path on the node.
impl fmt::Display for RetainedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}.{}.{}", self.workload, self.alloc, self.first_at.0, self.last_at.0)
    }
}

impl RetainedLog {
    /// Reads a log's name. Returns `None` for any other text.
    pub fn from_name(name: &str) -> Option<Self> {
        let (project, rest) = name.split_once('/')?;
        let (service, rest) = rest.split_once('/')?;
        let (alloc, times) = rest.split_once('.')?;
        let (first, last) = times.split_once('.')?;
        Some(Self {
            workload: Workload { project: project.parse().ok()?, name: service.parse().ok()? },
            alloc: alloc.parse().ok()?,
            first_at: Timestamp(first.parse().ok()?),
            last_at: Timestamp(last.parse().ok()?),
        })
    }
}
