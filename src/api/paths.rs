//! Defines the paths of the API: one constant per route, for the server, and [`fill`] to make a path of it, for the
//! client. A `{name}` stands for one percent-encoded segment.

use std::fmt::Write as _;

use crate::access::Access;

/// `GET` → [`crate::openapi::document`]
pub const OPENAPI: &str = "/v1/openapi.json";
/// `GET` → [`crate::status::Status`]
pub const STATUS: &str = "/v1/status";
/// `GET` → `[`[`crate::nodes::Node`]`]`
pub const NODES: &str = "/v1/nodes";
/// `POST` [`crate::nodes::LabelRequest`] → [`crate::nodes::Node`]
pub const NODE_LABELS: &str = "/v1/nodes/{node}/labels";
/// `DELETE` with [`crate::nodes::RemoveQuery`] → [`crate::nodes::Node`]
pub const NODE: &str = "/v1/nodes/{node}";
/// `GET` → [`crate::nodes::Member`]; without a token
pub const MEMBER: &str = "/v1/members/{number}";
/// `POST` → [`crate::nodes::Node`]
pub const NODE_DRAIN: &str = "/v1/nodes/{node}/drain";
/// `POST` → [`crate::nodes::Node`]
pub const NODE_RESUME: &str = "/v1/nodes/{node}/resume";
/// `GET` → `[`[`crate::services::Service`]`]`
pub const SERVICES: &str = "/v1/services";
/// `GET` with [`crate::allocs::AllocQuery`] → `[`[`crate::allocs::Alloc`]`]`
pub const ALLOCS: &str = "/v1/allocs";
/// `GET` → [`crate::top::Top`]
pub const TOP: &str = "/v1/top";
/// `GET` with [`crate::tasks::TaskQuery`] → `[`[`crate::tasks::Task`]`]`; `POST` [`crate::tasks::SpawnRequest`] →
/// [`crate::tasks::Task`]
pub const TASKS: &str = "/v1/tasks";
/// `GET` → [`crate::tasks::Task`]
pub const TASK: &str = "/v1/tasks/{task}";
/// `POST` → [`crate::tasks::Task`]
pub const KILL: &str = "/v1/tasks/{task}/kill";
/// `POST` [`crate::tasks::SignalRequest`] → [`crate::tasks::Task`]
pub const SIGNAL: &str = "/v1/tasks/{task}/signal";
/// `GET` → `[`[`crate::projects::Project`]`]`
pub const PROJECTS: &str = "/v1/projects";
/// `DELETE` (undeploy) → [`crate::deploys::Deploy`]
pub const PROJECT: &str = "/v1/projects/{project}";
/// `GET` → `[`[`crate::projects::HistoryEntry`]`]`, newest first
pub const HISTORY: &str = "/v1/projects/{project}/history";
/// `POST` [`crate::deploys::RollbackRequest`] → [`crate::deploys::Deploy`]
pub const ROLLBACK: &str = "/v1/projects/{project}/rollback";
/// `POST` [`crate::deploys::ScaleRequest`] → [`crate::deploys::Deploy`]
pub const SCALE: &str = "/v1/projects/{project}/services/{service}/scale";
/// `POST` → [`crate::deploys::Deploy`]
pub const RESTART: &str = "/v1/projects/{project}/services/{service}/restart";
/// `GET` → [`crate::why::Why`]
pub const WHY: &str = "/v1/projects/{project}/services/{service}/why";
/// `POST` [`crate::deploys::DeployRequest`] → [`crate::plan::Plan`]
pub const PLAN: &str = "/v1/plan";
/// `POST` [`crate::deploys::DeployRequest`] → [`crate::deploys::Deploy`]
pub const DEPLOYS: &str = "/v1/deploys";
/// `GET` → [`crate::deploys::Deploy`]
pub const DEPLOY: &str = "/v1/deploys/{id}";
/// `GET` → stream of [`crate::progress::Progress`]
pub const PROGRESS: &str = "/v1/deploys/{id}/progress";
/// `POST` → [`crate::deploys::Deploy`]
pub const CANCEL: &str = "/v1/deploys/{id}/cancel";
/// `GET` → `[`[`crate::secrets::Secret`]`]`
pub const SECRETS: &str = "/v1/secrets";
/// `PUT` [`crate::secrets::SetRequest`] → [`crate::secrets::SecretSet`], `GET` → [`crate::secrets::SecretHistory`],
/// `DELETE` → [`crate::secrets::Secret`]: a shared secret
pub const SHARED_SECRET: &str = "/v1/secrets/{secret}";
/// `GET` with [`crate::secrets::ValueQuery`] → [`crate::secrets::Value`]
pub const SHARED_SECRET_VALUE: &str = "/v1/secrets/{secret}/value";
/// `POST` → [`crate::secrets::Rolled`]
pub const SHARED_SECRET_ROLL: &str = "/v1/secrets/{secret}/roll";
/// As [`SHARED_SECRET`], of one project
pub const SECRET: &str = "/v1/projects/{project}/secrets/{secret}";
pub const SECRET_VALUE: &str = "/v1/projects/{project}/secrets/{secret}/value";
pub const SECRET_ROLL: &str = "/v1/projects/{project}/secrets/{secret}/roll";
/// `GET` → [`crate::inspect::Inspected`]
pub const INSPECT: &str = "/v1/inspect/{anything}";
/// `GET`, a WebSocket: [`crate::exec::ExecAsk`] and [`crate::exec::ExecTold`]
pub const EXEC: &str = "/v1/exec/{name}";
/// `GET` with [`crate::logs::LogQuery`] → stream of [`crate::logs::LogLine`]
pub const LOGS: &str = "/v1/logs";
/// `GET` with [`crate::events::EventQuery`] → `[`[`crate::events::Event`]`]`, or a stream of them
pub const EVENTS: &str = "/v1/events";
/// `GET` → [`crate::actors::Actors`]
pub const ACTORS: &str = "/v1/actors";
/// `POST` [`crate::actors::RestartActor`] → `{}`
pub const ACTORS_RESTART: &str = "/v1/actors/restart";
/// `GET` → text for Prometheus
pub const METRICS: &str = "/v1/metrics";
/// `GET` → [`crate::mesh::Mesh`]
pub const MESH: &str = "/v1/mesh";
/// `GET` → [`crate::recovery::Quorum`]
pub const QUORUM: &str = "/v1/quorum";
/// `POST` → [`crate::recovery::Recovery`]
pub const RECOVER: &str = "/v1/recover";
/// `GET` → [`crate::recovery::Backup`]
pub const BACKUP: &str = "/v1/backup";
/// `POST` [`crate::recovery::RestoreRequest`] → [`crate::recovery::Restoration`]
pub const RESTORE: &str = "/v1/restore";
/// `GET` → [`crate::doctor::Report`]
pub const DOCTOR: &str = "/v1/doctor";
/// `GET` with [`crate::events::EventQuery`] → `[`[`crate::audit::AuditRecord`]`]`, or a stream of them
pub const AUDIT: &str = "/v1/audit";
/// `GET` → `[`[`crate::certs::Certificate`]`]`
pub const CERTS: &str = "/v1/certs";
/// `POST` [`crate::certs::RotateCa`] → [`crate::certs::RotatedCa`]
pub const ROTATE_CA: &str = "/v1/certs/rotate-ca";
/// `GET` → [`crate::tokens::Whoami`]
pub const WHOAMI: &str = "/v1/whoami";
/// `GET` → `[`[`crate::tokens::TokenInfo`]`]`; `POST` [`crate::tokens::CreateToken`] → [`crate::tokens::CreatedToken`]
pub const TOKENS: &str = "/v1/tokens";
/// `DELETE` (revoke) → [`crate::tokens::TokenInfo`]
pub const TOKEN: &str = "/v1/tokens/{token}";
/// `GET` → `[`[`crate::registries::RegistryInfo`]`]`; `POST` [`crate::registries::SetRegistry`] →
/// [`crate::registries::RegistryInfo`]
pub const REGISTRIES: &str = "/v1/registries";
/// `DELETE` → `{}`
pub const REGISTRY: &str = "/v1/registries/{host}";
/// `GET` → `[`[`crate::routes::HostRoute`]`]`
pub const SITES: &str = "/v1/routes";
/// `GET` → `[`[`crate::routes::ServedPort`]`]`
pub const PORTS: &str = "/v1/ports";
/// `GET`, `POST` [`crate::routes::AddCertificate`] → `[`[`crate::routes::OwnCertificate`]`]`
pub const HOST_CERTS: &str = "/v1/host-certs";
/// `DELETE` → `{}`
pub const HOST_CERT: &str = "/v1/host-certs/{site}";
/// `GET` → [`crate::dns::DnsAnswer`]
pub const DNS: &str = "/v1/dns";
/// `GET` → [`mill_model::Issuer`]; `PUT` [`crate::routes::SetIssuer`] → [`mill_model::Issuer`]
pub const ISSUER: &str = "/v1/issuer";
/// `GET` → [`mill_model::ClusterSettings`]; `POST` [`mill_model::SettingsChange`] → [`mill_model::ClusterSettings`]
pub const SETTINGS: &str = "/v1/settings";
/// `GET`, `POST` (begin), `DELETE` (stop) → [`crate::rebalance::Rebalance`]
pub const REBALANCE: &str = "/v1/rebalance";
/// `GET` → `[`[`crate::volumes::Volume`]`]`
pub const VOLUMES: &str = "/v1/volumes";
/// `DELETE` → [`crate::volumes::Volume`]
pub const VOLUME: &str = "/v1/projects/{project}/volumes/{volume}";
/// `GET` → [`crate::daemon::Daemon`]; local socket only
pub const DAEMON: &str = "/v1/daemon";
/// `POST` [`crate::daemon::InitRequest`] → [`crate::daemon::Initialized`]; local socket only
pub const INIT: &str = "/v1/init";

/// `POST` [`crate::join::JoinRequest`] → [`crate::join::Admitted`]; with a join token
pub const JOIN: &str = "/v1/join";
/// `POST` [`crate::join::JoinCluster`] → [`crate::join::JoinedCluster`]; local socket only
pub const DAEMON_JOIN: &str = "/v1/daemon/join";

/// The header that tells one write from another of the same: a client repeats a write whose answer it lost with the same
/// key, and it is done once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Query parameter for consistent reads: the answer contains everything that any client was told before, from
/// whichever node it comes.
pub const CONSISTENT: &str = "consistent=true";

/// A route as its readers know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub method: &'static str,
    pub path: &'static str,
    pub does: &'static str,
    /// Description of the body or the query; empty: there is none.
    pub takes: &'static str,
    pub answers: &'static str,
    pub access: Access,
}

const fn get(path: &'static str, does: &'static str, answers: &'static str) -> Route {
    Route { method: "GET", path, does, takes: "", answers, access: Access::See }
}

const fn post(path: &'static str, does: &'static str, takes: &'static str, answers: &'static str) -> Route {
    Route { method: "POST", path, does, takes, answers, access: Access::Deploy }
}

const fn delete(path: &'static str, does: &'static str, answers: &'static str) -> Route {
    Route { method: "DELETE", path, does, takes: "", answers, access: Access::Deploy }
}

const fn put(path: &'static str, does: &'static str, takes: &'static str, answers: &'static str) -> Route {
    Route { method: "PUT", path, does, takes, answers, access: Access::Deploy }
}

/// Name for answers that aren't JSON.
pub const TEXT: &str = "a text";

const OF_A_NODE: &str = "query: node";
const SET_SECRET: &str = "gives it a new version; what runs isn't touched";
const ITS_VERSIONS: &str = "its versions, newest first, and who uses them; no values";
const DELETE_SECRET: &str = "deletes it, if nothing uses it";
const ITS_VALUE: &str = "its value; the audit log records who reads it";
const ROLL_SECRET: &str = "brings everything that uses it to its newest version";

impl Route {
    const fn with(self, takes: &'static str) -> Self {
        Self { takes, ..self }
    }

    const fn only(self, access: Access) -> Self {
        Self { access, ..self }
    }

    /// Returns true if only the machine's own socket answers the route.
    pub fn is_local(&self) -> bool {
        self.access == Access::Local
    }

    /// Returns true if the route is about a machine: the node named by `node=` answers, whichever node receives the
    /// request.
    pub fn is_of_a_node(&self) -> bool {
        matches!(self.path, ACTORS | ACTORS_RESTART | CERTS | DOCTOR | MESH | QUORUM)
    }

    pub fn is_write(&self) -> bool {
        (self.method != "GET" && self.path != PLAN) || self.path == EXEC
    }

    /// Returns true if a repeated request, recognized by its [`IDEMPOTENCY_KEY`], is carried out only once. Such
    /// requests go through the cluster's log. Requests about the machine alone aren't remembered.
    pub fn is_done_once(&self) -> bool {
        self.is_write()
            && !matches!(
                self.path,
                EXEC | INIT | JOIN | DAEMON_JOIN | ACTORS_RESTART | RECOVER | RESTORE | SIGNAL
            )
    }

    /// Returns the segments of `path` that stand for this route's names, still percent-encoded. `None` if the path
    /// belongs to another route.
    pub fn names_in<'a>(&self, path: &'a str) -> Option<Vec<(&'static str, &'a str)>> {
        let (mut route, mut path) = (self.path.split('/'), path.split('/'));
        let mut names = vec![];
        loop {
            match (route.next(), path.next()) {
                (None, None) => return Some(names),
                (Some(name), Some(part)) => {
                    match name.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
                        Some(name) if !part.is_empty() => names.push((name, part)),
                        None if name == part => {}
                        _ => return None,
                    }
                }
                _ => return None,
            }
        }
    }
}

pub const ROUTES: [Route; 81] = [
    get(OPENAPI, "every route, shape and refusal, as OpenAPI 3.1 says it", "a document"),
    get(STATUS, "the cluster on one page", "Status"),
    get(NODES, "the nodes", "list of Node"),
    post(NODE_LABELS, "gives it labels and takes some away; what runs isn't moved", "LabelRequest", "Node")
        .only(Access::Admin),
    post(NODE_DRAIN, "has it emptied: what runs on it goes elsewhere, and it gets no more", "", "Node")
        .only(Access::Admin),
    post(NODE_RESUME, "lets it have work again", "", "Node").only(Access::Admin),
    delete(NODE, "removes it from the cluster, if nothing runs on it or it is down", "RemovedNode")
        .with("query: force")
        .only(Access::Admin),
    get(MEMBER, "whether the cluster has removed the node of this number", "Member").only(Access::Public),
    get(SERVICES, "services and tasks", "list of Service"),
    get(ALLOCS, "their instances", "list of Alloc").with("query: project, service, all"),
    get(TOP, "what nodes and allocs use, read when it is asked", "Top"),
    get(METRICS, "numbers of the node for Prometheus", TEXT).only(Access::SeeAll),
    get(TASKS, "the tasks that wait or run", "list of Task").with("query: project, task, all"),
    post(TASKS, "has a task run once; its id is there at once", "SpawnRequest", "Task"),
    get(TASK, "a task: how it is, or how it ended", "Task"),
    post(KILL, "ends it: its stop signal, its grace, then SIGKILL", "", "Task"),
    post(SIGNAL, "sends its program a signal, and leaves the rest to it", "SignalRequest", "Task"),
    get(PROJECTS, "the projects", "list of Project"),
    delete(PROJECT, "undeploys it: stops everything of it and forgets it", "Deploy"),
    get(HISTORY, "its deploys, newest first", "list of HistoryEntry"),
    post(ROLLBACK, "brings an earlier config back", "RollbackRequest", "Deploy"),
    post(SCALE, "changes the number of replicas", "ScaleRequest", "Deploy"),
    post(RESTART, "replaces the replicas by new ones of the same version", "", "Deploy"),
    get(WHY, "why it isn't as wanted", "Why"),
    post(PLAN, "what a deploy would do; changes nothing", "DeployRequest", "Plan"),
    post(DEPLOYS, "deploys a config file", "DeployRequest", "Deploy"),
    get(DEPLOY, "a deploy as it stands", "Deploy"),
    get(PROGRESS, "what happens in it, from its beginning to its end", "stream of Progress"),
    post(CANCEL, "calls it off", "", "Deploy"),
    get(SECRETS, "the secrets, without their values", "list of Secret"),
    put(SHARED_SECRET, SET_SECRET, "SetRequest", "SecretSet").only(Access::DeployAll),
    get(SHARED_SECRET, ITS_VERSIONS, "SecretHistory"),
    delete(SHARED_SECRET, DELETE_SECRET, "Secret").only(Access::DeployAll),
    get(SHARED_SECRET_VALUE, ITS_VALUE, "Value").with("query: version").only(Access::DeployAll),
    post(SHARED_SECRET_ROLL, ROLL_SECRET, "", "Rolled").only(Access::DeployAll),
    put(SECRET, SET_SECRET, "SetRequest", "SecretSet"),
    get(SECRET, ITS_VERSIONS, "SecretHistory"),
    delete(SECRET, DELETE_SECRET, "Secret"),
    get(SECRET_VALUE, ITS_VALUE, "Value").with("query: version").only(Access::Deploy),
    post(SECRET_ROLL, ROLL_SECRET, "", "Rolled"),
    get(
        SITES,
        "the hosts at which services are reached from outside, with their certificates",
        "list of HostRoute",
    ),
    get(PORTS, "the ports that all nodes open for services", "list of ServedPort"),
    get(HOST_CERTS, "the hosts that have a certificate of your own", "list of OwnCertificate"),
    post(HOST_CERTS, "has one shown for the hosts that it names", "AddCertificate", "list of OwnCertificate")
        .only(Access::Admin),
    delete(HOST_CERT, "forgets it; the host gets one from the issuer again", "{}").only(Access::Admin),
    get(DNS, "what the name server answers a container, and why", "DnsAnswer").with("query: name, project"),
    get(ISSUER, "the ACME server that issues certificates for hosts", "Issuer"),
    put(ISSUER, "has all certificates issued by another ACME server", "SetIssuer", "Issuer")
        .only(Access::Admin),
    get(SETTINGS, "the cluster's settings", "ClusterSettings"),
    post(SETTINGS, "changes those that it names", "SettingsChange", "ClusterSettings").only(Access::Admin),
    get(REBALANCE, "the moves of replicas that would balance the nodes, and the last rebalance", "Rebalance"),
    post(REBALANCE, "moves replicas to nodes that suit them better, one after the other", "", "Rebalance")
        .only(Access::Admin),
    delete(REBALANCE, "stops that; replicas that were moved stay", "Rebalance").only(Access::Admin),
    get(VOLUMES, "the persistent volumes", "list of Volume"),
    delete(VOLUME, "removes it with its data, if nothing uses it", "Volume"),
    get(
        INSPECT,
        "all that is known about one thing: whatever has a name; `KIND:NAME` where several have it",
        "Inspected",
    ),
    get(EXEC, "runs a program in a container; a WebSocket", "messages ExecTold")
        .with("messages ExecAsk")
        .only(Access::Deploy),
    get(LOGS, "what programs wrote", "stream of LogLine")
        .with("query: name, follow, n, since, previous, all, run, stream, lossless"),
    get(EVENTS, "what happened in the cluster", "list of Event; with follow a stream of them")
        .with("query: follow, since_id"),
    get(ACTORS, "both trees of actors of the node", "Actors").with(OF_A_NODE).only(Access::SeeAll),
    post(ACTORS_RESTART, "has an actor started again by its supervisor", "RestartActor; query: node", "{}")
        .only(Access::Admin),
    get(MESH, "the encrypted network between nodes, as the node sees it", "Mesh")
        .with(OF_A_NODE)
        .only(Access::SeeAll),
    get(DOCTOR, "what the node finds wrong with its machine", "Report").with(OF_A_NODE).only(Access::SeeAll),
    get(QUORUM, "whether the cluster can change anything, as the node sees it", "Quorum")
        .with(OF_A_NODE)
        .only(Access::SeeAll),
    get(CERTS, "the certificates that the node shows", "list of Certificate").with(OF_A_NODE),
    post(
        ROTATE_CA,
        "gives the cluster another CA; the one before is trusted for a while",
        "RotateCa",
        "RotatedCa",
    )
    .only(Access::Admin),
    get(WHOAMI, "who asks, as the cluster sees it", "Whoami"),
    get(TOKENS, "the tokens, without what proves them", "list of TokenInfo").only(Access::Admin),
    post(TOKENS, "makes a token, which is shown this once", "CreateToken", "CreatedToken")
        .only(Access::Admin),
    delete(TOKEN, "revokes it, by its name or number: at once it is good for nothing", "TokenInfo")
        .only(Access::Admin),
    get(AUDIT, "what was done, on whose word", "list of AuditRecord; with follow a stream of them")
        .with("query: follow, since_id")
        .only(Access::Admin),
    get(REGISTRIES, "the registries that the cluster has credentials for", "list of RegistryInfo")
        .only(Access::Admin),
    post(REGISTRIES, "gives credentials for a registry; they are kept sealed", "SetRegistry", "RegistryInfo")
        .only(Access::Admin),
    delete(REGISTRY, "forgets the credentials for it", "{}").only(Access::Admin),
    get(DAEMON, "the daemon, whether it is a member or not", "Daemon").only(Access::Local),
    post(RECOVER, "makes the node lead alone, after the majority of voters was lost", "", "Recovery")
        .only(Access::Local),
    get(BACKUP, "all that the cluster knows, with its keys, in clear", "Backup").only(Access::Local),
    post(RESTORE, "makes a cluster of the node, with the state of a backup", "RestoreRequest", "Restoration")
        .only(Access::Local),
    post(INIT, "makes a cluster of the node", "InitRequest", "Initialized").only(Access::Local),
    post(JOIN, "takes a machine into the cluster", "JoinRequest", "Admitted").only(Access::Join),
    post(DAEMON_JOIN, "has the node join a cluster", "JoinCluster", "JoinedCluster").only(Access::Local),
];

/// The route that answers `method` at `path`.
pub fn find(method: &str, path: &str) -> Option<&'static Route> {
    // HEAD is GET without the body (RFC 9110 §9.3.2).
    let method = if method == "HEAD" { "GET" } else { method };
    ROUTES.iter().find(|route| route.method == method && route.names_in(path).is_some())
}

/// Returns true for a read, which may have [`CONSISTENT`] in its query. `path` may have a query.
pub fn is_read(method: &str, path: &str) -> bool {
    find(method, path.split('?').next().unwrap_or_default()).is_some_and(|route| !route.is_write())
}

/// `path` with a word more in its query.
pub fn with_word(path: &str, word: &str) -> String {
    let sign = if path.contains('?') { '&' } else { '?' };
    format!("{path}{sign}{word}")
}

/// The methods that `path` takes, as `Allow` says them (RFC 9110 §10.2.1); empty: there is no such path.
pub fn methods(path: &str) -> String {
    let of_path = |route: &&Route| route.names_in(path).is_some();
    let mut methods: Vec<&str> = ROUTES.iter().filter(of_path).map(|route| route.method).collect();
    methods.extend(methods.contains(&"GET").then_some("HEAD"));
    methods.sort_unstable();
    methods.join(", ")
}

/// The path of `route` with its `{…}` filled in, in order. What is missing stays empty.
pub fn fill(route: &str, segments: &[&str]) -> String {
    let mut path = String::with_capacity(route.len());
    let mut segments = segments.iter();
    for part in route.split('/').skip(1) {
        path.push('/');
        match part.starts_with('{') {
            true => encode_into(&mut path, segments.next().copied().unwrap_or_default()),
            false => path.push_str(part),
        }
    }
    path
}

/// `path` with the fields of `query` behind it. Fields that are absent are left out; a query is a flat structure of
/// texts, numbers and truths, anything else in it is left out too.
pub fn with_query(path: &str, query: &impl serde::Serialize) -> String {
    let mut full = path.to_owned();
    let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(query) else { return full };
    let mut separator = '?';
    for (name, value) in fields {
        let text = match value {
            serde_json::Value::String(text) => text,
            serde_json::Value::Bool(_) | serde_json::Value::Number(_) => value.to_string(),
            _ => continue,
        };
        full.push(separator);
        encode_into(&mut full, &name);
        full.push('=');
        encode_into(&mut full, &text);
        separator = '&';
    }
    full
}

/// Percent-encodes all but the unreserved characters (RFC 3986 §2.3).
fn encode_into(out: &mut String, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => out.push(char::from(byte)),
            _ => drop(write!(out, "%{byte:02X}")),
        }
    }
}

#[cfg(test)]
mod tests;
