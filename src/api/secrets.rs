//! `/v1/secrets` and `/v1/projects/{project}/secrets`: secrets. No answer holds a value but that of `…/value`.

use std::borrow::Cow;
use std::fmt;

use mill_model::{DeployId, Scope, SecretBox, SecretId, Timestamp, Workload};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroize as _;

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::deploys::Deploy;
use crate::endpoint::{Endpoint, Route};
use crate::error::ApiError;
use crate::plan::Warning;

pub const LIST: Endpoint<(), (), Vec<Secret>> =
    Endpoint::get("/v1/secrets", "List the secrets, without their values");
pub const SET: Endpoint<SecretId, SetRequest, SecretSet> = Endpoint::put(
    "/v1/projects/{project}/secrets/{secret}",
    "Set a new version of a project secret, without restarting containers",
)
.secret();
pub const SET_SHARED: Endpoint<SecretId, SetRequest, SecretSet> = Endpoint::put(
    "/v1/secrets/{secret}",
    "Set a new version of a shared secret, without restarting containers",
)
.secret()
.access(Access::DeployAll);
pub const HISTORY: Endpoint<SecretId, (), SecretHistory> = Endpoint::get(
    "/v1/projects/{project}/secrets/{secret}",
    "List a project secret's versions and the workloads that use it",
);
pub const HISTORY_SHARED: Endpoint<SecretId, (), SecretHistory> =
    Endpoint::get("/v1/secrets/{secret}", "List a shared secret's versions and the workloads that use it");
pub const DELETE: Endpoint<SecretId, (), Secret> =
    Endpoint::delete("/v1/projects/{project}/secrets/{secret}", "Delete an unused project secret");
pub const DELETE_SHARED: Endpoint<SecretId, (), Secret> =
    Endpoint::delete("/v1/secrets/{secret}", "Delete an unused shared secret").access(Access::DeployAll);
pub const ERASE: Endpoint<SecretId, (), ErasedVersions> = Endpoint::delete(
    "/v1/projects/{project}/secrets/{secret}/retained",
    "Erase the versions of a project secret that are kept only for backups",
)
.access(Access::Admin);
pub const ERASE_SHARED: Endpoint<SecretId, (), ErasedVersions> = Endpoint::delete(
    "/v1/secrets/{secret}/retained",
    "Erase the versions of a shared secret that are kept only for backups",
)
.access(Access::Admin);
pub const VALUE: Endpoint<SecretId, ValueQuery, Value> = Endpoint::get(
    "/v1/projects/{project}/secrets/{secret}/value",
    "Read the value of a project's secret; the audit log records it",
)
.secret()
.access(Access::Deploy);
pub const VALUE_SHARED: Endpoint<SecretId, ValueQuery, Value> = Endpoint::get(
    "/v1/secrets/{secret}/value",
    "Read the value of a shared secret; the audit log records it",
)
.secret()
.access(Access::DeployAll);
pub const ROLL: Endpoint<SecretId, (), Rolled> = Endpoint::post(
    "/v1/projects/{project}/secrets/{secret}/roll",
    "Roll out the latest version of a project secret",
);
pub const ROLL_SHARED: Endpoint<SecretId, (), Rolled> =
    Endpoint::post("/v1/secrets/{secret}/roll", "Roll out the latest version of a shared secret")
        .access(Access::DeployAll);

pub(crate) const ROUTES: &[Route] = &[
    LIST.route,
    SET.route,
    SET_SHARED.route,
    HISTORY.route,
    HISTORY_SHARED.route,
    DELETE.route,
    DELETE_SHARED.route,
    ERASE.route,
    ERASE_SHARED.route,
    VALUE.route,
    VALUE_SHARED.route,
    ROLL.route,
    ROLL_SHARED.route,
];

/// The versions of a secret that were erased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErasedVersions {
    pub versions: Vec<u32>,
}

impl Api {
    pub async fn secrets(&self) -> Result<Vec<Secret>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn erase_secret(&self, secret: &SecretId) -> Result<ErasedVersions, ClientError> {
        self.call(by_scope(secret, ERASE, ERASE_SHARED), secret, &()).await
    }

    pub async fn set_secret(
        &self,
        secret: &SecretId,
        value: SecretBox<Vec<u8>>,
    ) -> Result<SecretSet, ClientError> {
        self.call(
            by_scope(secret, SET, SET_SHARED),
            secret,
            &SetRequest { value: Value::new(value), if_version: None },
        )
        .await
    }

    pub async fn secret_history(&self, secret: &SecretId) -> Result<SecretHistory, ClientError> {
        self.call(by_scope(secret, HISTORY, HISTORY_SHARED), secret, &()).await
    }

    pub async fn delete_secret(&self, secret: &SecretId) -> Result<Secret, ClientError> {
        self.call(by_scope(secret, DELETE, DELETE_SHARED), secret, &()).await
    }

    pub async fn secret_value(&self, secret: &SecretId, version: Option<u32>) -> Result<Value, ClientError> {
        self.call(by_scope(secret, VALUE, VALUE_SHARED), secret, &ValueQuery { version }).await
    }

    pub async fn roll_secret(&self, secret: &SecretId) -> Result<Rolled, ClientError> {
        self.call(by_scope(secret, ROLL, ROLL_SHARED), secret, &()).await
    }
}

fn by_scope<E>(secret: &SecretId, of_project: E, shared: E) -> E {
    if secret.scope == Scope::Shared { shared } else { of_project }
}

/// A secret: its name in the cluster, never its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Secret {
    /// `NAME` of a shared one, `PROJECT/NAME`.
    pub secret: SecretId,
    /// Number of its newest version.
    pub version: u32,
    /// Time at which the newest version was set.
    pub set_at: Timestamp,
    /// Name of the token that set it.
    #[serde(default)]
    pub by: Option<String>,
    /// Services and tasks whose config names it.
    #[serde(default)]
    pub used_by: Vec<SecretUse>,
}

/// A service or task that uses a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretUse {
    /// Service or task that uses the secret.
    #[serde(flatten)]
    pub workload: Workload,
    /// The version that it runs with; `None`: the next deploy brings it.
    #[serde(default)]
    pub version: Option<u32>,
}

/// `PUT`: a new value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetRequest {
    /// New value of the secret.
    pub value: Value,
    /// Fail with `conflict` unless this is the newest version. 0 means that the secret must not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u32>,
}

/// Result of a `PUT`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretSet {
    /// The secret as it is now, with those who use it.
    pub secret: Secret,
    /// Warnings about the value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// A secret with its versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretHistory {
    /// Description of the secret.
    pub secret: Secret,
    /// Versions that are kept, newest first.
    pub versions: Vec<Version>,
}

/// One version of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// Number of the version.
    pub version: u32,
    /// Time at which the version was set.
    pub set_at: Timestamp,
    /// Name of the token that set it.
    #[serde(default)]
    pub by: Option<String>,
    /// Services and tasks that run with this version now.
    #[serde(default)]
    pub used_by: Vec<Workload>,
    /// Deploys that it can be brought back by.
    #[serde(default)]
    pub deploys: Vec<DeployId>,
}

/// Query of `GET …/value?version=`
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ValueQuery {
    /// Number of the version; `None`: the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

/// `POST …/roll`: a deploy for each project that uses the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rolled {
    /// Those that were begun.
    pub deploys: Vec<Deploy>,
    /// Errors of the projects without a deploy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<ApiError>,
}

/// A secret's value: `{"text": "…"}`, or `{"base64": "…"}` for bytes that are no text. Gone from memory when dropped,
/// and not shown by `{:?}`.
#[derive(Clone, PartialEq, Eq)]
pub struct Value(SecretBox<Vec<u8>>);

impl Value {
    pub const fn new(bytes: SecretBox<Vec<u8>>) -> Self {
        Self(bytes)
    }

    pub const fn bytes(&self) -> &SecretBox<Vec<u8>> {
        &self.0
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Shape<T> {
    Text(T),
    Base64(T),
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(self.0.expose()) {
            Ok(text) => Shape::Text(text).serialize(serializer),
            Err(_) => {
                let text = SecretBox::new(base64::encode(self.0.expose()));
                Shape::Base64(text.expose().as_str()).serialize(serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = match Shape::<String>::deserialize(deserializer)? {
            Shape::Text(text) => text.into_bytes(),
            Shape::Base64(mut text) => {
                let bytes = base64::decode(&text);
                text.zeroize();
                // Without a word of it: what is almost a value says too much.
                bytes.ok_or_else(|| serde::de::Error::custom("`base64` isn't base64"))?
            }
        };
        Ok(Self(SecretBox::new(bytes)))
    }
}

impl JsonSchema for Value {
    fn schema_name() -> Cow<'static, str> {
        Cow::Borrowed("Value")
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let of = |field: &str, of: &str| {
            json_schema!({
                "type": "object", "description": of, "properties": { (field): { "type": "string" } },
                "required": [field], "additionalProperties": false
            })
        };
        json_schema!({
            "description": "A secret's value.",
            "oneOf": [of("text", "The value as a UTF-8 string."), of("base64", "The value in base64 (RFC 4648, with padding).")]
        })
    }
}

/// Implements base64 (RFC 4648 §4, with padding) in a few lines, so that no copy of a value stays in the buffers of a
/// library.
mod base64 {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

    pub(super) fn encode(bytes: &[u8]) -> String {
        let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
        for chunk in bytes.chunks(3) {
            let byte = |at: usize| u32::from(chunk.get(at).copied().unwrap_or_default());
            let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
            for digit in 0..4_usize {
                let index = usize::try_from(bits >> (18 - 6 * digit) & 63).unwrap_or_default();
                text.push(match digit <= chunk.len() {
                    true => char::from(DIGITS.get(index).copied().unwrap_or_default()),
                    false => '=',
                });
            }
        }
        text
    }

    pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
        if !text.len().is_multiple_of(4) {
            return None;
        }
        let digits = text.trim_end_matches('=');
        let padding = text.len() - digits.len();
        if padding > 2 {
            return None;
        }
        let mut bytes = Vec::with_capacity(text.len() / 4 * 3);
        let (mut bits, mut count) = (0_u32, 0);
        for digit in digits.bytes() {
            let value = DIGITS.iter().position(|known| *known == digit)?;
            bits = bits << 6 | u32::try_from(value).ok()?;
            count += 6;
            if count >= 8 {
                count -= 8;
                bytes.push(u8::try_from(bits >> count & 0xFF).ok()?);
                bits &= (1 << count) - 1;
            }
        }
        (bits == 0).then_some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: &[u8]) -> Value {
        Value::new(SecretBox::new(bytes.to_vec()))
    }

    #[test]
    fn a_value_is_text_where_it_can_be_and_base64_where_not() {
        for (bytes, json) in [
            (&b"hunter2\n"[..], r#"{"text":"hunter2\n"}"#),
            (&[0xFF], r#"{"base64":"/w=="}"#),
            (&[0xFF, 0xFE], r#"{"base64":"//4="}"#),
            (&[0xFF, 0xFE, 0xFD], r#"{"base64":"//79"}"#),
            (&[0xFF, 0, 0, 1], r#"{"base64":"/wAAAQ=="}"#),
        ] {
            assert_eq!(serde_json::to_string(&value(bytes)).unwrap(), json);
            assert_eq!(serde_json::from_str::<Value>(json).unwrap(), value(bytes));
        }
        // Text may come as base64 too.
        assert_eq!(serde_json::from_str::<Value>(r#"{"base64":"aHVudGVyMg=="}"#).unwrap(), value(b"hunter2"));
    }

    #[test]
    fn what_is_no_value_is_refused_without_being_repeated() {
        for json in [
            r#"{"base64":"hunter2!"}"#,
            r#"{"base64":"a==="}"#,
            r#"{"base64":"QR=="}"#,
            r#"{"base64":"abc"}"#,
        ] {
            let error = serde_json::from_str::<Value>(json).unwrap_err().to_string();
            assert!(error.contains("isn't base64") && !error.contains("hunter2"), "{error}");
        }
        assert!(serde_json::from_str::<Value>(r#"{"text":"a","base64":"YQ=="}"#).is_err());
        assert!(
            !format!("{:?}", SetRequest { value: value(b"hunter2"), if_version: None }).contains("hunter2")
        );
    }
}
