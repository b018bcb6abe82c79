//! Changes records with dynamic updates (RFC 2136), signed with a TSIG key (RFC 8945).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, RData, Record, RecordSet, RecordType, TSigner};

use super::query::{exchange, look_up};
use super::{DnsError, TTL};
use crate::clock::{Clock as _, SystemClock};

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

        let answers = look_up(&self.server, &zone, RecordType::NS).await?.answers;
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

    /// Returns the record with its zone, whose SOA is also part of a negative answer.
    async fn locate(&self, text: &str, value: &str) -> Result<(RecordSet, Name), DnsError> {
        let name = Name::from_ascii(text)?;
        let response = look_up(&self.server, &name, RecordType::SOA).await?;
        let mut records = response.answers.into_iter().chain(response.authorities);
        let start =
            records.find(|record| record.record_type() == RecordType::SOA && record.name.zone_of(&name));
        let zone = start.ok_or_else(|| DnsError::NoZone { name: text.to_owned() })?.name;
        let data = TXT::try_new([value.as_bytes()].into_iter())
            .map_err(|error| hickory_proto::ProtoError::from(error.to_string()))?;
        Ok((Record::from_rdata(name, TTL, RData::TXT(data)).into(), zone))
    }

    async fn update(&self, mut message: Message) -> Result<(), DnsError> {
        message.finalize(&self.signer, SystemClock.now().0 / 1000)?;
        match exchange(&self.server, &message).await?.metadata.response_code {
            ResponseCode::NoError => Ok(()),
            code => Err(DnsError::Refused {
                reason: format!("{code}; check the key, the zone's update policy and both clocks"),
            }),
        }
    }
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
