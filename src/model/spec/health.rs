//! Defines the health check of a service.

use std::num::NonZeroU16;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::status_codes::StatusCodes;
use crate::template::Template;
use crate::time::human;

/// Health check of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthCheck {
    /// Probe that each check runs.
    pub probe: Probe,
    /// Time between two checks, from the start of one to the start of the next.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub interval: Duration,
    /// After this without an answer a check has failed.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Failed checks in a row that make it unhealthy.
    pub retries: u32,
    /// After its start, failures for this long don't count.
    #[serde(with = "human")]
    #[schemars(with = "String")]
    pub start_period: Duration,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub on_failure: OnFailure,
}

/// Treatment of a replica whose checks have failed too often.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    /// It loses its traffic and is started again.
    #[default]
    Restart,
    /// It loses its traffic until a check succeeds, and keeps running.
    NoTraffic,
}

/// A kind of health check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Probe {
    /// The answer to a GET has one of the expected status codes.
    Http {
        /// Starts with `/`.
        path: Template,
        /// Declared port that the probe connects to.
        port: NonZeroU16,
        /// Host name that the request asks for. `None`: the address that the probe connects to.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host: Option<String>,
        /// Status codes of a healthy answer.
        #[serde(default, skip_serializing_if = "StatusCodes::is_default")]
        status: StatusCodes,
    },
    /// The port accepts.
    Tcp {
        /// Declared port that the probe connects to.
        port: NonZeroU16,
    },
    /// A program inside the container exits with 0.
    Exec {
        /// The program and its arguments.
        command: Vec<Template>,
    },
    /// `grpc.health.v1.Health/Check` answers SERVING.
    Grpc {
        /// Declared port that the probe connects to.
        port: NonZeroU16,
    },
}

impl Probe {
    /// The texts with references in it.
    pub fn templates(&self) -> &[Template] {
        match self {
            Self::Http { path, .. } => std::slice::from_ref(path),
            Self::Exec { command } => command,
            Self::Tcp { .. } | Self::Grpc { .. } => &[],
        }
    }

    /// The same, to be changed.
    pub fn templates_mut(&mut self) -> &mut [Template] {
        match self {
            Self::Http { path, .. } => std::slice::from_mut(path),
            Self::Exec { command } => command,
            Self::Tcp { .. } | Self::Grpc { .. } => &mut [],
        }
    }
}
