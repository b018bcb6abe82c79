//! Changes records through Cloudflare's API (<https://developers.cloudflare.com/api/resources/dns/subresources/records/>).

use std::time::Duration;

use mill_model::SecretBox;
use reqwest::{Client, RequestBuilder};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{DnsError, TTL};

pub(super) const API: &str = "https://api.cloudflare.com/client/v4";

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
    message: String,
}

#[derive(Deserialize)]
struct Zone {
    id: String,
    #[serde(default)]
    name_servers: Vec<String>,
}

#[derive(Deserialize)]
struct Record {
    id: String,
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
        // The process may have installed one; then that is used.
        let _ = rustls::crypto::ring::default_provider().install_default();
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
        let records = format!("{}/zones/{}/dns_records", self.api, zone.id);
        let new = json!({ "type": "TXT", "name": name, "content": format!("\"{value}\""), "ttl": TTL });
        let Record { id } = self.send(self.client.post(&records).json(&new)).await?;
        self.record = Some(format!("{records}/{id}"));
        Ok(zone.name_servers)
    }

    pub(super) async fn remove(&self) -> Result<(), DnsError> {
        let Some(record) = &self.record else { return Ok(()) };
        self.send::<Record>(self.client.delete(record)).await.map(drop)
    }

    async fn zone_of(&self, name: &str) -> Result<Zone, DnsError> {
        let mut rest = name;
        while let Some((_, parent)) = rest.split_once('.') {
            let request = self.client.get(format!("{}/zones", self.api)).query(&[("name", parent)]);
            if let Some(zone) = self.send::<Vec<Zone>>(request).await?.pop() {
                return Ok(zone);
            }
            rest = parent;
        }
        Err(DnsError::NoZone { name: name.to_owned() })
    }

    async fn send<T: DeserializeOwned>(&self, request: RequestBuilder) -> Result<T, DnsError> {
        let response = request.bearer_auth(self.token.expose()).send().await?;
        let status = response.status();
        let Envelope { result, errors } = response.json().await?;
        match (result, errors.into_iter().next()) {
            (Some(result), None) => Ok(result),
            (_, problem) => Err(DnsError::Refused {
                reason: problem.map_or_else(|| status.to_string(), |problem| problem.message),
            }),
        }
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
    async fn serve(listener: TcpListener) -> String {
        let mut bodies = String::new();
        for (request, response) in EXCHANGES {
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
        let server = tokio::spawn(serve(listener));
        let mut api = Cloudflare::new(&url, "token\n", Duration::from_secs(30)).unwrap();

        assert_eq!(api.add("_acme-challenge.staging.a.test.", "proof").await.unwrap(), ["ns.test"]);
        api.remove().await.unwrap();
        assert!(api.remove().await.unwrap_err().to_string().contains("Authentication error"));
        let sent: serde_json::Value = serde_json::from_str(&server.await.unwrap()).unwrap();
        assert_eq!(
            sent,
            json!({ "type": "TXT", "name": "_acme-challenge.staging.a.test", "content": "\"proof\"", "ttl": 60 })
        );
    }
}
