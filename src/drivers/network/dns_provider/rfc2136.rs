//! Changes records with dynamic updates (RFC 2136), signed with a TSIG key (RFC 8945).

use std::collections::BTreeSet;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::op::{Message, ResponseCode, UpdateMessage as _, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordSet, RecordType, TSigner};
use mill_drivers_system::clock::{Clock as _, SystemClock};

use super::query::{exchange, query};
use super::{DnsError, Records, TTL};

/// The difference between the two clocks that RFC 8945 §10 recommends.
const FUDGE_SECONDS: u16 = 300;

const KEY_FORMS: &str =
    "the output of `tsig-keygen` or `ALGORITHM:NAME:SECRET`, with hmac-sha256, hmac-sha384 or hmac-sha512";

pub(super) struct Rfc2136 {
    server: String,
    signer: TSigner,
}

impl Rfc2136 {
    pub(super) fn new(server: &str, key: &str) -> Result<Self, DnsError> {
        Ok(Self { server: server.to_owned(), signer: read_key(key).ok_or(DnsError::Key(KEY_FORMS))? })
    }

    /// Returns the name servers of the record's zone.
    pub(super) async fn add(&self, name: &str, value: &str) -> Result<Vec<String>, DnsError> {
        let (record, zone) = self.locate(name, value).await?;
        self.update(update_message::append(record, zone.clone(), false, false)).await?;

        let answers = self.look_up(&zone, RecordType::NS).await?.answers;
        Ok(answers
            .iter()
            .filter(|record| record.record_type() == RecordType::NS)
            .map(|record| record.data.to_string())
            .collect())
    }

    pub(super) async fn remove(&self, name: &str, value: &str) -> Result<(), DnsError> {
        let (record, zone) = self.locate(name, value).await?;
        self.update(update_message::delete_by_rdata(record, zone, false)).await
    }

    pub(super) async fn read(&self, text: &str) -> Result<Records, DnsError> {
        let name = Name::from_ascii(format!("{text}."))?;
        self.zone_of(&name).await?;
        let mut records = Records::default();
        for kind in [RecordType::A, RecordType::AAAA] {
            for record in self.look_up(&name, kind).await?.answers.iter().filter(|it| it.name == name) {
                records.addresses.extend(record.data.ip_addr());
                if let RData::CNAME(target) = &record.data {
                    records.alias = Some(target.to_ascii().trim_end_matches('.').to_owned());
                }
            }
        }
        Ok(records)
    }

    /// One update is atomic. It requires that the name is no alias, because a server ignores new addresses of one silently.
    pub(super) async fn replace_addresses(
        &self,
        text: &str,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
    ) -> Result<(), DnsError> {
        let name = Name::from_ascii(format!("{text}."))?;
        let all_of = |kind, class| {
            let mut record = Record::update0(name.clone(), 0, kind);
            record.dns_class = class;
            record
        };
        let zone = self.zone_of(&name).await?;
        let mut message = update_message::delete_rrset(all_of(RecordType::A, DNSClass::IN), zone, false);
        message.add_pre_requisite(all_of(RecordType::CNAME, DNSClass::NONE));
        message.add_update(all_of(RecordType::AAAA, DNSClass::ANY));
        message.add_updates(addresses.iter().map(|it| Record::from_rdata(name.clone(), ttl, (*it).into())));
        self.update(message).await
    }

    /// Returns the record with its zone.
    async fn locate(&self, text: &str, value: &str) -> Result<(RecordSet, Name), DnsError> {
        let name = Name::from_ascii(text)?;
        let zone = self.zone_of(&name).await?;
        let data = TXT::try_new([value.as_bytes()].into_iter())
            .map_err(|error| hickory_proto::ProtoError::from(error.to_string()))?;
        Ok((Record::from_rdata(name, TTL, RData::TXT(data)).into(), zone))
    }

    /// A zone's SOA is also part of a negative answer. After a CNAME, such as a wildcard's, it is that of the target's zone.
    async fn zone_of(&self, name: &Name) -> Result<Name, DnsError> {
        let mut asked = name.clone();
        while !asked.is_root() {
            let response = self.look_up(&asked, RecordType::SOA).await?;
            if response.answers.iter().all(|record| record.record_type() != RecordType::CNAME) {
                let mut records = response.answers.into_iter().chain(response.authorities);
                match records.find(|it| it.record_type() == RecordType::SOA && it.name.zone_of(name)) {
                    Some(start) => return Ok(start.name),
                    None => break,
                }
            }
            asked = asked.base_name();
        }
        Err(DnsError::NoZone { name: name.to_string() })
    }

    async fn update(&self, mut message: Message) -> Result<(), DnsError> {
        message.finalize(&self.signer, SystemClock.now().0 / 1000)?;
        match exchange(&self.server, &message).await?.metadata.response_code {
            ResponseCode::NoError => Ok(()),
            ResponseCode::YXRRSet => {
                let name = message.prerequisites().first().map(|record| record.name.to_string());
                Err(DnsError::Alias { name: name.unwrap_or_default() })
            }
            code => Err(refused(code)),
        }
    }

    /// The query is signed, because a server may choose its view of a zone by the key.
    async fn look_up(&self, name: &Name, kind: RecordType) -> Result<Message, DnsError> {
        let mut message = query(name, kind);
        message.finalize(&self.signer, SystemClock.now().0 / 1000)?;
        let response = exchange(&self.server, &message).await?;
        match response.metadata.response_code {
            code @ ResponseCode::NotAuth => Err(refused(code)),
            _ => Ok(response),
        }
    }
}

fn refused(code: ResponseCode) -> DnsError {
    DnsError::Refused { reason: format!("{code}; check the key, the zone's update policy and both clocks") }
}

fn read_key(text: &str) -> Option<TSigner> {
    let words: Vec<&str> = text
        .split(|it: char| it.is_whitespace() || ":\"{};".contains(it))
        .filter(|word| !word.is_empty())
        .collect();
    let ([algorithm, name, secret] | ["key", name, "algorithm", algorithm, "secret", secret]) = words[..]
    else {
        return None;
    };
    let algorithm = TsigAlgorithm::from_name(Name::from_ascii(algorithm.to_ascii_lowercase()).ok()?);
    TSigner::new(STANDARD.decode(secret).ok()?, algorithm, Name::from_ascii(name).ok()?, FUDGE_SECONDS).ok()
}
