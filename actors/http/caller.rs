//! Defines the caller of a request: who it is, what it may do, and how the audit log names it.

use std::net::IpAddr;
use std::sync::Arc;

use http::HeaderValue;
use mill_api::access::Access;
use mill_api::{ApiError, Code};
use mill_fsm::{Author, Command, IdempotencyKey};
use mill_model::grant::Grant;
use mill_model::limits::ONCE_ANSWER_BYTES_MAX;
use mill_model::{ProjectName, Role, Timestamp, TokenId};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

/// Entry point through which a connection came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// Over the root-only socket.
    Local,
    /// Over TLS, from this address.
    Remote(IpAddr),
    /// Another node, which names the original caller.
    Node,
}

/// Caller and purpose of a request. Stored in the extensions of every request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Caller {
    /// Name of the token, or `local`.
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) grant: Arc<Grant>,
    /// Its token; `None`: it needs none.
    pub(super) token: Option<TokenId>,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) origin: Origin,
    /// True if another node received the request first and passed it on.
    pub(super) is_passed_on: bool,
    /// Key that distinguishes the caller's write from other equal writes.
    pub(super) once: Option<IdempotencyKey>,
    /// Method and path.
    pub(super) what: String,
}

impl Caller {
    /// `command` on this one's word: the audit log will have it.
    pub(super) fn asks(&self, command: Command) -> Command {
        Command::Audited { author: self.author(), once: self.once.clone(), command: Box::new(command) }
    }

    /// Returns the author of a write: the caller, the source address and the purpose.
    pub(super) fn author(&self) -> Author {
        let from = self.address().map_or_else(|| "local socket".to_owned(), |address| address.to_string());
        Author { token: self.name.clone(), from, what: self.what.clone() }
    }

    /// The same, with more to be said of what it asks for.
    pub(super) fn doing(&self, what: &str) -> Self {
        Self { what: cut(&format!("{}: {what}", self.what)), ..self.clone() }
    }

    /// The address that it came from; `None`: over the node's own socket.
    pub(super) const fn address(&self) -> Option<IpAddr> {
        match self.origin {
            Origin::Remote(address) => Some(address),
            Origin::Local | Origin::Node => None,
        }
    }

    /// Returns the caller in the form that is sent to another node. It is the value of [`mill_actors::monitor::CALLER`].
    pub(super) fn passed_on(&self) -> HeaderValue {
        let told = match (self.token, self.address()) {
            (Some(token), Some(address)) => format!("{token} {address}"),
            (None, Some(_)) => "anybody".to_owned(),
            (_, None) => "local".to_owned(),
        };
        HeaderValue::try_from(told).unwrap_or_else(|_| HeaderValue::from_static(""))
    }

    /// Returns true if the request came over the node's own socket.
    pub(super) fn is_local(&self) -> bool {
        self.origin == Origin::Local
    }

    /// Lets it change a project, or says why not: for those whose request names the project elsewhere than in its path.
    pub(super) fn may_deploy(&self, project: &ProjectName) -> Result<(), ApiError> {
        match self.role.deploys(project) {
            true => Ok(()),
            false => Err(forbidden(self, Access::Deploy, Some(project))),
        }
    }

    /// The same, with the answer kept for who asks again: what it shows is gone by then.
    pub(super) fn answering(&self, answer: &impl Serialize) -> Self {
        let text = serde_json::to_string(answer).ok().filter(|text| text.len() <= ONCE_ANSWER_BYTES_MAX);
        let mut caller = self.clone();
        caller.once = caller.once.map(|once| IdempotencyKey { answer: text, ..once });
        caller
    }

    /// The same for one of several writes that a request comes to.
    pub(super) fn for_part(&self, part: &str) -> Self {
        let mut caller = self.clone();
        caller.once =
            caller.once.map(|once| IdempotencyKey { key: digest(&[&once.key, part.as_bytes()]), ..once });
        caller
    }
}

pub(super) fn forbidden(caller: &Caller, access: Access, project: Option<&ProjectName>) -> ApiError {
    let Caller { name, role, what, .. } = caller;
    let error = ApiError::new(Code::Forbidden, format!("token `{name}` may not do this"));
    let elsewhere = project.filter(|project| !role.sees(project));
    let error = match elsewhere {
        Some(project) => error.because(format!("its role is {role}, and the request is for `{project}`")),
        None => error.because(format!("its role is {role}, and {what} is for {}", access.who())),
    };
    error.hint(match (access, project) {
        (Access::See | Access::Deploy, Some(project)) => {
            format!("ask an admin for a token with this permission: `mill token create --role deployer --project {project}`")
        }
        (Access::Deploy | Access::DeployAll, _) => {
            "ask an admin for a token with this permission: `mill token create --role deployer`".to_owned()
        }
        (Access::See | Access::SeeAll, _) => {
            "ask an admin for a token with this permission: `mill token create --role viewer`".to_owned()
        }
        (Access::Metrics, _) => {
            "ask an admin for a token with this permission: `mill token create --role metrics`".to_owned()
        }
        (Access::Join, _) => "an admin can create a join token: `mill token create --join`".to_owned(),
        (Access::Admin | Access::Local | Access::Public, _) => {
            "ask an admin, or run `mill token create --role admin` as root on a node".to_owned()
        }
    })
}

/// Shortens a text for the audit log.
pub(super) fn cut(text: &str) -> String {
    text.chars().take(mill_model::limits::AUDIT_TEXT_CHARS_MAX).collect()
}

pub(super) fn digest(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
}
