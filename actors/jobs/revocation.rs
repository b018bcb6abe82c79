//! Has the issuer revoke the certificates whose keys a removed node knows, where this node leads.

use std::sync::Arc;

use mill_drivers_network::acme::AcmeError;
use mill_drivers_network::ingress;
use mill_drivers_system::error_chain;
use mill_fsm::{Cluster, Command};
use tokio::time::sleep;
use tracing::{error, info};

use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;

pub(super) struct Revocation(pub(super) JobContext);

impl Job for Revocation {
    type Work = Arc<Cluster>;

    async fn next(&mut self) -> Arc<Cluster> {
        let node = &self.0.node;
        let is_due = |cluster: &Arc<Cluster>| {
            !cluster.certificates.revocations.is_empty()
                && !cluster.is_rehearsal
                && node.leads_with_keys(cluster)
        };
        let cluster = node.until_some(|| Some(node.cluster()).filter(is_due)).await;
        // All nodes show its successor by then.
        sleep(node.timings.certificate_rest).await;
        cluster
    }

    async fn run(&mut self, cluster: Arc<Cluster>) -> JobResult {
        let JobContext { node, log } = &self.0;
        let Some((host, issued)) = cluster.certificates.revocations.first() else {
            return Ok("nothing to revoke".to_owned());
        };
        let revoked = match node.outside.drivers.seal.open(&ingress::label(host), &issued.sealed_key) {
            Ok(key) => node.outside.acme.revoke(&cluster.certificates.issuer, &issued.chain, &key).await,
            Err(error) => Err(AcmeError::Refused(format!("the request can't be signed: {error}"))),
        };
        let result = match revoked {
            Ok(()) => {
                info!(host, "a certificate whose key a removed node knows is revoked");
                format!("revoked a certificate of {host}")
            }
            Err(error) if matches!(error, AcmeError::Refused(_)) || issued.until <= node.now() => {
                error!(host, until = %issued.until, error = error_chain(&error), "a certificate whose key a removed node knows stays valid");
                format!("gave up revoking a certificate of {host}")
            }
            Err(error) => {
                let failure =
                    JobError::because(format_args!("a certificate of {host} isn't revoked yet"), &error);
                return Err(failure.retry_after(node.timings.key_rotation_rest));
            }
        };
        log.propose(Command::EndRevocation { host: host.clone() }).await?;
        Ok(result)
    }
}
