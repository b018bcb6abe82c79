//! A health check, made where *this* alloc listens.
//!
//! # Why
//! With the kernel's mapping a program listens on the mapped port of the node's address, or, if it speaks IPv6 alone, on
//! that of another. Without it one may ignore `PORT` and bind what it always binds. So the mapped port is tried first, and if nothing listens there, the kernel's tables say where a process of this container does: on the
//! mapped port at another address, or on the declared one. What another replica or program has on the declared port
//! is never asked: its health isn't ours. It is named instead, if this alloc listens nowhere.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use mill_alloc::{Assignment, Check, CheckFailure, FirstRequest, PortConflict, ProbeTarget};
use mill_drivers::node_drivers::Drivers;
use mill_drivers_network::probes::{HttpRequest, ProbeFailure};
use mill_drivers_runtime::containers::{ContainerInfo, State};
use mill_drivers_system::error_chain;
use mill_drivers_system::sockets::{Listener, PortFilter};
use mill_model::ports::{MappedPort, Protocol};
use mill_model::spec::Probe;
use mill_model::spec::defaults::HEALTH_TIMEOUT;
use mill_model::template::{Part, Template};
use mill_model::{ContainerName, DecryptedSecrets, Failure, NodeName, StatusCodes};
use tokio::time::Instant;

use super::launch::facts;
use crate::secrets::{Redactor, SealedSecrets};

/// All that a check needs to know.
#[derive(Clone)]
pub(super) struct Checker {
    pub(super) drivers: Drivers,
    pub(super) node: NodeName,
    /// Address at which the container's ports are reached.
    pub(super) address: IpAddr,
    pub(super) name: ContainerName,
    pub(super) ports: Vec<MappedPort>,
    /// True if the program binds its declared ports, and needn't obey `PORT`.
    pub(super) is_mapped: bool,
    pub(super) secrets: SealedSecrets,
    /// Longest wait for a state that knows them.
    pub(super) patience: Duration,
}

/// A check over the network, its references filled in.
enum Question {
    Http(HttpRequest),
    /// Passes with any status. With `may_close` it also passes if the program closes the connection without an answer.
    Answer {
        request: HttpRequest,
        may_close: bool,
    },
    Tcp,
    Grpc,
}

impl Checker {
    /// Makes a check. What is seen is replicated and shown, so secrets in it are masked.
    pub(super) async fn check(
        &self,
        check: Check,
        assignment: &Assignment,
    ) -> Result<Option<String>, CheckFailure> {
        match self.asked(check, assignment).await {
            Ok(None) => Ok(None),
            Ok(Some(doubt)) => Ok(Some(self.masked(&doubt, assignment).await)),
            Err(failure) => {
                Err(CheckFailure { seen: self.masked(&failure.seen, assignment).await, ..failure })
            }
        }
    }

    /// Returns what a check saw in one line and without secrets.
    async fn masked(&self, seen: &str, assignment: &Assignment) -> String {
        self.redactor(assignment).await.redact(seen).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    pub(super) async fn redactor(&self, assignment: &Assignment) -> Redactor {
        self.secrets.redactor(&*self.drivers.seal, &assignment.container.pins, self.patience).await
    }

    async fn open(&self, assignment: &Assignment) -> Result<DecryptedSecrets, Failure> {
        self.secrets.open(&*self.drivers.seal, &assignment.container.pins, self.patience).await
    }

    async fn asked(&self, check: Check, assignment: &Assignment) -> Result<Option<String>, CheckFailure> {
        let secrets = match names_secrets(&check.what) {
            true => self
                .open(assignment)
                .await
                .map_err(|failure| CheckFailure { seen: failure.to_string(), clash: None })?,
            false => DecryptedSecrets::default(),
        };
        let facts = facts(assignment, &self.node, &secrets);
        let (question, port) = match check.what {
            ProbeTarget::Probe(Probe::Exec { command }) => {
                let argv = facts.fill_all(&command).map_err(plain)?;
                return self.exec(&argv, check.timeout, assignment).await.map(|()| None);
            }
            ProbeTarget::Probe(Probe::Http { path, port, host, status }) => {
                let path = facts.fill(&path).map_err(plain)?;
                (Question::Http(HttpRequest { path, host, status }), port)
            }
            ProbeTarget::Probe(Probe::Tcp { port }) => (Question::Tcp, port),
            ProbeTarget::Ports(ports) => return self.any_port(&ports, check.timeout, assignment).await,
            ProbeTarget::Answer { request, fallback } => {
                return self.first_answer(request, &fallback, check.timeout, assignment).await;
            }
            ProbeTarget::Probe(Probe::Grpc { port }) => (Question::Grpc, port),
            ProbeTarget::Runs => return self.runs().await.map(|()| None),
        };
        self.over_network(&question, port.get(), check.timeout, assignment).await
    }

    async fn first_answer(
        &self,
        FirstRequest { port, host, path }: FirstRequest,
        fallback: &[NonZeroU16],
        timeout: Duration,
        assignment: &Assignment,
    ) -> Result<Option<String>, CheckFailure> {
        let has_fallback = !fallback.is_empty();
        if has_fallback && self.any_port(&[port], HEALTH_TIMEOUT, assignment).await.is_err() {
            return self.any_port(fallback, HEALTH_TIMEOUT, assignment).await;
        }
        let request = HttpRequest { path, host, status: StatusCodes::default() };
        let question = Question::Answer { request, may_close: has_fallback };
        self.over_network(&question, port.get(), timeout, assignment).await
    }

    /// Passes if one of the ports accepts a connection. Otherwise it returns the failure of the first.
    async fn any_port(
        &self,
        ports: &[NonZeroU16],
        timeout: Duration,
        assignment: &Assignment,
    ) -> Result<Option<String>, CheckFailure> {
        let mut first = None;
        for port in ports {
            match self.over_network(&Question::Tcp, port.get(), timeout, assignment).await {
                Ok(doubt) => return Ok(doubt),
                Err(failure) => first = first.or(Some(failure)),
            }
        }
        first.map_or(Ok(None), Err)
    }

    pub(super) async fn runs(&self) -> Result<(), CheckFailure> {
        let found = self.drivers.containers.list(&self.name.alloc).await.map_err(plain)?;
        let runs =
            |found: &ContainerInfo| found.name == self.name && matches!(found.state, State::Running { .. });
        match found.iter().any(runs) {
            true => Ok(()),
            false => Err(CheckFailure { seen: "it doesn't run".to_owned(), clash: None }),
        }
    }

    async fn exec(
        &self,
        argv: &[String],
        timeout: Duration,
        assignment: &Assignment,
    ) -> Result<(), CheckFailure> {
        let outcome = self.drivers.containers.exec(&self.name, argv, timeout).await.map_err(plain)?;
        if outcome.code == 0 {
            return Ok(());
        }
        let program = argv.first().map_or("", String::as_str);
        let last = self.redactor(assignment).await.last_line(&outcome);
        Err(CheckFailure {
            seen: format!("`{program}` exited with code {}: {last}", outcome.code),
            clash: None,
        })
    }

    async fn over_network(
        &self,
        question: &Question,
        declared: u16,
        timeout: Duration,
        assignment: &Assignment,
    ) -> Result<Option<String>, CheckFailure> {
        let deadline = Instant::now() + timeout;
        let mapped = self.mapped(declared);
        match self.ask(question, SocketAddr::new(self.address, mapped), timeout).await {
            Err(failure) if failure.is_refused() => {}
            result => return result.map_err(plain),
        }
        if assignment.container_address.is_some() {
            let seen = format!("it doesn't listen on port {declared}, or only on its loopback address");
            return Err(self.with_replaced_port(CheckFailure { seen, clash: None }, assignment).await);
        }
        let ports = PortFilter::Ports([mapped, declared].into());
        let listeners = self.drivers.sockets.listeners(&ports).await.map_err(plain)?;
        let left = || deadline.saturating_duration_since(Instant::now());
        let tcp =
            |port: u16| listeners.iter().filter(move |one| one.port == port && one.protocol == Protocol::Tcp);
        let mine = |one: &&Listener| one.is_of(&self.name);
        let own = [mapped, declared].into_iter().find_map(|port| tcp(port).find(mine));
        let Some(own) = own else {
            let failure = self.nowhere(declared, mapped, tcp(declared).find(|one| !mine(one)));
            return Err(self.with_replaced_port(failure, assignment).await);
        };
        let [first, second] = self.reached_at(own);
        match self.ask(question, first, left()).await {
            Err(failure) if failure.is_refused() => self.ask(question, second, left()).await.map_err(plain),
            result => result.map_err(plain),
        }
    }

    fn mapped(&self, declared: u16) -> u16 {
        let port = self.ports.iter().find(|port| port.declared.number.get() == declared);
        port.map_or(declared, |port| port.mapped.get())
    }

    /// Returns, for each port, the address at which this alloc is reached if it isn't the mapped one. Empty if the
    /// listeners can't be read.
    pub(super) async fn locate(&self) -> Vec<Option<SocketAddr>> {
        let numbers = self.ports.iter().flat_map(|port| [port.mapped, port.declared.number]);
        let wanted = PortFilter::Ports(numbers.map(NonZeroU16::get).collect());
        let Ok(listeners) = self.drivers.sockets.listeners(&wanted).await else { return vec![] };
        self.ports.iter().map(|port| self.seen(port, &listeners)).collect()
    }

    fn seen(&self, port: &MappedPort, listeners: &[Listener]) -> Option<SocketAddr> {
        let mine = |number: NonZeroU16| {
            let on = |one: &&Listener| one.port == number.get() && one.protocol == port.declared.protocol;
            let own = listeners.iter().filter(on).filter(|one| one.is_of(&self.name));
            own.min_by_key(|one| one.address.is_loopback())
        };
        let [at, _] = self.reached_at(mine(port.mapped).or_else(|| mine(port.declared.number))?);
        (at != SocketAddr::new(self.address, port.mapped.get())).then_some(at)
    }

    /// Returns the addresses at which to try a listener. A listener on all addresses is also reached at the node's
    /// address, unless it is for IPv6 only.
    fn reached_at(&self, listener: &Listener) -> [SocketAddr; 2] {
        let at = |address| SocketAddr::new(address, listener.port);
        match listener.address {
            IpAddr::V4(address) if address.is_unspecified() => [at(self.address); 2],
            IpAddr::V6(address) if address.is_unspecified() => {
                [at(self.address), at(Ipv6Addr::LOCALHOST.into())]
            }
            address => [at(address); 2],
        }
    }

    async fn ask(
        &self,
        question: &Question,
        at: SocketAddr,
        timeout: Duration,
    ) -> Result<Option<String>, ProbeFailure> {
        let probes = &*self.drivers.probes;
        match question {
            Question::Http(request) => {
                let elsewhere = probes.http(at, request, timeout).await?;
                Ok(elsewhere.map(|redirect| redirect.to_string()))
            }
            Question::Answer { request, may_close } => match probes.http(at, request, timeout).await {
                Ok(_) | Err(ProbeFailure::Status(_)) => Ok(None),
                Err(ProbeFailure::Http { .. }) if *may_close => Ok(None),
                Err(ProbeFailure::Path { .. }) => probes.tcp(at, timeout).await.map(|()| None),
                Err(failure) => Err(failure),
            },
            Question::Tcp => probes.tcp(at, timeout).await.map(|()| None),
            Question::Grpc => probes.grpc(at, timeout).await.map(|()| None),
        }
    }

    fn nowhere(&self, declared: u16, mapped: u16, other: Option<&Listener>) -> CheckFailure {
        if self.is_mapped {
            return CheckFailure { seen: format!("it doesn't listen on port {declared}"), clash: None };
        }
        let seen = format!("it listens neither on port {mapped} ($PORT) nor on port {declared}");
        let clash = other.map(|other| PortConflict { port: declared, holder: other.to_string() });
        CheckFailure { seen, clash: clash.filter(|_| declared != mapped) }
    }

    /// Adds what Mill has replaced if the image names another port: the program may go by that.
    async fn with_replaced_port(&self, failure: CheckFailure, assignment: &Assignment) -> CheckFailure {
        let container = &assignment.container;
        if !self.is_mapped {
            // It is told of `$PORT` already.
            return failure;
        }
        let Ok(image) = self.drivers.images.config(&container.image).await else { return failure };
        let replaced = image.replaced_port(container).zip(container.ports.first());
        let Some((own, first)) = replaced else { return failure };
        let seen = format!("{}; the image sets PORT to {own}, Mill to {}", failure.seen, first.number);
        CheckFailure { seen, ..failure }
    }

    /// Returns true if another process listens on a mapped port, before this alloc has started.
    pub(super) async fn has_lost_ports(&self) -> bool {
        let mapped: BTreeSet<u16> = self.ports.iter().map(|port| port.mapped.get()).collect();
        if mapped.is_empty() {
            return false;
        }
        let listeners = self.drivers.sockets.listeners(&PortFilter::Ports(mapped)).await;
        // An earlier run may not be gone as a whole.
        let is_own = |one: &Listener| {
            let container = one.process.as_ref().and_then(|process| process.container.as_ref());
            container.is_some_and(|name| name.alloc == self.name.alloc)
        };
        listeners.is_ok_and(|listeners| !listeners.iter().all(is_own))
    }

    /// Returns the conflict if another process holds a declared port, now that the program has ended.
    pub(super) async fn clash(&self) -> Option<PortConflict> {
        if self.is_mapped {
            return None;
        }
        let declared = self.ports.iter().map(|port| port.declared.number.get());
        let own: Vec<u16> = self.ports.iter().map(|port| port.mapped.get()).collect();
        let sought = declared.filter(|port| !own.contains(port)).collect();
        let listeners = self.drivers.sockets.listeners(&PortFilter::Ports(sought)).await.ok()?;
        let speaks = |one: &&Listener| {
            self.ports
                .iter()
                .any(|port| port.declared.number.get() == one.port && port.declared.protocol == one.protocol)
        };
        let other = |one: &&Listener| !one.is_of(&self.name);
        let found = listeners.iter().filter(speaks).find(other)?;
        Some(PortConflict { port: found.port, holder: found.to_string() })
    }
}

/// Returns true if the check can't be made without opening a secret. Most checks can.
fn names_secrets(asked: &ProbeTarget) -> bool {
    let names = |template: &Template| template.references().any(|part| matches!(part, Part::Secret(_)));
    match asked {
        ProbeTarget::Probe(Probe::Exec { command }) => command.iter().any(names),
        ProbeTarget::Probe(Probe::Http { path, .. }) => names(path),
        ProbeTarget::Probe(Probe::Tcp { .. } | Probe::Grpc { .. })
        | ProbeTarget::Ports(_)
        | ProbeTarget::Answer { .. }
        | ProbeTarget::Runs => false,
    }
}

/// A failure in words.
fn plain(error: impl std::error::Error) -> CheckFailure {
    CheckFailure { seen: error_chain(&error), clash: None }
}
