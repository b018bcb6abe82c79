//! The nouns of Mill: what every room names and none owns.
//!
//! Nothing here decides, reads a clock or does I/O. A type carries its own rules (an id that can't be
//! misspelt, a size that knows its unit), so that no room checks twice.

pub mod access;
pub mod adoption;
pub mod advice;
pub mod alloc;
pub mod availability;
pub mod backup;
pub mod basic_auth;
pub mod builder;
pub mod choices;
pub mod cloud;
mod commit;
pub mod compose;
pub mod container_name;
pub mod container_network;
pub mod decrypted_secrets;
pub mod dns;
pub mod domain;
pub mod exec_error;
pub mod external_address;
pub mod failure;
pub mod grant;
pub mod hostname;
pub mod image;
pub mod ingress;
pub mod isolation;
pub mod issuer;
pub mod keys;
pub mod limits;
pub mod maintenance;
pub mod mesh;
pub mod names;
pub mod networks;
pub mod node;
pub mod outage;
pub mod ports;
pub mod privileges;
pub mod problem;
mod project_pattern;
pub mod pushed_image;
pub mod random;
pub mod reboot;
pub mod resources;
mod retained_log;
pub mod route;
mod run_state;
pub mod schedule;
mod schema;
pub mod secret;
pub mod secret_box;
pub mod settings;
pub mod spec;
pub mod status_codes;
pub mod template;
pub mod text;
pub mod time;
pub mod timings;
pub mod traffic;
pub mod volume;

pub use access::{Projects, Role, RoleName};
pub use advice::Advice;
pub use alloc::{AllocStatus, Ended, Phase};
pub use commit::Commit;
pub use container_name::ContainerName;
pub use decrypted_secrets::{DecryptedSecrets, SecretUseError};
pub use exec_error::{ExecError, ExecErrorKind};
pub use failure::{Failure, FailureKind};
pub use image::{Digest, ImageRef, RegistryHost};
pub use ipnet::{IpNet, Ipv4Net};
pub use issuer::Issuer;
pub use keys::{ClusterKeyId, ShareScheme, TlsKeyPin};
pub use mesh::{MeshPeer, MeshPublicKey};
pub use names::{
    AllocId, DeployId, Incarnation, NodeId, NodeName, ProjectName, SpecHash, Term, TokenId, TokenName,
    Workload, WorkloadName,
};
pub use networks::Networks;
pub use node::{LabelName, LabelValue, Labels, Leadership, NodeFacts, Roles};
pub use privileges::Privileges;
pub use project_pattern::{PatternError, ProjectPattern};
pub use pushed_image::{BaseLayer, BlobDescriptor, BuildSpec, ImageId};
pub use random::SplitMix64;
pub use resources::{Bytes, Ceilings, Millicores, Resources};
pub use retained_log::RetainedLog;
pub use run_state::RunAction;
pub use secret::{Pin, Scope, SecretId, SecretName};
pub use secret_box::SecretBox;
pub use settings::{ClusterSettings, NODE_TIMEOUT_SECONDS, PlacementPolicy, SettingsChange};
pub use spec::{ContainerOptions, ContainerSpec, ProjectSpec, ServiceSpec, TaskSpec};
pub use status_codes::StatusCodes;
pub use template::Template;
pub use time::{ClockJump, Timestamp};
pub use timings::Timings;
pub use volume::{TransferId, VolumeId};
