//! The types behind the words of the table of routes: `list of Service` is a list of [`Service`].

use mill_model::{
    ClusterSettings, DeployId, Issuer, NodeId, NodeName, ProjectName, RegistryHost, SecretName,
    SettingsChange, WorkloadName,
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use crate::actors::{Actors, RestartActor};
use crate::allocs::Alloc;
use crate::audit::AuditRecord;
use crate::certs::{Certificate, RotateCa, RotatedCa};
use crate::daemon::{Daemon, InitRequest, Initialized};
use crate::deploys::{Deploy, DeployRequest, RollbackRequest, ScaleRequest};
use crate::dns::DnsAnswer;
use crate::doctor::Report;
use crate::events::Event;
use crate::exec::{ExecAsk, ExecTold};
use crate::inspect::Inspected;
use crate::join::{Admitted, JoinCluster, JoinRequest, JoinedCluster};
use crate::logs::LogLine;
use crate::mesh::Mesh;
use crate::nodes::{LabelRequest, Member, Node, RemovedNode};
use crate::plan::Plan;
use crate::progress::Progress;
use crate::projects::{HistoryEntry, Project};
use crate::rebalance::Rebalance;
use crate::recovery::{Backup, Quorum, Recovery, Restoration, RestoreRequest};
use crate::registries::{RegistryInfo, SetRegistry};
use crate::routes::{AddCertificate, HostRoute, OwnCertificate, ServedPort, SetIssuer};
use crate::secrets::{Rolled, Secret, SecretHistory, SecretSet, SetRequest, Value};
use crate::services::Service;
use crate::status::Status;
use crate::tasks::{SignalRequest, SpawnRequest, Task};
use crate::tokens::{CreateToken, CreatedToken, TokenInfo, Whoami};
use crate::top::Top;
use crate::volumes::Volume;
use crate::why::Why;

/// A type by the name that routes call it.
#[derive(Debug)]
pub(super) struct Shape {
    pub(super) name: &'static str,
    /// A reference to its schema.
    pub(super) schema: fn(&mut SchemaGenerator) -> Schema,
    /// Checks that a value has this shape.
    #[cfg_attr(not(test), expect(dead_code, reason = "only tests read examples"))]
    pub(super) read: fn(&Json) -> serde_json::Result<()>,
}

const fn shape<T: JsonSchema + DeserializeOwned>(name: &'static str) -> Shape {
    Shape {
        name,
        schema: |generator| generator.subschema_for::<T>(),
        read: |value| serde_json::from_value::<T>(value.clone()).map(drop),
    }
}

macro_rules! shapes {
    ($($name:ident)*) => {
        /// All of them.
        pub(super) const SHAPES: &[Shape] = &[$(shape::<$name>(stringify!($name))),*];
    };
}

shapes! {
    Actors RestartActor Alloc AuditRecord Certificate RotateCa RotatedCa Daemon InitRequest Initialized Deploy
    DeployRequest RollbackRequest ScaleRequest Report Event ExecAsk ExecTold Inspected LabelRequest LogLine Member Mesh Node RemovedNode Plan Progress
    HistoryEntry Project Quorum Recovery Backup RestoreRequest Restoration RegistryInfo SetRegistry Rolled Secret SecretHistory SecretSet SetRequest Value Service
    ClusterSettings SettingsChange Rebalance Issuer SetIssuer HostRoute JoinRequest Admitted JoinCluster JoinedCluster SignalRequest SpawnRequest Status Task CreateToken CreatedToken TokenInfo Top Volume Whoami Why
    AddCertificate OwnCertificate ServedPort DnsAnswer
}

/// Shape of a body, as given in the table of routes.
#[derive(Debug)]
pub(super) enum BodyShape {
    /// Nothing that has a shape.
    Nothing,
    /// One of these.
    One(&'static Shape),
    List(&'static Shape),
    /// Events, each with one of these.
    Stream(&'static Shape),
    /// A list; with `follow` a stream.
    ListOrStream(&'static Shape),
    /// Messages of a WebSocket.
    Messages(&'static Shape),
}

impl BodyShape {
    pub(super) const fn shape(&self) -> Option<&'static Shape> {
        match self {
            Self::Nothing => None,
            Self::One(shape)
            | Self::List(shape)
            | Self::Stream(shape)
            | Self::ListOrStream(shape)
            | Self::Messages(shape) => Some(shape),
        }
    }
}

/// Reads the table's words.
pub(super) fn said(words: &str) -> BodyShape {
    let named = words.split([' ', ';']).find(|word| word.starts_with(char::is_uppercase));
    let Some(shape) = named.and_then(|name| SHAPES.iter().find(|shape| shape.name == name)) else {
        return BodyShape::Nothing;
    };
    match words {
        _ if words.starts_with("messages") => BodyShape::Messages(shape),
        _ if words.starts_with("stream") => BodyShape::Stream(shape),
        _ if words.starts_with("list") && words.contains("stream") => BodyShape::ListOrStream(shape),
        _ if words.starts_with("list") => BodyShape::List(shape),
        _ => BodyShape::One(shape),
    }
}

/// Returns the schema for a path's `{name}`.
pub(super) fn segment(name: &str, generator: &mut SchemaGenerator) -> Schema {
    match name {
        "project" => generator.subschema_for::<ProjectName>(),
        "service" => generator.subschema_for::<WorkloadName>(),
        "secret" => generator.subschema_for::<SecretName>(),
        "node" => generator.subschema_for::<NodeName>(),
        "number" => generator.subschema_for::<NodeId>(),
        "id" => generator.subschema_for::<DeployId>(),
        "host" => generator.subschema_for::<RegistryHost>(),
        _ => schemars::json_schema!({ "type": "string", "minLength": 1 }),
    }
}
