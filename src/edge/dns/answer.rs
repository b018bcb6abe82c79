//! Answers from the cluster's table.

use std::net::IpAddr;

use hickory_proto::op::{OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, PTR, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_server::zone_handler::MessageRequest;
use mill_model::dns::{DOMAIN, DnsRecord, DnsTable, Lookup};

/// Seconds for which clients may keep an answer. A service keeps its address; only a removed one is remembered that long.
const TTL: u32 = 5;

/// Bytes of a datagram that arrives whole on nearly all networks (<https://www.dnsflagday.net/2020/>).
pub(super) const PAYLOAD_MAX: u16 = 1232;

/// The content of a response.
#[derive(Debug, Default)]
pub(super) struct Reply {
    pub(super) code: ResponseCode,
    pub(super) is_authoritative: bool,
    /// True if another name server has checked its signatures.
    pub(super) is_authentic: bool,
    pub(super) answers: Vec<Record>,
    pub(super) authorities: Vec<Record>,
    pub(super) additionals: Vec<Record>,
}

impl Reply {
    /// A reply without records.
    pub(super) fn of(code: ResponseCode) -> Self {
        Self { code, ..Self::default() }
    }
}

/// Answers a request by the table. `None`: other name servers know the name.
pub(super) fn reply(table: &DnsTable, client: IpAddr, request: &MessageRequest) -> Option<Reply> {
    let query = match request.queries.queries() {
        _ if request.metadata.op_code != OpCode::Query => return Some(Reply::of(ResponseCode::NotImp)),
        _ if request.version() > 0 => return Some(Reply::of(ResponseCode::BADVERS)),
        [query] => query.original(),
        _ => return Some(Reply::of(ResponseCode::FormErr)),
    };
    let name = lower_case(&query.name);
    if let Some(reply) = reply_for_network(table, client, query, &name) {
        return Some(reply);
    }
    let (code, mut answers) = match table.find(&name) {
        Lookup::Foreign => return None,
        _ if !matches!(query.query_class, DNSClass::IN | DNSClass::ANY) => {
            return Some(Reply::of(ResponseCode::Refused));
        }
        Lookup::Missing if name == DOMAIN => (ResponseCode::NoError, vec![]),
        Lookup::Missing => (ResponseCode::NXDomain, vec![]),
        Lookup::Found(records) => {
            let data = records.iter().filter(|record| is_asked_for(query, record)).filter_map(data);
            (ResponseCode::NoError, data.map(|data| record(&query.name, data)).collect())
        }
    };
    if query.query_type == RecordType::SOA && name == DOMAIN {
        answers.extend(authority(&query.name));
    }
    let authorities = answers.is_empty().then(|| authority(&query.name)).flatten().into_iter().collect();
    let additionals = hosts(table, &answers);
    Some(Reply { code, is_authoritative: true, is_authentic: false, answers, authorities, additionals })
}

/// Answers by the names that a container in private mode knows within its networks.
fn reply_for_network(table: &DnsTable, client: IpAddr, query: &Query, name: &str) -> Option<Reply> {
    let IpAddr::V4(client) = client else { return None };
    // A mail server whose host name is its domain still needs that domain's MX and TXT records.
    let asks_for_address = matches!(query.query_type, RecordType::A | RecordType::AAAA | RecordType::ANY);
    if query.query_class != DNSClass::IN || name.contains('.') && !asks_for_address {
        return None;
    }
    let records = table.find_for(client, name)?;
    let data = records.iter().filter(|record| is_asked_for(query, record)).filter_map(data);
    let answers: Vec<Record> = data.map(|data| record(&query.name, data)).collect();
    let authorities = answers.is_empty().then(|| authority(&query.name)).flatten().into_iter().collect();
    Some(Reply { is_authoritative: true, answers, authorities, ..Reply::of(ResponseCode::NoError) })
}

/// The name in lower case, without the dot at its end.
fn lower_case(name: &Name) -> String {
    let mut text = String::with_capacity(name.len());
    for label in name {
        if !text.is_empty() {
            text.push('.');
        }
        // No name of the table has a dot within a label.
        text.extend(
            label.iter().map(|byte| if *byte == b'.' { '?' } else { char::from(byte.to_ascii_lowercase()) }),
        );
    }
    text
}

fn is_asked_for(query: &Query, record: &DnsRecord) -> bool {
    let kind = match record {
        DnsRecord::Address(_) => RecordType::A,
        DnsRecord::Replica { .. } => RecordType::SRV,
        DnsRecord::Name(_) => RecordType::PTR,
    };
    query.query_type == RecordType::ANY || query.query_type == kind
}

fn data(record: &DnsRecord) -> Option<RData> {
    Some(match record {
        DnsRecord::Address(address) => RData::A(A(*address)),
        // All replicas are alike.
        DnsRecord::Replica { host, port } => RData::SRV(SRV::new(0, 1, *port, absolute(host)?)),
        DnsRecord::Name(name) => RData::PTR(PTR(absolute(name)?)),
    })
}

fn absolute(name: &str) -> Option<Name> {
    let mut name = Name::from_ascii(name).ok()?;
    name.set_fqdn(true);
    Some(name)
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL, data)
}

/// The record of the zone that a name is in. Its last field says how long clients may remember that there is no such name
/// (RFC 2308 §5). Of other domains than its own the server knows single names, and each is a zone.
fn authority(name: &Name) -> Option<Record> {
    let domain = absolute(DOMAIN)?;
    let zone = if domain.zone_of(name) { domain } else { name.clone() };
    let hours = 3600;
    let soa = SOA::new(zone.clone(), zone.clone(), 1, hours, hours, hours, TTL);
    Some(record(&zone, RData::SOA(soa)))
}

/// Addresses of the hosts that answers name, which saves clients a second request.
fn hosts(table: &DnsTable, answers: &[Record]) -> Vec<Record> {
    let mut found: Vec<Record> = vec![];
    for answer in answers {
        let RData::SRV(service) = &answer.data else { continue };
        let Lookup::Found(records) = table.find(&lower_case(&service.target)) else { continue };
        if found.iter().any(|record| record.name == service.target) {
            continue;
        }
        let addresses = records.iter().filter_map(data).filter(|data| matches!(data, RData::A(_)));
        found.extend(addresses.map(|data| record(&service.target, data)));
    }
    found
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Message;
    use hickory_server::net::xfer::Protocol;
    use hickory_server::server::Request;

    use super::*;

    fn table() -> DnsTable {
        let mut table = DnsTable::default();
        table.insert("db.shop.mill", DnsRecord::Address([10, 98, 0, 7].into()));
        for port in 20_000..20_100 {
            let host = "node-1.node.mill".to_owned();
            table.insert("db.shop.mill", DnsRecord::Replica { host, port });
        }
        table.insert("node-1.node.mill", DnsRecord::Address([10, 99, 0, 1].into()));
        table.insert("7.0.98.10.in-addr.arpa", DnsRecord::Name("db.shop.mill".to_owned()));
        table.insert("db.shop", DnsRecord::Address([10, 98, 0, 7].into()));
        table
    }

    fn request(name: &str, kind: RecordType) -> Message {
        let mut request = Message::query();
        request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        request
    }

    fn ask(request: &Message) -> Option<Reply> {
        let request =
            Request::from_bytes(request.to_vec().unwrap(), ([127, 0, 0, 1], 5).into(), Protocol::Udp);
        reply(&table(), [127, 0, 0, 1].into(), &request.unwrap())
    }

    #[test]
    fn names_of_the_cluster_are_answered_with_authority() {
        for (name, kind, code, answers) in [
            ("db.shop.mill.", RecordType::A, ResponseCode::NoError, 1),
            ("DB.Shop.MILL.", RecordType::A, ResponseCode::NoError, 1),
            ("db.shop.mill.", RecordType::AAAA, ResponseCode::NoError, 0),
            ("shop.mill.", RecordType::A, ResponseCode::NoError, 0),
            ("web.shop.mill.", RecordType::A, ResponseCode::NXDomain, 0),
            ("db.shop.mill.", RecordType::SRV, ResponseCode::NoError, 100),
            ("mill.", RecordType::SOA, ResponseCode::NoError, 1),
            ("shop.mill.", RecordType::SOA, ResponseCode::NoError, 0),
            ("7.0.98.10.in-addr.arpa.", RecordType::PTR, ResponseCode::NoError, 1),
        ] {
            let response = ask(&request(name, kind)).unwrap();
            assert_eq!((response.code, response.is_authoritative), (code, true), "{name} {kind}");
            assert_eq!(response.answers.len(), answers, "{name} {kind}");
            assert_eq!(response.authorities.len(), usize::from(answers == 0), "{name} {kind}");
            assert_eq!(response.additionals.len(), usize::from(kind == RecordType::SRV));
        }
        let address = &ask(&request("db.shop.mill.", RecordType::A)).unwrap().answers[0];
        assert_eq!(address.data, RData::A(A::new(10, 98, 0, 7)));
        for (name, zone) in
            [("db.shop.mill.", "mill."), ("web.shop.mill.", "mill."), ("db.shop.", "db.shop.")]
        {
            let zones = ask(&request(name, RecordType::AAAA)).unwrap().authorities;
            assert_eq!(zones[0].name, Name::from_ascii(zone).unwrap(), "{name}");
        }
    }

    #[test]
    fn other_requests_are_forwarded_or_refused() {
        let code = |request: &Message| ask(request).map(|reply| reply.code);
        assert_eq!(code(&request("example.com.", RecordType::A)), None);
        let mut notify = request("db.shop.mill.", RecordType::A);
        notify.metadata.op_code = OpCode::Notify;
        assert_eq!(code(&notify), Some(ResponseCode::NotImp));
        let mut chaos = request("db.shop.mill.", RecordType::A);
        chaos.queries[0].query_class = DNSClass::CH;
        assert_eq!(code(&chaos), Some(ResponseCode::Refused));
        assert_eq!(code(&Message::query()), Some(ResponseCode::FormErr));
    }
}
