//! Has the issuer revoke the certificates whose keys a removed node knows, where this node leads.

use std::sync::Arc;

use mill_drivers::acme::{Acme as _, AcmeError};
use mill_drivers::node_drivers::{Drivers as _, NodeDrivers};
use mill_drivers::seal::Seal as _;
use mill_drivers::{error_chain, ingress};
use mill_fsm::Command;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::{Log, Work};
use crate::member::MemberContext;

pub(super) fn plan<O: NodeDrivers>(node: Arc<MemberContext<O>>, log: Log) -> Option<Work> {
    let cluster = node.cluster();
    let (host, issued) = cluster
        .certificates
        .revocations
        .first()
        .filter(|_| {
            node.is_leading() && node.follows_keys(&cluster) && !node.outside.drivers().seal().is_sealed()
        })?
        .clone();
    let issuer = cluster.certificates.issuer.clone();
    Some(Box::pin(async move {
        // All nodes show its successor by then.
        sleep(node.timings.certificate_rest).await;
        let revoked = match node.outside.drivers().seal().open(&ingress::label(&host), &issued.sealed_key) {
            Ok(key) => node.outside.acme().revoke(&issuer, &issued.chain, &key).await,
            Err(error) => Err(AcmeError::Refused(format!("the request can't be signed: {error}"))),
        };
        match revoked {
            Ok(()) => info!(host, "a certificate whose key a removed node knows is revoked"),
            Err(error) if matches!(error, AcmeError::Refused(_)) || issued.until <= node.now() => {
                error!(host, until = %issued.until, error = error_chain(&error), "a certificate whose key a removed node knows stays valid");
            }
            Err(error) => {
                warn!(
                    host,
                    error = error_chain(&error),
                    "a certificate isn't revoked yet; another attempt follows"
                );
                return sleep(node.timings.key_rotation_rest).await;
            }
        }
        if log.propose(Command::EndRevocation { host }).await.is_err() {
            sleep(node.timings.leader_round).await;
        }
    }))
}
