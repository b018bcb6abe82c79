//! Orders certificates for the hosts of routes, where this node leads.
//!
//! - owns: the order that is under way, and the times for questions to the issuer; what came of earlier ones is replicated state
//! - messages from: the log, through its published state; its own timer and task
//! - fails when: an order panics
//! - restarted by: the node's root, at once; a new term starts a new one
//!
//! # Why
//! - **One order at a time.** ACME servers limit how many may be open, and a hundred hosts are done within minutes.
//! - **Each step is followed by a short rest.** The server asks at any node, so all must know the new route and the account's
//!   thumbprint before.
//! - **The issuer is asked when it wants a certificate replaced** (RFC 9773). So one that it is about to revoke is replaced before.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mill_control::certificates::{failure, next, scheduled, watched};
use mill_drivers::node_drivers::NodeDrivers;
use mill_drivers_network::acme::{AcmeError, CertificateRequest, NewAccount, NewCertificate};
use mill_drivers_network::ingress;
use mill_drivers_pki::seal::SealError;
use mill_drivers_system::error_chain;
use mill_fsm::certificate::{AcmeAccount, ExternalKey, FinishedOrder, IssuedCertificate, OrderFailure};
use mill_fsm::{Cluster, Command};
use mill_model::limits::ORDER_REASON_CHARS_MAX;
use mill_model::text::cut;
use mill_model::{Timestamp, Timings};
use serde_json::{Value, json};
use strum::IntoStaticStr;
use thiserror::Error;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::kit::{Actor, ActorContext, Address, Crash, TaskHandle, TaskPanicked, TimerHandle};
use crate::raft::{self, PublishedState};

/// The label by which the account's credentials are encrypted.
const ACCOUNT: &str = "acme account";

#[derive(Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Msg {
    /// The state has changed.
    Changed,
    /// An order may be due.
    Due,
    /// A step is done, and its result is written or not.
    Done(Result<(), TaskPanicked>),
    /// The issuer was asked about a host's certificate, and may be asked again at this time.
    Asked(Result<(String, Timestamp), TaskPanicked>),
}

pub struct Args {
    pub outside: NodeDrivers,
    pub published: PublishedState,
    pub raft: Address<raft::Msg>,
}

impl Clone for Args {
    fn clone(&self) -> Self {
        let Self { outside, published, raft } = self;
        Self { outside: outside.clone(), published: published.clone(), raft: raft.clone() }
    }
}

pub struct Certificates {
    args: Args,
    step: Option<TaskHandle>,
    due: Option<TimerHandle>,
    /// Times of the next questions to the issuer, by host.
    questions: BTreeMap<String, Timestamp>,
}

impl Actor for Certificates {
    type Msg = Msg;
    type Args = Args;

    async fn start(ctx: &ActorContext<Self>, args: Args) -> Result<Self, Crash> {
        ctx.watch(args.published.cluster.subscribe(), || Msg::Changed);
        let mut state = Self { args, step: None, due: None, questions: BTreeMap::new() };
        state.look(ctx);
        Ok(state)
    }

    async fn handle(&mut self, ctx: &ActorContext<Self>, msg: Msg) -> Result<(), Crash> {
        match msg {
            Msg::Changed | Msg::Due => {}
            Msg::Done(done) => {
                self.step = None;
                done?;
            }
            Msg::Asked(asked) => {
                self.step = None;
                self.questions.extend([asked?]);
            }
        }
        self.look(ctx);
        Ok(())
    }

    fn observe(&self) -> Value {
        json!({ "orders": self.step.is_some() })
    }
}

impl Certificates {
    fn look(&mut self, ctx: &ActorContext<Self>) {
        if self.step.is_some() {
            return;
        }
        let cluster = Arc::clone(&self.args.published.cluster.borrow());
        let now = self.args.outside.drivers.clock.now();
        self.due = None;
        let Some((due, host)) = next(&cluster) else { return };
        // An order would fail, and the next one wait for long.
        if self.args.outside.drivers.seal.is_sealed() {
            self.due = Some(ctx.send_after(ctx.timings().leader_round, Msg::Due));
            return;
        }
        if due <= now {
            self.questions.remove(&host);
            return self.order(ctx, Arc::clone(&cluster), &host);
        }
        self.questions.retain(|host, _| cluster.certificates.hosts.contains_key(host));
        let watched = watched(&cluster, now).into_iter().filter(|_| cluster.certificates.account.is_some());
        let question =
            watched.map(|(host, _)| (self.questions.get(host).copied().unwrap_or(now), host)).min();
        if let Some((_, host)) = question.filter(|(at, _)| *at <= now) {
            let (args, cluster, host) = (self.args.clone(), Arc::clone(&cluster), host.to_owned());
            let timings = Arc::clone(ctx.timings());
            let ask = async move {
                let pause = args.schedule_renewal(&cluster, &host, &timings).await;
                (host, now.after(pause))
            };
            self.step = Some(ctx.spawn_task("ask", ask, Msg::Asked));
            return;
        }
        // A clock that is set meanwhile is noticed by then.
        let rest =
            question.map_or(due, |(at, _)| at.min(due)).since(now).min(ctx.timings().certificate_round);
        self.due = Some(ctx.send_after(rest, Msg::Due));
    }

    fn order(&mut self, ctx: &ActorContext<Self>, cluster: Arc<Cluster>, host: &str) {
        let (args, host, timings) = (self.args.clone(), host.to_owned(), Arc::clone(ctx.timings()));
        let step = async move {
            sleep(timings.certificate_rest).await;
            let stepped = args.step(&cluster, &host, timings.write_deadline).await;
            // The issuer may have been set again meanwhile, which forgives earlier failures.
            let latest = Arc::clone(&args.published.cluster.borrow());
            let (tried, present) = (&cluster.certificates, &latest.certificates);
            let command = match stepped {
                Ok(command) => command,
                Err(_)
                    if tried.issuer != present.issuer || tried.account_keys().ne(present.account_keys()) =>
                {
                    return;
                }
                Err(error) => {
                    let reason = error_chain(&error);
                    warn!(host, reason, "no certificate; retrying");
                    let now = args.outside.drivers.clock.now();
                    let failure = failure(&latest, &host, cut(reason, ORDER_REASON_CHARS_MAX), now, &timings);
                    finished(&cluster, &host, Err(failure))
                }
            };
            let written =
                args.raft.ask(timings.write_deadline, |reply| raft::Msg::Propose { command, reply }).await;
            if !matches!(written, Ok(Ok(_))) {
                warn!(host, "the result of an order wasn't written");
                sleep(timings.leader_round).await;
            }
        };
        self.step = Some(ctx.spawn_task("order", step, Msg::Done));
    }
}

fn finished(cluster: &Cluster, host: &str, result: Result<IssuedCertificate, OrderFailure>) -> Command {
    let outcome = crate::recorder::outcome(result.is_ok());
    metrics::counter!("mill_certificate_orders_total", "outcome" => outcome).increment(1);
    let directory = cluster.certificates.issuer.directory.clone();
    Command::FinishOrder(FinishedOrder { host: host.to_owned(), directory, result })
}

#[derive(Debug, Error)]
enum StepError {
    #[error(transparent)]
    Acme(#[from] AcmeError),
    #[error("its key can't be encrypted")]
    Seal(#[from] SealError),
}

impl Args {
    /// Registers an account if the server knows none, else orders a certificate.
    async fn step(&self, cluster: &Cluster, host: &str, deadline: Duration) -> Result<Command, StepError> {
        let (acme, seal, issuer) =
            (&*self.outside.acme, &*self.outside.drivers.seal, &cluster.certificates.issuer);
        let Some(account) = &cluster.certificates.account else { return self.register(cluster).await };
        let credentials = seal.open(ACCOUNT, &account.sealed)?;
        let replaced = cluster
            .certificates
            .shown(host)
            .filter(|(name, _)| *name == host)
            .map(|(_, issued)| &*issued.chain);
        let dns_key = cluster.certificates.dns_key.as_ref().filter(|_| host.starts_with("*."));
        let dns_key =
            dns_key.map(|key| seal.open(&ingress::label(ExternalKey::DNS_NAME), &key.sealed)).transpose()?;
        let ordered = match acme
            .order(issuer, &credentials, CertificateRequest { host, replaced, dns_key: dns_key.as_ref() })
            .await
        {
            // The order counts as failed. Otherwise a server that keeps forgetting accounts would get one after the other.
            Err(AcmeError::UnknownAccount) => {
                let command = self.register(cluster).await?;
                let propose = |reply| raft::Msg::Propose { command, reply };
                if !matches!(self.raft.ask(deadline, propose).await, Ok(Ok(_))) {
                    warn!("the cluster's new account wasn't written");
                }
                return Err(AcmeError::UnknownAccount.into());
            }
            ordered => ordered,
        };
        let NewCertificate { chain, key, from, until } = ordered?;
        info!(host, until = %until, "a certificate was issued");
        let sealed_key = seal.seal(&ingress::label(host), &key)?.into();
        let issued = IssuedCertificate::new(chain.into(), sealed_key, from, until);
        Ok(finished(cluster, host, Ok(issued)))
    }

    /// Asks the issuer when it wants a host's certificate replaced, and records that. Returns the pause before it is asked again.
    async fn schedule_renewal(&self, cluster: &Cluster, host: &str, timings: &Timings) -> Duration {
        let [shortest, longest] = timings.renewal_info_pauses;
        let certificates = &cluster.certificates;
        let Some(((_, issued), account)) = certificates.shown(host).zip(certificates.account.as_ref()) else {
            return longest;
        };
        let ask = async {
            let credentials = self.outside.drivers.seal.open(ACCOUNT, &account.sealed)?;
            Ok::<_, StepError>(
                self.outside.acme.renewal_window(&certificates.issuer, &credentials, &issued.chain).await?,
            )
        };
        let window = match ask.await {
            Ok(Some(window)) => window,
            Ok(None) => return longest,
            Err(error) => {
                info!(
                    host,
                    error = error_chain(&error),
                    "the issuer gave no renewal time; keeping the current one"
                );
                return timings.certificate_round;
            }
        };
        let mut chance = [0; 2];
        // Without randomness it is the beginning of the window.
        let _ = self.outside.random.fill(&mut chance);
        if let Some(at) = scheduled(issued, (window.start, window.end), u16::from_ne_bytes(chance)) {
            let command = Command::ScheduleRenewal { host: host.to_owned(), until: issued.until, at };
            let propose = |reply| raft::Msg::Propose { command, reply };
            if !matches!(self.raft.ask(timings.write_deadline, propose).await, Ok(Ok(_))) {
                return shortest;
            }
        }
        window.retry_after.clamp(shortest, longest)
    }

    async fn register(&self, cluster: &Cluster) -> Result<Command, StepError> {
        let (issuer, seal) = (&cluster.certificates.issuer, &*self.outside.drivers.seal);
        let key = cluster.certificates.external_key.as_ref();
        let key = key.map(|key| seal.open(&ingress::label(ExternalKey::NAME), &key.sealed)).transpose()?;
        let NewAccount { thumbprint, credentials } = self.outside.acme.register(issuer, key.as_ref()).await?;
        info!(directory = issuer.directory, "the cluster has a new account for certificates");
        let sealed = seal.seal(ACCOUNT, &credentials)?.into();
        let account = AcmeAccount { thumbprint, sealed };
        Ok(Command::SetAcmeAccount { directory: issuer.directory.clone(), account })
    }
}
