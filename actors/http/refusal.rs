//! Refusals: what went wrong inside, in the words of the API (docs/reference/guarantees.md P10).

use axum::response::{IntoResponse as _, Response};
use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use mill_actors::kit::AskError;
use mill_actors::raft::ProposeError;
use mill_api::{ApiError, Code};
use mill_config::HOST_TAKEN;
use mill_fsm::quota::{QuotaError, Resource};
use mill_fsm::{NetworkRefusal, Rejected, SecretUser};
use mill_model::DeployId;

/// Returns a refusal as an answer.
pub(super) fn response(error: &ApiError) -> Response {
    let (status, wait) = (error.code.status(), error.retry_after_s);
    let mut response = (status, axum::Json(error)).into_response();
    if status == StatusCode::UNAUTHORIZED {
        // RFC 9110 §15.5.2 demands it, and some clients send their token only then.
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"mill\""));
    }
    if let Some(seconds) = wait {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    response
}

pub(super) fn no_such_deploy(id: DeployId) -> ApiError {
    ApiError::new(Code::NotFound, format!("there is no deploy #{id}"))
        .because("it never existed, or was pruned from its project's history")
        .hint("`mill history PROJECT` lists a project's deploys")
}

/// A question to the log that has no answer. Whether the write was done isn't known in the last two cases.
pub(super) fn unanswered(error: &AskError) -> ApiError {
    let look = "`mill status` and `mill events` show whether it was done";
    let (code, hint) = match error {
        AskError::Unreachable(_) => (Code::Unavailable, "nothing was written: try again in a moment"),
        AskError::Full { .. } => (Code::Overloaded, "nothing was written: try again in a moment"),
        AskError::Deadline { .. } => (Code::Deadline, look),
        AskError::Dropped { .. } => (Code::Crashed, look),
    };
    ApiError::new(code, "the write wasn't confirmed").because(error.to_string()).hint(hint)
}

/// A write that the log didn't carry out, or isn't known to have.
pub(super) fn not_proposed(error: ProposeError) -> ApiError {
    let (code, hint) = match error {
        ProposeError::Rejected(rejected) => return rejected_write(&rejected),
        ProposeError::NotLeader { leader: Some(_) } => {
            (Code::Unavailable, "send the request to the leader: `mill status` shows it")
        }
        ProposeError::NotLeader { leader: None } => {
            (Code::Unavailable, "the cluster has no leader at the moment: try again in a few seconds")
        }
        ProposeError::Lost => (Code::Unavailable, "another leader was elected meanwhile: try again"),
        ProposeError::Level { .. } => {
            (Code::Conflict, "upgrade the older nodes and try again; `mill nodes` shows their versions")
        }
        ProposeError::Overloaded => (Code::Overloaded, "nothing was written: try again in a moment"),
        ProposeError::TooLong { .. } => {
            (Code::TooLarge, "split the project in two, each with its own config")
        }
        ProposeError::Uncertain => {
            (Code::Deadline, "`mill status` and `mill events` show whether it was done")
        }
        ProposeError::Needed { .. } => {
            return ApiError::new(Code::Conflict, "the node can't be removed yet")
                .because(error.to_string())
                .hint("bring back the nodes that are down, or remove them first");
        }
        ProposeError::Halted => {
            (Code::Unavailable, "install the version of mill that the other nodes run, and start it again")
        }
    };
    ApiError::new(code, "the write wasn't carried out").because(error.to_string()).hint(hint)
}

/// A value was encrypted with the cluster key before the present one.
pub(super) fn key_replaced() -> ApiError {
    ApiError::new(Code::Unavailable, "this node doesn't use the cluster's new key yet")
        .because("the key was replaced, as it is after a node was removed")
        .hint("try again in a moment, or on another node; run `mill doctor` on this node for details")
}

/// Says which trouble of the log's is behind a refusal.
pub(super) fn in_trouble(refused: ApiError, trouble: &str) -> ApiError {
    let reason =
        refused.reason.as_ref().map_or_else(|| trouble.to_owned(), |why| format!("{why}: {trouble}"));
    refused.because(reason).hint(
        "containers keep running, and writes resume once the disk is writable; `mill doctor` checks the disk",
    )
}

/// The hint for commands that only the leader itself proposes, or nothing does.
const LEADERS_OWN: &str = "check `mill status`, and try again if needed";

const SERVICES: &str = "`mill services` lists the services";

/// A command that the state machine refused.
#[expect(clippy::too_many_lines, reason = "a table, in which each refusal stands once")]
pub(super) fn rejected_write(rejected: &Rejected) -> ApiError {
    let said = rejected.to_string();
    let plain = |code, hint: &str| ApiError::new(code, said.clone()).hint(hint);
    match rejected {
        Rejected::AlreadyBootstrapped => plain(Code::Conflict, "`mill status` shows this node's cluster"),
        Rejected::NotBootstrapped => plain(Code::Unavailable, "`mill init` creates a cluster on this node"),
        Rejected::NoSuchNode(_)
        | Rejected::NameTaken(_)
        | Rejected::AddressTaken { .. }
        | Rejected::TooManyNodes
        | Rejected::MeshFull { .. }
        | Rejected::LastManager(_)
        | Rejected::TooManyLabels => about_node(rejected),
        Rejected::NoSuchProject(_) | Rejected::NoSuchWorkload(_) => plain(Code::NotFound, SERVICES),
        Rejected::NoSuchDeploy(_)
        | Rejected::DeployEnded(_)
        | Rejected::NoTrial(_)
        | Rejected::DeployUnderWay(_)
        | Rejected::TooManyDeploys => about_deploy(rejected),
        Rejected::ProjectChanged(_) => plain(Code::Outdated, "nothing was changed: run the command again"),
        Rejected::KindChanged(_) => {
            plain(Code::Conflict, "deploy without the service first, then deploy again with the task")
        }
        Rejected::ProjectInUse(_) => {
            plain(Code::Conflict, "`mill allocs --all` shows the allocs that are still active")
        }
        Rejected::NoSuchSecret(_)
        | Rejected::SecretGone(_)
        | Rejected::SecretChanged(_)
        | Rejected::SecretOfAnother(_)
        | Rejected::SecretUsed { .. }
        | Rejected::SecretSize { .. }
        | Rejected::TooManySecrets
        | Rejected::SecretsFull => about_secret(rejected),
        Rejected::NoSuchVolume(_)
        | Rejected::VolumeUsed { .. }
        | Rejected::VolumeElsewhere { .. }
        | Rejected::VolumeReplicas { .. }
        | Rejected::VolumesApart { .. }
        | Rejected::TooManyVolumes
        | Rejected::ServicesFull { .. }
        | Rejected::Network(_)
        | Rejected::PortTaken { .. }
        | Rejected::TooManyPorts { .. }
        | Rejected::PortReserved { .. }
        | Rejected::TooManyCertificates
        | Rejected::NoSuchCertificate(_)
        | Rejected::RouteTaken { .. }
        | Rejected::HostTaken { .. } => about_place(rejected),
        Rejected::TooManyTasks { .. }
        | Rejected::TasksFull
        | Rejected::NotATask(_)
        | Rejected::Replica(_)
        | Rejected::NoSuchTask(_) => about_task(rejected),
        Rejected::TooManyImages | Rejected::NoSuchImage(_) | Rejected::ImageUsed { .. } => {
            about_image(rejected)
        }
        Rejected::Data(refusal) => super::resources::transfers::refused(refusal),
        Rejected::Quota(error) => over_quota(error),
        Rejected::TooManyReceivers => plain(Code::Conflict, "remove a receiver with `mill notify remove`"),
        Rejected::TooManyDomains => {
            plain(Code::Conflict, "point the other names at one domain with CNAME records")
        }
        Rejected::NoSuchReceiver(_) => plain(Code::NotFound, "`mill notify list` lists the receivers"),
        Rejected::KeyReused => key_reused(said),
        Rejected::KeyReplaced => key_replaced(),
        Rejected::KeysChanged | Rejected::IssuerReplaced => plain(Code::Unavailable, "try again in a moment"),
        Rejected::NoCapacity { .. } => plain(Code::Unplaceable, "`mill nodes` shows what is free"),
        Rejected::TokenNameTaken(_)
        | Rejected::TokenExists
        | Rejected::TooManyTokens
        | Rejected::NoSuchToken(_)
        | Rejected::JoinTokenUsedUp(_)
        | Rejected::LastAdmin(_)
        | Rejected::CaRetiring(_)
        | Rejected::TooManyRegistries
        | Rejected::NoSuchRegistry(_) => about_access(rejected),
        Rejected::DeployUnfinished(_)
        | Rejected::StepBackwards { .. }
        | Rejected::AllocExists(_)
        | Rejected::VersionUnknown(_)
        | Rejected::WrongProject => plain(Code::Conflict, LEADERS_OWN),
        Rejected::Invariant(broken) => defect(said).because(broken.to_string()),
    }
}

fn over_quota(error: &QuotaError) -> ApiError {
    let refusal = ApiError::new(Code::Conflict, error.to_string());
    match error {
        QuotaError::Budget { resource, .. } => {
            let remove = match resource {
                Resource::Storage => "delete a project or volume that you no longer need",
                Resource::Cpu | Resource::Memory | Resource::Pids => {
                    "remove one of its projects with `mill down -p PROJECT`"
                }
            };
            refusal
                .because(resource.default_rule())
                .hint(format!("lower the limits in the file, {remove}, or ask an admin for a larger budget"))
        }
        QuotaError::PreviewShare(_) => refusal.hint(
            "the rest is kept for other projects; delete a preview with `mill down -p PROJECT --purge`",
        ),
    }
}

fn defect(said: String) -> ApiError {
    ApiError::new(Code::Crashed, said).hint("nothing was changed; this is a bug in Mill: please report it")
}

fn about_image(rejected: &Rejected) -> ApiError {
    let (code, hint) = match rejected {
        Rejected::NoSuchImage(_) => (Code::NotFound, "`mill image list` lists the images"),
        Rejected::ImageUsed { .. } => (Code::Conflict, "deploy another version first, or `mill down`"),
        _ => (Code::Conflict, "delete unused images with `mill image delete`"),
    };
    ApiError::new(code, rejected.to_string()).hint(hint)
}

fn about_deploy(rejected: &Rejected) -> ApiError {
    match rejected {
        Rejected::NoSuchDeploy(id) => no_such_deploy(*id),
        Rejected::DeployEnded(id) => ApiError::new(Code::Conflict, format!("deploy #{id} has ended"))
            .because("only a queued or running deploy can be cancelled")
            .hint("`mill rollback PROJECT` restores the previous config"),
        Rejected::NoTrial(id) => {
            ApiError::new(Code::Conflict, format!("deploy #{id} is no longer at that step"))
                .hint(format!("`mill deploy --attach {id}` shows its progress"))
        }
        Rejected::DeployUnderWay(id) => {
            ApiError::new(Code::Conflict, format!("deploy #{id} of this project is queued or running"))
                .because("the resulting config isn't known until that deploy finishes")
                .hint(format!(
                    "`mill deploy --attach {id}` waits for it, `mill deploy --cancel {id}` cancels it"
                ))
        }
        // Too many of them wait.
        _ => ApiError::new(Code::Overloaded, rejected.to_string())
            .hint("wait for them, or supersede them all with `mill deploy --replace`"),
    }
}

fn key_reused(said: String) -> ApiError {
    ApiError::new(Code::Conflict, said)
        .because("a key identifies one request for 24 hours; a new request needs a new key")
        .hint("nothing was changed; use a new random key for each request, and reuse it only for retries")
}

fn about_node(rejected: &Rejected) -> ApiError {
    let said = rejected.to_string();
    let plain = |code, hint: &str| ApiError::new(code, said.clone()).hint(hint);
    match rejected {
        Rejected::NoSuchNode(_) => plain(Code::NotFound, "`mill nodes` lists the nodes"),
        Rejected::NameTaken(_) => plain(Code::Conflict, "give this node another name: `--name`"),
        Rejected::AddressTaken { .. } => plain(
            Code::Conflict,
            "give each machine its own address with `--advertise`; if that node is gone, remove it with `mill remove`",
        ),
        Rejected::LastManager(_) => {
            plain(Code::Conflict, "let another node join as a primary first, or keep this one")
        }
        Rejected::TooManyLabels => plain(Code::Conflict, "remove some labels: `mill node label NODE NAME-`"),
        // There is no room for another one.
        _ => plain(Code::Conflict, "remove nodes that are gone with `mill remove`; `mill nodes` lists them"),
    }
}

fn about_secret(rejected: &Rejected) -> ApiError {
    let said = rejected.to_string();
    let plain = |code, hint: &str| ApiError::new(code, said.clone()).hint(hint);
    match rejected {
        Rejected::NoSuchSecret(_) => plain(Code::NotFound, "`mill secret list` lists the secrets"),
        Rejected::SecretGone(pin) => ApiError::new(Code::Conflict, said.clone())
            .because("it was deleted, and containers that use it can't start")
            .hint(format!("set it again and deploy: `mill secret set {}`", pin.secret)),
        Rejected::SecretChanged(_) => plain(Code::Conflict, "read its newest version, and try again"),
        Rejected::SecretOfAnother(_) => {
            plain(Code::Conflict, "a project uses its own secrets and shared ones: `mill secret list`")
        }
        Rejected::SecretUsed { users, .. } => ApiError::new(Code::Conflict, said.clone())
            .because(format!("it is used by {}", listed(users)))
            .hint("remove the secret from their config and deploy first"),
        Rejected::SecretSize { .. } => plain(Code::TooLarge, "put larger files in an image or a volume"),
        // There are too many of them, or they are too large.
        _ => plain(
            Code::Conflict,
            "`mill secret list` lists the secrets; delete unused ones with `mill secret delete`",
        ),
    }
}

fn about_place(rejected: &Rejected) -> ApiError {
    let said = rejected.to_string();
    let plain = |code, hint: &str| ApiError::new(code, said.clone()).hint(hint);
    match rejected {
        Rejected::NoSuchVolume(_) => plain(Code::NotFound, "`mill volume list` lists the volumes"),
        Rejected::VolumeUsed { .. } => plain(
            Code::Conflict,
            "take the volume out of its config and deploy, or `mill undeploy` the project",
        ),
        Rejected::VolumeReplicas { .. } => {
            plain(Code::Conflict, "keep one replica, give each its own volume with `ephemeral=#true`, or share it on one node with `shared=#true`. In a Compose project, `mill up --scale` shares it")
                .because("a persistent volume has one writer unless it is shared")
        }
        Rejected::VolumesApart { .. } => plain(
            Code::Conflict,
            "`mill volume list` shows their nodes; put both on one node with `mill volume move VOLUME NODE`",
        ),
        Rejected::TooManyVolumes => plain(
            Code::Conflict,
            "`mill volume list` shows unused volumes, `mill volume delete` removes them",
        ),
        Rejected::ServicesFull { .. } => {
            plain(Code::Conflict, "remove unused services: `mill services` lists them")
        }
        Rejected::Network(NetworkRefusal::InUse(_)) => {
            plain(Code::Conflict, "stop the services in private mode with `mill stop`, and start them afterwards")
        }
        Rejected::Network(_) => {
            plain(Code::Conflict, "choose a free range, for example `mill settings container-network=10.200.0.0/16`")
        }
        Rejected::RouteTaken { .. } => plain(
            Code::Conflict,
            "choose another host or path, or take the route out of the other project and deploy that first",
        ),
        Rejected::HostTaken { .. } => plain(Code::Forbidden, HOST_TAKEN),
        Rejected::PortReserved { .. } => plain(Code::Conflict, "publish another port"),
 Rejected::PortTaken { .. } | Rejected::TooManyPorts { .. } => {
            plain(Code::Conflict, "`mill routes` lists the ports that are taken; `mill stop` frees those of a service")
        }
        Rejected::TooManyCertificates => plain(Code::Conflict, "remove unused certificates with `mill cert remove`"),
        Rejected::NoSuchCertificate(_) => plain(Code::NotFound, "`mill cert list` shows the custom certificates"),
        // Only the leader places replicas.
        _ => plain(Code::Conflict, "`mill volume list` shows where each volume is"),
    }
}

fn about_task(rejected: &Rejected) -> ApiError {
    let said = rejected.to_string();
    let plain = |code, hint: &str| ApiError::new(code, said.clone()).hint(hint);
    match rejected {
        Rejected::NotATask(_) => {
            plain(Code::Conflict, "a task can't have the name of a service: choose another with `--name`")
        }
        Rejected::Replica(_) => plain(
            Code::BadRequest,
            "`mill restart SERVICE` replaces it, `mill scale` reduces the number of replicas",
        )
        .because("it would be started again at once"),
        Rejected::NoSuchTask(_) => plain(Code::NotFound, "`mill ps --all` lists the tasks"),
        // There are too many of them.
        _ => plain(Code::Overloaded, "wait for some of them to end, or kill them: `mill ps` lists them"),
    }
}

fn about_access(rejected: &Rejected) -> ApiError {
    let said = rejected.to_string();
    let plain = |code, hint: &str| ApiError::new(code, said.clone()).hint(hint);
    match rejected {
        Rejected::TokenNameTaken(_) => {
            plain(Code::Conflict, "choose another name; `mill token list` lists the tokens")
        }
        Rejected::TokenExists => plain(Code::Conflict, "no token was created: try again"),
        Rejected::TooManyTokens => {
            plain(Code::Conflict, "revoke unused ones: `mill token list` shows when each was last used")
        }
        Rejected::NoSuchToken(_) => plain(Code::NotFound, "`mill token list` lists the tokens"),
        Rejected::JoinTokenUsedUp(_) => ApiError::new(Code::Conflict, said.clone())
            .because("the token has reached its maximum number of uses")
            .hint("an admin can create another: `mill token create --join`"),
        Rejected::LastAdmin(name) => plain(
            Code::Conflict,
            &format!(
                "create another admin token first, or run this as root on a node: `mill token revoke {name}`"
            ),
        )
        .because("without it no token could be made or revoked over the network"),
        Rejected::CaRetiring(until) => ApiError::new(Code::Conflict, "the cluster's CA was rotated recently")
            .because(format!(
                "the previous CA is trusted until {until}, and at most two can be trusted at a time"
            ))
            .hint("wait until then; `mill cert list` shows both"),
        Rejected::TooManyRegistries => {
            plain(Code::Conflict, "log out of unused registries: `mill registry list` lists them")
        }
        // There are no such credentials.
        _ => plain(Code::NotFound, "`mill registry list` lists the registries with credentials"),
    }
}

/// Most users of a secret that an answer names.
const USERS_SHOWN: usize = 10;

fn listed(users: &[SecretUser]) -> String {
    let shown: Vec<String> = users.iter().take(USERS_SHOWN).map(|user| format!("`{user}`")).collect();
    match users.len().saturating_sub(USERS_SHOWN) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests;
