//! Changes records through Cloudflare's API (<https://developers.cloudflare.com/api/resources/dns/subresources/records/>).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use mill_model::SecretBox;
use reqwest::{Client, RequestBuilder};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{DnsError, Records, TTL};

pub(super) const API: &str = "https://api.cloudflare.com/client/v4";

/// The error codes of "record already exists" and "an identical record already exists".
const RECORD_EXISTS: [u32; 2] = [81057, 81058];

/// The only TTL that a proxied record can have.
const AUTOMATIC_TTL: u32 = 1;

/// More than the two addresses of each node of the largest cluster.
const RECORDS_PER_PAGE: &str = "500";

pub(super) struct Cloudflare {
    client: Client,
    api: String,
    token: SecretBox<String>,
    /// The URL of the record that was added.
    record: Option<String>,
}

#[derive(Deserialize)]
struct Envelope<T> {
    result: Option<T>,
    #[serde(default)]
    errors: Vec<Problem>,
}

#[derive(Deserialize)]
struct Problem {
    #[serde(default)]
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct Zone {
    id: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    name_servers: Vec<String>,
}

/// The answer to a deletion has only the id.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    id: String,
    #[serde(rename = "type")]
    kind: String,
    content: String,
    ttl: u32,
    proxied: bool,
}

pub(super) fn read_token(text: &str) -> Result<SecretBox<String>, DnsError> {
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(DnsError::Key("an API token, which is one word"));
    }
    Ok(SecretBox::new(token.to_owned()))
}

impl Cloudflare {
    pub(super) fn new(api: &str, token: &str, deadline: Duration) -> Result<Self, DnsError> {
        mill_local::tls::install_provider();
        Ok(Self {
            client: Client::builder().timeout(deadline).build()?,
            api: api.to_owned(),
            token: read_token(token)?,
            record: None,
        })
    }

    /// Returns the name servers of the record's zone.
    pub(super) async fn add(&mut self, name: &str, value: &str) -> Result<Vec<String>, DnsError> {
        let name = name.trim_end_matches('.');
        let zone = self.zone_of(name).await?;
        let new = json!({ "type": "TXT", "name": name, "content": format!("\"{value}\""), "ttl": TTL });
        let record = match self.create(&zone, &new).await? {
            Some(record) => Some(record),
            // An earlier order has left it.
            None => {
                self.records(&zone, name).await?.into_iter().find(|it| it.content.trim_matches('"') == value)
            }
        };
        self.record = record.map(|record| self.url_of(&zone, &record));
        Ok(zone.name_servers)
    }

    pub(super) async fn remove(&self) -> Result<(), DnsError> {
        let Some(record) = &self.record else { return Ok(()) };
        self.send::<Record>(self.client.delete(record)).await.map(drop)
    }

    pub(super) async fn read(&self, name: &str) -> Result<Records, DnsError> {
        let zone = self.zone_of(name).await?;
        let mut records = self.records(&zone, name).await?;
        if records.is_empty() {
            records = self.wildcard_records(&zone, name).await?;
        }
        Ok(Records {
            addresses: records.iter().filter_map(Record::address).collect(),
            alias: records.into_iter().find(|record| record.kind == "CNAME").map(|record| record.content),
        })
    }

    /// New records are proxied if the present ones are: an unproxied one would reveal the nodes' addresses.
    pub(super) async fn replace_addresses(
        &self,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
    ) -> Result<(), DnsError> {
        let zone = self.zone_of(name).await?;
        let mut present = self.records(&zone, name).await?;
        if present.iter().any(|record| record.kind == "CNAME") {
            return Err(DnsError::Alias { name: name.to_owned() });
        }
        let covering = if present.is_empty() { self.wildcard_records(&zone, name).await? } else { vec![] };
        present.retain(|record| record.address().is_some());
        let proxied = present.iter().chain(&covering).any(|record| record.proxied);
        let ttl = if proxied { AUTOMATIC_TTL } else { ttl };
        let (kept, surplus): (Vec<_>, Vec<_>) =
            present.iter().partition(|it| it.address().is_some_and(|it| addresses.contains(&it)));

        let mut has_address = !kept.is_empty();
        let mut result = Ok(());
        for address in addresses.iter().filter(|new| kept.iter().all(|it| it.address() != Some(**new))) {
            let kind = if address.is_ipv4() { "A" } else { "AAAA" };
            let new =
                json!({ "type": kind, "name": name, "content": address, "ttl": ttl, "proxied": proxied });
            match self.create(&zone, &new).await {
                Ok(_) => has_address = true,
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }

        // A refused record must not keep a dead node in the name.
        if has_address {
            for record in surplus {
                self.send::<Record>(self.client.delete(self.url_of(&zone, record))).await?;
            }
        }
        result?;
        // A call without changes is meant to show that the token may write.
        let is_unchanged = kept.len() == addresses.len() && kept.len() == present.len();
        for record in kept.into_iter().filter(|record| is_unchanged || record.ttl != ttl && !proxied) {
            let change = self.client.patch(self.url_of(&zone, record)).json(&json!({ "ttl": ttl }));
            self.send::<Record>(change).await?;
        }
        Ok(())
    }

    /// Returns the records of the nearest wildcard above a name.
    async fn wildcard_records(&self, zone: &Zone, name: &str) -> Result<Vec<Record>, DnsError> {
        let host = name.strip_prefix("*.").unwrap_or(name);
        for parent in name_and_parents(host).skip(1).take_while(|parent| parent.ends_with(&zone.name)) {
            let records = self.records(zone, &format!("*.{parent}")).await?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
        Ok(vec![])
    }

    /// `None` if the record exists already.
    async fn create(&self, zone: &Zone, record: &Value) -> Result<Option<Record>, DnsError> {
        let request = self.client.post(format!("{}/zones/{}/dns_records", self.api, zone.id)).json(record);
        match self.exchange(request).await? {
            Err(problem) if RECORD_EXISTS.contains(&problem.code) => Ok(None),
            answer => Ok(Some(answer?)),
        }
    }

    async fn records(&self, zone: &Zone, name: &str) -> Result<Vec<Record>, DnsError> {
        let request = self.client.get(format!("{}/zones/{}/dns_records", self.api, zone.id));
        self.send(request.query(&[("name", name), ("per_page", RECORDS_PER_PAGE)])).await
    }

    fn url_of(&self, zone: &Zone, record: &Record) -> String {
        format!("{}/zones/{}/dns_records/{}", self.api, zone.id, record.id)
    }

    async fn zone_of(&self, name: &str) -> Result<Zone, DnsError> {
        for candidate in name_and_parents(name).filter(|candidate| !candidate.starts_with(['_', '*'])) {
            let request = self.client.get(format!("{}/zones", self.api)).query(&[("name", candidate)]);
            if let Some(zone) = self.send::<Vec<Zone>>(request).await?.pop() {
                return Ok(zone);
            }
        }
        Err(DnsError::NoZone { name: name.to_owned() })
    }

    async fn send<T: DeserializeOwned>(&self, request: RequestBuilder) -> Result<T, DnsError> {
        Ok(self.exchange(request).await??)
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
    ) -> Result<Result<T, Problem>, DnsError> {
        let response = request.bearer_auth(self.token.expose()).send().await?;
        let status = response.status();
        let Envelope { result, errors } = response.json().await?;
        Ok(match (result, errors.into_iter().next()) {
            (Some(result), None) => Ok(result),
            (_, problem) => Err(problem.unwrap_or_else(|| Problem { code: 0, message: status.to_string() })),
        })
    }
}

fn name_and_parents(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1))
}

impl Record {
    fn address(&self) -> Option<IpAddr> {
        if matches!(self.kind.as_str(), "A" | "AAAA") { self.content.parse().ok() } else { None }
    }
}

impl From<Problem> for DnsError {
    fn from(problem: Problem) -> Self {
        Self::Refused { reason: problem.message }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    const EXCHANGES: [(&str, &str); 5] = [
        ("GET /zones?name=staging.a.test ", r#"{"result": [], "errors": []}"#),
        ("GET /zones?name=a.test ", r#"{"result": [{"id": "z", "name_servers": ["ns.test"]}]}"#),
        ("POST /zones/z/dns_records ", r#"{"result": {"id": "r"}}"#),
        ("DELETE /zones/z/dns_records/r ", r#"{"result": {"id": "r"}}"#),
        ("DELETE ", r#"{"result": null, "errors": [{"code": 10000, "message": "Authentication error"}]}"#),
    ];

    /// Returns the bodies of the requests.
    async fn serve(listener: TcpListener, exchanges: &[(&str, &str)]) -> String {
        let mut bodies = String::new();
        for (request, response) in exchanges {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            assert!(head.starts_with(request) && head.contains("Bearer token\r"), "{head}");
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            (&mut stream).take(length.unwrap_or_default()).read_to_string(&mut bodies).await.unwrap();
            stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{response}").as_bytes()).await.unwrap();
        }
        bodies
    }

    #[tokio::test]
    async fn record_is_added_to_the_nearest_zone_and_removed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(serve(listener, &EXCHANGES));
        let mut api = Cloudflare::new(&url, "token\n", Duration::from_secs(30)).unwrap();

        assert_eq!(api.add("_acme-challenge.staging.a.test.", "proof").await.unwrap(), ["ns.test"]);
        api.remove().await.unwrap();
        assert!(api.remove().await.unwrap_err().to_string().contains("Authentication error"));
        let sent: Value = serde_json::from_str(&server.await.unwrap()).unwrap();
        assert_eq!(
            sent,
            json!({ "type": "TXT", "name": "_acme-challenge.staging.a.test", "content": "\"proof\"", "ttl": 60 })
        );
    }

    const ZONE: (&str, &str) = ("GET /zones?name=a.test ", r#"{"result": [{"id": "z", "name": "a.test"}]}"#);

    async fn against(exchanges: &'static [(&str, &str)]) -> (Cloudflare, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (
            Cloudflare::new(&url, "token", Duration::from_secs(30)).unwrap(),
            tokio::spawn(serve(listener, exchanges)),
        )
    }

    #[tokio::test]
    async fn record_that_exists_counts_as_added_and_is_removed() {
        let (mut api, server) = against(&[
            ZONE,
            ("POST ", r#"{"result": null, "errors": [{"code": 81058, "message": "An identical record already exists."}]}"#),
            ("GET /zones/z/dns_records?name=_acme-challenge.a.test&", r#"{"result": [{"id": "o", "content": "other"}, {"id": "r", "content": "\"proof\""}]}"#),
            ("DELETE /zones/z/dns_records/r ", r#"{"result": {"id": "r"}}"#),
        ])
        .await;
        api.add("_acme-challenge.a.test.", "proof").await.unwrap();
        api.remove().await.unwrap();
        server.await.unwrap();
    }

    #[tokio::test]
    async fn name_without_records_has_those_of_the_nearest_wildcard() {
        let none = r#"{"result": []}"#;
        let exchanges = vec![
            ("GET /zones?name=www.eu.a.test ", none),
            ("GET /zones?name=eu.a.test ", none),
            ZONE,
            ("GET /zones/z/dns_records?name=www.eu.a.test&", none),
            ("GET /zones/z/dns_records?name=*.eu.a.test&", none),
            (
                "GET /zones/z/dns_records?name=*.a.test&",
                r#"{"result": [{"type": "CNAME", "content": "b.test"}]}"#,
            ),
        ];
        let (api, _server) = against(exchanges.leak()).await;
        assert_eq!(api.read("www.eu.a.test").await.unwrap().alias.as_deref(), Some("b.test"));
    }

    #[tokio::test]
    async fn refused_record_does_not_keep_a_dead_node() {
        let present = r#"{"result": [
            {"id": "dead", "type": "A", "content": "192.0.2.1", "ttl": 60},
            {"id": "live", "type": "A", "content": "192.0.2.2", "ttl": 60}
        ]}"#;
        let exchanges = vec![
            ZONE,
            ("GET /zones/z/dns_records?name=a.test&", present),
            ("POST ", r#"{"result": null, "errors": [{"code": 9021, "message": "Invalid TTL"}]}"#),
            ("DELETE /zones/z/dns_records/dead ", r#"{"result": {"id": "dead"}}"#),
        ];
        let (api, server) = against(exchanges.leak()).await;
        let wanted = [[192, 0, 2, 2].into(), [192, 0, 2, 3].into()].into();
        let error = api.replace_addresses("a.test", &wanted, 30).await.unwrap_err();
        assert!(error.to_string().contains("Invalid TTL"));
        server.await.unwrap();
    }

    #[tokio::test]
    async fn addresses_are_added_before_others_are_deleted_and_stay_proxied() {
        let present = r#"{"result": [
            {"id": "dead", "type": "A", "content": "192.0.2.1", "ttl": 1, "proxied": true},
            {"id": "spf", "type": "TXT", "content": "192.0.2.9", "ttl": 300}
        ]}"#;
        let exchanges = vec![
            ZONE,
            ("GET /zones/z/dns_records?name=a.test&", present),
            (
                "POST /zones/z/dns_records ",
                r#"{"result": null, "errors": [{"code": 81057, "message": "Record already exists."}]}"#,
            ),
            ("DELETE /zones/z/dns_records/dead ", r#"{"result": {"id": "dead"}}"#),
        ];
        let (api, server) = against(exchanges.leak()).await;
        api.replace_addresses("a.test", &["2001:db8::2".parse().unwrap()].into(), 60).await.unwrap();
        let sent: Value = serde_json::from_str(&server.await.unwrap()).unwrap();
        assert_eq!(
            sent,
            json!({ "type": "AAAA", "name": "a.test", "content": "2001:db8::2", "ttl": 1, "proxied": true })
        );
    }
}
