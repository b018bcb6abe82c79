//! `GET /v1/tokens`, `POST /v1/tokens`, `DELETE /v1/tokens/{token}`, `GET /v1/whoami`: who may do what.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use mill_model::grant::Grant;
use mill_model::{ProjectName, ProjectPattern, Projects, Role, RoleName, Timestamp, TokenId, TokenName};
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::access::Access;
use crate::client::{Api, ClientError};
use crate::endpoint::{Endpoint, Route};
use crate::token::Token;
use crate::trust::Fingerprint;

pub const WHOAMI: Endpoint<(), (), Whoami> =
    Endpoint::get("/v1/whoami", "Show the caller's identity and role");
pub const LIST: Endpoint<(), (), Vec<TokenInfo>> =
    Endpoint::get("/v1/tokens", "List the tokens, without their secrets").access(Access::Admin);
pub const CREATE: Endpoint<(), CreateToken, CreatedToken> =
    Endpoint::post("/v1/tokens", "Create a token; its secret is returned only once").access(Access::Admin);
pub const REVOKE: Endpoint<String, (), TokenInfo> =
    Endpoint::delete("/v1/tokens/{token}", "Revoke a token by name or number").access(Access::Admin);

pub(crate) const ROUTES: &[Route] = &[WHOAMI.route, LIST.route, CREATE.route, REVOKE.route];

impl Api {
    pub async fn whoami(&self) -> Result<Whoami, ClientError> {
        self.call(WHOAMI, &(), &()).await
    }

    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, ClientError> {
        self.call(LIST, &(), &()).await
    }

    pub async fn create_token(&self, request: &CreateToken) -> Result<CreatedToken, ClientError> {
        self.call(CREATE, &(), request).await
    }

    pub async fn revoke_token(&self, token: &str) -> Result<TokenInfo, ClientError> {
        self.call(REVOKE, &token.to_owned(), &()).await
    }
}

/// A token, without what proves it: that is shown once, when it is made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// Its number. Never given again.
    pub id: TokenId,
    /// Name of the token.
    pub name: TokenName,
    /// Role that defines the token's permissions.
    pub role: RoleName,
    /// The projects that a deployer is held to; absent: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projects: Option<BTreeSet<ProjectName>>,
    /// Patterns such as `notes-pr-*` that add further projects to `projects`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub project_patterns: BTreeSet<ProjectPattern>,
    /// Creation time of the token.
    pub created_at: Timestamp,
    /// Creator of the token.
    pub created_by: String,
    /// Expiry time of the token; absent if it doesn't expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// True if the token has expired.
    pub expired: bool,
    /// Time at which the cluster stops presenting the CA that the token was made with. Copies of the token fail then. A context
    /// that is used before learns the new CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_expires_at: Option<Timestamp>,
    /// Number of machines that a join token still admits; absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses_left: Option<u32>,
    /// Last use of the token, as far as the answering node knows. It counts only uses at that node since its daemon
    /// started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used: Option<LastUsed>,
    /// The limits of a project-scoped token within its projects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Grant>,
    /// The limits that its grant doesn't set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlimited: Vec<String>,
    /// Only in the answer to a revocation: the services of its projects that still deploy newer images by themselves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub auto_updates: Vec<String>,
}

/// Last use of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastUsed {
    /// Time of the last use.
    pub at: Timestamp,
    /// Client address of the last use.
    pub from: IpAddr,
}

/// A token to be made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// Role that defines the token's permissions.
    pub role: RoleName,
    /// The projects that a deployer shall be held to; absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projects: Option<BTreeSet<ProjectName>>,
    /// Patterns such as `notes-pr-*` that add further projects to `projects`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub project_patterns: BTreeSet<ProjectPattern>,
    /// Name of the new token. If absent, it is named after its role and a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<TokenName>,
    /// Lifetime of the token. If absent, it lives until it is revoked, a join token for a day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
    /// Number of machines that a join token will admit; absent if unlimited. A machine that asks again counts once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<u32>,
    /// The limits of a project-scoped token within its projects. An unknown limit is refused.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "grant_with_known_limits")]
    pub grant: Option<Grant>,
}

impl CreateToken {
    /// A token with this role, and with the defaults for everything else.
    pub const fn new(role: RoleName) -> Self {
        Self {
            role,
            projects: None,
            project_patterns: BTreeSet::new(),
            name: None,
            expires_in_ms: None,
            uses: None,
            grant: None,
        }
    }

    /// Returns the role with its scope. `None` if they don't go together.
    pub fn scoped_role(&self) -> Option<Role> {
        let scope = scope(self.projects.as_ref(), &self.project_patterns);
        let is_scoped = self.projects.is_some() || !scope.is_empty();
        match (self.role, is_scoped) {
            (RoleName::Join, false) => Some(Role::Join),
            (RoleName::Metrics, false) => Some(Role::Metrics),
            (RoleName::Viewer, false) => Some(Role::Viewer),
            (RoleName::Admin, false) => Some(Role::Admin),
            (RoleName::Deployer, false) => Some(Role::Deployer(Projects::All)),
            (RoleName::Deployer, true) if !scope.is_empty() => Some(Role::Deployer(Projects::Only(scope))),
            (_, true) => None,
        }
    }
}

/// A new token. Shown once: the cluster keeps only its hash.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedToken {
    /// The token itself.
    pub token: Token,
    /// Token data that the cluster stores.
    #[serde(flatten)]
    pub info: TokenInfo,
    /// Address at which a machine with a join token joins; absent for other tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join_at: Option<SocketAddr>,
}

impl fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreatedToken").field("info", &self.info).finish_non_exhaustive()
    }
}

/// Identity of the caller, as the cluster sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Whoami {
    /// The token's name, or `local`.
    pub name: String,
    /// Role that defines the token's permissions.
    pub role: RoleName,
    /// The projects that a deployer is held to; absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projects: Option<BTreeSet<ProjectName>>,
    /// Patterns such as `notes-pr-*` that add further projects to `projects`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub project_patterns: BTreeSet<ProjectPattern>,
    /// Expiry time of the token; absent if it doesn't expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// The fingerprint of the cluster's CA: what the token should carry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<Fingerprint>,
    /// The cluster's id.
    pub cluster: String,
    /// The node that answers.
    pub node: String,
}

/// Joins a token's projects and patterns. They are separate fields because older clients can't read a pattern as a name.
pub fn scope(
    projects: Option<&BTreeSet<ProjectName>>,
    patterns: &BTreeSet<ProjectPattern>,
) -> BTreeSet<ProjectPattern> {
    let named = projects.into_iter().flatten().cloned().map(ProjectPattern::from);
    named.chain(patterns.iter().cloned()).collect()
}

/// Lists the limits that a grant doesn't set.
pub fn absent_limits(grant: &Grant) -> Vec<String> {
    let present = json!(grant);
    limit_names().into_iter().filter(|name| present.get(name).is_none()).collect()
}

fn limit_names() -> Vec<String> {
    let schema = schemars::schema_for!(Grant);
    schema.get("properties").and_then(Value::as_object).into_iter().flat_map(Map::keys).cloned().collect()
}

/// A misspelled limit would be no limit. [`Grant`] itself accepts unknown fields, because a newer server may send them.
fn grant_with_known_limits<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Grant>, D::Error> {
    let Some(fields) = Option::<Map<String, Value>>::deserialize(input)? else { return Ok(None) };
    let known = limit_names();
    if let Some(unknown) = fields.keys().find(|name| !known.contains(name)) {
        return Err(D::Error::custom(format!(
            "unknown limit `{unknown}`, expected one of {}",
            known.join(", ")
        )));
    }
    serde_json::from_value(Value::Object(fields)).map(Some).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deployers_have_projects_and_none_is_not_all() {
        let (none, shop) = (BTreeSet::new(), BTreeSet::from(["shop".parse::<ProjectName>().unwrap()]));
        let role = |name, projects: Option<&BTreeSet<_>>| {
            CreateToken { projects: projects.cloned(), ..CreateToken::new(name) }.scoped_role()
        };
        for name in RoleName::ALL {
            assert_eq!(role(name, None).unwrap().name(), name);
            assert_eq!(role(name, Some(&none)), None, "{name}");
            let held = role(name, Some(&shop));
            assert_eq!(held.is_some(), name == RoleName::Deployer, "{name}");
            assert!(held.is_none_or(|held| held.named_projects().as_ref() == Some(&shop)));
        }
    }

    #[test]
    fn a_new_token_in_a_log_shows_no_secret() {
        let token = Token::new(crate::token::TokenKind::Api, [7; 20], Fingerprint::of(b"ca"));
        let info = TokenInfo {
            ca_expires_at: None,
            grant: None,
            unlimited: vec![],
            auto_updates: vec![],
            id: TokenId(2),
            name: "ci".parse().unwrap(),
            role: RoleName::Viewer,
            projects: None,
            project_patterns: BTreeSet::new(),
            created_at: Timestamp(1),
            created_by: "init".into(),
            expires_at: None,
            expired: false,
            uses_left: None,
            last_used: None,
        };
        let created = CreatedToken { token, info, join_at: None };
        assert!(!format!("{created:?}").contains("0707"));
        let text = serde_json::to_string(&created).unwrap();
        assert!(text.contains("mill_t_0707") && text.contains(r#""name":"ci""#));
        assert_eq!(serde_json::from_str::<CreatedToken>(&text).unwrap(), created);
    }

    #[test]
    fn grant_with_an_unknown_limit_is_refused() {
        let read =
            |grant: Value| serde_json::from_value::<CreateToken>(json!({"role": "deployer", "grant": grant}));
        for name in ["memroy", "cpus"] {
            let error = read(json!({"pids": 1, name: 1})).unwrap_err().to_string();
            assert!(
                error.contains(&format!("unknown limit `{name}`")) && error.contains("memory"),
                "{error}"
            );
        }

        assert_eq!(read(Value::Null).unwrap().grant, None);
        let absent = absent_limits(&read(json!({"pids": 1})).unwrap().grant.unwrap());
        assert!(absent.contains(&"memory".to_owned()) && !absent.contains(&"pids".to_owned()), "{absent:?}");
    }
}
