//! Forwards requests to the node's name servers, and remembers their answers.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Edns, Message, ResponseCode};
use hickory_proto::serialize::binary::BinEncodable as _;
use hickory_resolver::config::ResolverOpts;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::{ResponseCache, TtlConfig};
use hickory_server::zone_handler::MessageRequest;
use mill_drivers_system::host::resolvers::NameServers;
use mill_model::Timings;
use mill_model::limits::{DNS_CACHED_MAX, DNS_FORWARDS_MAX};
use tokio::time::timeout;

use super::answer::{PAYLOAD_MAX, Reply};
use super::places::Places;
use super::upstream::Upstream;

/// A name server's answer. That there is no such record is an error.
type Outcome = Result<Message, NetError>;

/// Lists of name servers whose answers are cached. Most nodes have one or two, and those of ended containers must not pile up.
const CHOSEN_MAX: usize = 32;

pub(super) struct Forwarder {
    /// The node's `resolv.conf`, and the port of its name servers.
    file: PathBuf,
    port: u16,
    timings: Arc<Timings>,
    places: Places,
    /// The name servers, and the time at which the file was read.
    known: Mutex<Option<(Instant, Arc<Upstreams>)>>,
    /// The name servers that containers have chosen instead, by their addresses.
    chosen: Mutex<HashMap<Vec<IpAddr>, Arc<Upstreams>>>,
}

/// The node's name servers, with their answers.
struct Upstreams {
    settings: NameServers,
    servers: Vec<Upstream>,
    cache: ResponseCache,
}

impl Forwarder {
    pub(super) fn new(file: PathBuf, port: u16, timings: Arc<Timings>) -> Self {
        Self {
            file,
            port,
            timings,
            places: Places::new(DNS_FORWARDS_MAX),
            known: Mutex::default(),
            chosen: Mutex::default(),
        }
    }

    /// Asks `servers`, or the node's name servers if there are none, but not `itself`, this one.
    /// `None`: the request had to make room. Its client asks again after a
    /// while, which slows one with many dead names down.
    pub(super) async fn ask(
        &self,
        request: &MessageRequest,
        itself: Option<Ipv4Addr>,
        servers: Vec<IpAddr>,
    ) -> Option<Reply> {
        let query = request.queries.queries().first()?.original();
        let wants_dnssec = request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
        // A client that checks signatures gets other answers than the rest.
        let is_plain = !wants_dnssec && !request.metadata.checking_disabled;
        let upstreams = if servers.is_empty() { self.upstreams() } else { self.chosen(servers) };
        if is_plain && let Some(known) = upstreams.cache.get(query, Instant::now()) {
            return Some(reply(known));
        }
        let mut question = Message::query();
        question.add_query(query.clone());
        question.metadata.recursion_desired = true;
        question.metadata.authentic_data = true;
        question.metadata.checking_disabled = request.metadata.checking_disabled;
        if request.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(PAYLOAD_MAX).set_dnssec_ok(wants_dnssec);
            question.set_edns(edns);
        }
        let outcome =
            self.places.run(upstreams.ask(&question, itself.map(IpAddr::V4), &self.timings)).await?;
        let reply = reply(outcome.clone());
        if is_plain && is_small(&reply) {
            upstreams.cache.insert(query.clone(), outcome, Instant::now());
        }
        Some(reply)
    }

    fn chosen(&self, servers: Vec<IpAddr>) -> Arc<Upstreams> {
        let mut chosen = self.chosen.lock().unwrap_or_else(PoisonError::into_inner);
        if chosen.len() >= CHOSEN_MAX && !chosen.contains_key(&servers) {
            chosen.clear();
        }
        let new = |servers: &Vec<IpAddr>| {
            Arc::new(Upstreams::new(NameServers::at(servers, self.port), &self.timings))
        };
        Arc::clone(chosen.entry(servers).or_insert_with_key(new))
    }

    /// The name servers that the file names now. Answers of earlier ones are forgotten.
    fn upstreams(&self) -> Arc<Upstreams> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let before = match &*known {
            Some((read, known)) if read.elapsed() < self.timings.dns_servers_kept => {
                return Arc::clone(known);
            }
            _ => known.take().map(|(_, before)| before),
        };
        let settings = NameServers::read(&self.file, self.port);
        let same = before.filter(|before| before.settings == settings);
        let now = same.unwrap_or_else(|| Arc::new(Upstreams::new(settings, &self.timings)));
        *known = Some((Instant::now(), Arc::clone(&now)));
        now
    }
}

impl Upstreams {
    fn new(settings: NameServers, timings: &Timings) -> Self {
        let attempt = settings.timeout.unwrap_or(timings.dns_attempt);
        let servers = settings.addresses.iter().filter_map(|address| Upstream::new(*address, attempt).ok());
        let mut options = ResolverOpts::default();
        options.positive_max_ttl = Some(timings.dns_cached);
        options.negative_max_ttl = Some(timings.dns_absence_cached);
        let cache = ResponseCache::new(DNS_CACHED_MAX, TtlConfig::from_opts(&options));
        Self { servers: servers.collect(), settings, cache }
    }

    async fn ask(&self, question: &Message, itself: Option<IpAddr>, timings: &Timings) -> Outcome {
        let mut outcome = Err(NetError::NoConnections);
        for _ in 0..self.settings.attempts {
            let servers = self.servers.iter().filter(|server| Some(server.address.ip()) != itself);
            outcome = ask_each(servers, question, timings).await;
            if is_answer(&outcome) {
                break;
            }
        }
        outcome
    }
}

/// Asks name servers in their order: the next one when one has failed or is slow. The first answer counts.
async fn ask_each(
    mut servers: impl Iterator<Item = &Upstream>,
    question: &Message,
    timings: &Timings,
) -> Outcome {
    let mut asked = FuturesUnordered::new();
    let mut failure = Err(NetError::NoConnections);
    loop {
        asked.extend(servers.next().map(|server| server.ask(question)));
        match timeout(timings.dns_next_server, asked.next()).await {
            Ok(Some(outcome)) if is_answer(&outcome) => return outcome,
            Ok(Some(outcome)) => failure = outcome,
            Ok(None) => return failure,
            Err(_) => {}
        }
    }
}

fn is_answer(outcome: &Outcome) -> bool {
    matches!(outcome, Ok(_) | Err(NetError::Dns(DnsError::NoRecordsFound(_))))
}

/// The cache counts answers, not their bytes, and one may have 64 KiB.
fn is_small(reply: &Reply) -> bool {
    let records = [&reply.answers, &reply.authorities, &reply.additionals].into_iter().flatten();
    let bytes = records.map(|record| record.to_bytes().ok().map(|bytes| bytes.len())).sum::<Option<usize>>();
    bytes.is_some_and(|bytes| bytes <= PAYLOAD_MAX.into())
}

fn reply(outcome: Outcome) -> Reply {
    match outcome {
        Ok(message) => Reply {
            code: message.metadata.response_code,
            is_authoritative: false,
            is_authentic: message.metadata.authentic_data,
            answers: message.answers,
            authorities: message.authorities,
            additionals: message.additionals,
        },
        Err(NetError::Dns(DnsError::NoRecordsFound(absence))) => Reply {
            authorities: absence.authorities.as_deref().unwrap_or_default().to_vec(),
            ..Reply::of(absence.response_code)
        },
        Err(error) => {
            tracing::debug!(%error, "no name server has answered");
            Reply::of(ResponseCode::ServFail)
        }
    }
}
