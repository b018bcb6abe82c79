//! Defines the routes and types of notifications.

use mill_model::Advice;
use mill_model::names::ReceiverName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, EmptyAnswer, Endpoint, Route};
use crate::secrets::Value;

pub const LIST: Endpoint<(), (), Vec<Receiver>> =
    Endpoint::get("/v1/receivers", "List notification receivers").access(Access::Admin);
pub const ADD: Endpoint<(), ReceiverRequest, Receiver> =
    Endpoint::post("/v1/receivers", "Add a notification receiver, or change its address")
        .access(Access::Admin)
        .effect(Effect::Write)
        .secret();
pub const REMOVE: Endpoint<ReceiverName, (), EmptyAnswer> =
    Endpoint::delete("/v1/receivers/{receiver}", "Remove a notification receiver").access(Access::Admin);
pub const TEST: Endpoint<ReceiverName, (), Receiver> = Endpoint::post(
    "/v1/receivers/{receiver}/test",
    "Send a test notification; `trouble` in the response explains a failure",
)
.access(Access::Admin)
.effect(Effect::Write);

pub(crate) const ROUTES: &[Route] = &[LIST.route, ADD.route, REMOVE.route, TEST.route];

pub(crate) const UNDELIVERED: Advice = Advice::mend(
    "other receivers aren't affected; missed notifications are retried every minute",
    "`mill notify test` tests the receiver now; `mill notify add --name NAME` changes its address",
);

/// A receiver of notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Receiver {
    pub name: ReceiverName,
    /// The part of its address that is no secret.
    pub description: String,
    /// Number of the problems that it was told of, and that aren't over.
    pub open_problems: u32,
    /// The reason for which the last delivery failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// The address of a receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReceiverRequest {
    /// By default that of the receiver with this address, or `webhook`, `slack`, `email` or `heartbeat` with a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<ReceiverName>,
    /// `https://…`, `http://…` or `mailto:…`.
    pub url: Value,
    /// True if a webhook takes Slack's format. That of `hooks.slack.com` always does.
    #[serde(default)]
    pub is_slack: bool,
    /// True if the URL gets a GET request every 30 seconds while the cluster has a leader, and no alerts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_heartbeat: bool,
    /// Needed for `mailto:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub smtp: Option<SmtpRequest>,
}

/// The mail server through which e-mail is sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SmtpRequest {
    /// `smtp://HOST[:587]` with STARTTLS, or `smtps://HOST[:465]`.
    pub server: String,
    /// The sender's address; by default the receiver's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Value>,
}
