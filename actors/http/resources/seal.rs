//! Takes shares of the root key, and makes new ones.

use mill_api::seal::{self, SealStatus, Shares, SplitRequest, UnsealRequest};
use mill_api::{ApiError, Code};
use mill_drivers_pki::seal::{RootKeyStore, UnsealError};
use mill_drivers_system::error_chain;
use mill_fsm::{Author, Command};
use tracing::warn;

use crate::caller::Caller;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(seal::GET, get).serve(seal::UNSEAL, unseal).serve(seal::SPLIT, split);
}

async fn get(Call { server, .. }: Call) -> Answer<SealStatus> {
    Ok(status(&server))
}

async fn unseal(Call { server, caller, .. }: Call, request: UnsealRequest) -> Answer<SealStatus> {
    let text = str::from_utf8(request.share.bytes().expose()).unwrap_or_default();
    root(&server)?.add_share(text).map_err(|error| {
        let (code, hint) = match error {
            UnsealError::Form => (Code::BadRequest, "a share is one word that begins with `mill-share1`"),
            UnsealError::OtherCluster => {
                (Code::BadRequest, "`mill context list` shows which cluster is selected")
            }
            UnsealError::Mismatch => {
                (Code::BadRequest, "one of the shares was altered: start again with other shares")
            }
            UnsealError::Memory { .. } => {
                (Code::Unavailable, "the daemon must be able to mount a ramfs; then give the shares again")
            }
        };
        ApiError::new(code, format!("{} can't use the share", server.node_name()))
            .because(error_chain(&error))
            .hint(hint)
    })?;
    audit(&server, caller).await;
    Ok(status(&server))
}

async fn split(Call { server, caller, .. }: Call, request: SplitRequest) -> Answer<Shares> {
    let shares = root(&server)?.split(request.scheme).map_err(|error| {
        ApiError::new(Code::Conflict, "the root key can't be split")
            .because(error.to_string())
            .hint("run this on a node that is unsealed")
    })?;
    audit(&server, caller).await;
    Ok(Shares { shares })
}

/// Records the request. A cluster that has just booted may have no leader, and must be unsealed all the same.
async fn audit(server: &Server, caller: Caller) {
    // The state can't answer a repeated request.
    let caller = Caller { once: None, ..caller };
    if server.propose(&caller, Command::AuditOnly).await.is_err() {
        let Author { token, from, what } = caller.author();
        warn!(target: "audit", token, from, what, "root key used without a record in the audit log");
    }
}

fn status(server: &Server) -> SealStatus {
    let seal = &*server.backend.drivers().seal;
    let progress = seal.root().map(|root| root.progress()).unwrap_or_default();
    SealStatus {
        node: server.node_name(),
        sealed: seal.is_sealed(),
        given: progress.given,
        needed: progress.needed,
    }
}

fn root(server: &Server) -> Answer<RootKeyStore> {
    server.backend.drivers().seal.root().ok_or_else(|| {
        ApiError::new(Code::Conflict, "the cluster has no root key")
            .because("it was made without `--seal`")
            .hint("no action is needed: its nodes decrypt secrets automatically")
    })
}
