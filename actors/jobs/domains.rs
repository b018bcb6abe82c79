//! Points the records of the cluster's domains at the nodes that serve clients, where this node leads.
//!
//! It changes a name only while its records are the cluster's own. Each update is announced in the log first, so that the next
//! leader can tell half of an update from a person's edit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use mill_control::domains::{candidates, ttl_seconds, wanted};
use mill_drivers_network::dns_provider::{DnsError, Records};
use mill_drivers_system::error_chain;
use mill_fsm::certificate::ExternalKey;
use mill_fsm::domain::{Domain, DomainChange};
use mill_fsm::level::DOMAIN_OWNERSHIP;
use mill_fsm::{Cluster, Command};
use mill_gossip::Liveness;
use mill_model::NodeId;
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::outage::Reachability;
use mill_model::text::cut;
use thiserror::Error;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::credentials::{DnsAccessError, dns_access};
use crate::kit::{Job, JobError, JobResult};
use crate::member::JobContext;
use crate::raft::CommitError;

/// Interval between two looks at the nodes' health. It adds to the time of a failover.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Time that a returning node gets to load its routes. It also slows a node that keeps failing.
const RETURN_DELAY: Duration = Duration::from_secs(10);

/// Time after which a node without a daemon is withdrawn. Its ingress still answers, but doesn't learn of replaced replicas. A
/// restart or an upgrade of the daemon takes a few seconds.
const STALE_ROUTES_AFTER: Duration = Duration::from_secs(30);

/// Interval at which records are compared with the provider's, which a person or another cluster may have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// First pause after a failed update. It doubles up to [`CHECK_INTERVAL`].
const RETRY_PAUSE: Duration = Duration::from_secs(2);

type Addresses = BTreeSet<IpAddr>;

#[derive(Debug, Error)]
enum UpdateError {
    #[error(
        "the records point at another server, of which this one may be a clone; `mill domain add --replace` takes them over"
    )]
    Cloned,
    #[error(
        "someone else has changed its records to {0}, so Mill leaves them alone; `mill domain add --replace` takes them back, and `mill domain remove` gives them up"
    )]
    Foreign(String),
    /// The cause for which `mill domain add` has failed.
    #[error("{0}")]
    NotAdded(String),
    #[error(transparent)]
    Access(#[from] DnsAccessError),
    #[error(transparent)]
    Provider(#[from] DnsError),
    #[error(transparent)]
    Log(#[from] CommitError),
}

pub(super) struct DomainRecords {
    context: JobContext,
    attempts: BTreeMap<String, Attempt>,
}

/// The last update of a domain, since this node leads.
struct Attempt {
    /// The domain afterwards. An admin's change of it makes another update due.
    domain: Option<Domain>,
    addresses: Addresses,
    /// The provider's key that it has used. Only a write shows that another one works.
    key: Option<ExternalKey>,
    failures: u32,
    next_at: Instant,
}

impl Job for DomainRecords {
    type Work = Vec<(String, Addresses)>;

    async fn next(&mut self) -> Self::Work {
        let node = &self.context.node;
        let is_responsible = || {
            let cluster = node.cluster();
            !cluster.domains.is_empty() && !cluster.is_rehearsal && node.is_leading()
        };
        loop {
            if !is_responsible() {
                self.attempts.clear();
                node.until_some(|| is_responsible().then_some(())).await;
            }
            let due = self.due(&node.cluster());
            if !due.is_empty() {
                return due;
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn run(&mut self, due: Self::Work) -> JobResult {
        let cluster = self.context.node.cluster();
        let results =
            join_all(due.iter().map(|(name, addresses)| self.update(&cluster, name, addresses))).await;

        let now = self.context.node.cluster();
        self.attempts.retain(|name, _| now.domains.contains_key(name));
        let mut summary = format!("domains checked: {}", due.len());
        for ((name, addresses), result) in due.into_iter().zip(results) {
            let earlier = self.attempts.get(&name).map_or(0, |attempt| attempt.failures);
            let (failures, pause) = match &result {
                Ok(()) => (0, CHECK_INTERVAL),
                Err(_) => (
                    earlier + 1,
                    RETRY_PAUSE.saturating_mul(2u32.saturating_pow(earlier)).min(CHECK_INTERVAL),
                ),
            };
            let domain = now
                .domains
                .get(&name)
                .filter(|it| cluster.domains.get(&name).is_some_and(|before| before.settings == it.settings))
                .filter(|it| !it.published.is_empty() || result.is_err());
            let attempt = Attempt {
                domain: domain.cloned(),
                addresses,
                key: cluster.certificates.dns_key.clone(),
                failures,
                next_at: Instant::now() + pause,
            };
            self.attempts.insert(name.clone(), attempt);
            // Each domain has its own pause, so a failure mustn't pause the job.
            if result.is_err() {
                summary = format!("the records of {name} aren't updated");
            }
        }
        Ok(summary)
    }
}

impl DomainRecords {
    pub(super) const fn new(context: JobContext) -> Self {
        Self { context, attempts: BTreeMap::new() }
    }

    fn due(&self, cluster: &Cluster) -> Vec<(String, Addresses)> {
        let node = &self.context.node;
        let outages = node.published.outages.borrow().clone();
        let mut unreachable: BTreeSet<NodeId> = outages
            .into_iter()
            .filter(|(_, it)| it.machine == Reachability::Unreachable)
            .map(|(id, _)| id)
            .collect();
        let seen = node.channels.seen.borrow().clone();
        let stale = seen
            .iter()
            .filter(|(_, it)| it.standing == Liveness::Down && it.since.elapsed() >= STALE_ROUTES_AFTER);
        unreachable.extend(stale.map(|(id, _)| *id));
        let settling =
            seen.iter().filter(|(_, it)| it.standing != Liveness::Alive || it.since.elapsed() < RETURN_DELAY);
        let settling: BTreeSet<NodeId> = settling.map(|(id, _)| *id).collect();

        let mut due = vec![];
        for (name, domain) in &cluster.domains {
            let none = BTreeSet::new();
            let settling = if domain.published.is_empty() { &none } else { &settling };
            let addresses = wanted(cluster, domain, &unreachable, settling);
            let is_done = self.attempts.get(name).is_some_and(|last| {
                last.addresses == addresses
                    && last.key == cluster.certificates.dns_key
                    && last.domain.as_ref() == Some(domain)
                    && Instant::now() < last.next_at
            });
            if !is_done && !addresses.is_empty() {
                due.push((name.clone(), addresses));
            }
        }
        due
    }

    async fn update(&self, cluster: &Cluster, name: &str, addresses: &Addresses) -> Result<(), JobError> {
        let Some(domain) = cluster.domains.get(name) else { return Ok(()) };
        match self.write_records(cluster, name, domain, addresses).await {
            Ok(()) => Ok(()),
            Err(UpdateError::Log(error)) => Err(error.into()),
            Err(error) => {
                let reason = cut(error_chain(&error), PROBLEM_CHARS_MAX);
                if domain.failure.as_ref() != Some(&reason) {
                    warn!(domain = name, reason, "the DNS records can't be updated");
                    self.record(name, domain, DomainChange::Failed(reason.clone())).await?;
                }
                Err(JobError::new(reason))
            }
        }
    }

    async fn write_records(
        &self,
        cluster: &Cluster,
        name: &str,
        domain: &Domain,
        addresses: &Addresses,
    ) -> Result<(), UpdateError> {
        let is_first = domain.published.is_empty();
        if !is_first && domain.published.is_disjoint(addresses) && cluster.nodes.len() == 1 {
            return Err(UpdateError::Cloned);
        }
        let drivers = &self.context.node.outside.drivers;
        let access = dns_access(cluster, &*drivers.seal)?;
        let present = drivers.dns_records.read(&access, name).await?;

        // An admin who has seen `mill domain add` fail doesn't expect the name to move later. But if it points here already, as after
        // a lost answer, its clients depend on further updates.
        let own = candidates(cluster, &domain.settings);
        let is_own = |address: &IpAddr| own.iter().any(|(_, it)| it == address);
        let points_here = !present.addresses.is_empty() && present.addresses.iter().all(is_own);
        if let Some(failure) = domain.failure.as_ref().filter(|_| is_first && !points_here) {
            return Err(UpdateError::NotAdded(failure.clone()));
        }

        let has_written = domain.failure.is_none()
            && self.attempts.get(name).is_some_and(|last| last.key == cluster.certificates.dns_key);
        if is_first || !has_written || present.addresses != *addresses {
            if cluster.level >= DOMAIN_OWNERSHIP {
                if !domain.owns(&present.addresses) && present.addresses != *addresses {
                    return Err(UpdateError::Foreign(describe(&present)));
                }
                if !domain.owns(addresses) {
                    self.record(name, domain, DomainChange::Updating(addresses.clone())).await?;
                }
            }
            let ttl = ttl_seconds(cluster, &domain.settings);
            drivers.dns_records.replace(&access, name, addresses, ttl).await?;
            info!(domain = name, ?addresses, "updated the DNS records");
        }
        if domain.published != *addresses || domain.failure.is_some() || !domain.uncertain.is_empty() {
            self.record(name, domain, DomainChange::Published(addresses.clone())).await?;
        }
        Ok(())
    }

    /// Drops the change if an admin has set the domain again since the update began: it would pass for the result of that.
    async fn record(&self, name: &str, before: &Domain, change: DomainChange) -> Result<(), CommitError> {
        let cluster = self.context.node.cluster();
        if cluster.domains.get(name).is_some_and(|now| now.withdrawn_at == before.withdrawn_at) {
            self.context.log.propose(Command::ChangeDomain(name.to_owned(), change)).await?;
        }
        Ok(())
    }
}

fn describe(records: &Records) -> String {
    let addresses: Vec<String> = records.addresses.iter().map(IpAddr::to_string).collect();
    match &records.alias {
        Some(target) => format!("an alias of {target}"),
        None if addresses.is_empty() => "no address".to_owned(),
        None => addresses.join(", "),
    }
}
