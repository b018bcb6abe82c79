//! Reads and checks the address of a collector.

use percent_encoding::percent_decode_str;
use reqwest::Url;
use reqwest::header::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The address of a collector. The state has it as encrypted JSON, so the names of its fields are a stored format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Collector {
    /// `/v1/logs` and `/v1/traces` follow the path of its URL.
    Otlp {
        url: String,
        headers: Vec<(String, String)>,
    },
    Syslog {
        transport: Transport,
        host: String,
        port: u16,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transport {
    Udp,
    Tcp,
    Tls,
}

#[derive(Debug, PartialEq, Eq, Error)]
pub enum CollectorError {
    #[error(
        "an address begins with `https://` or `http://` for OTLP, and with `syslog+tls://`, `syslog+tcp://` or `syslog+udp://`"
    )]
    Url,
    #[error("header {0} isn't `NAME: VALUE` or `NAME=VALUE,NAME=VALUE`")]
    Header(usize),
    #[error("syslog takes a host and a port, and no user, path or header")]
    Syslog,
}

impl Collector {
    /// Reads an address, and lines of headers. Docker's names for syslog's transports are understood too.
    pub fn parse(url: &str, headers: &str) -> Result<Self, CollectorError> {
        let mut url = Url::parse(url.trim()).map_err(|_| CollectorError::Url)?;
        let lines = headers.lines().map(str::trim).filter(|line| !line.is_empty()).zip(1..);
        let headers = lines.map(|(line, number)| header_line(line).ok_or(CollectorError::Header(number)));
        let headers = headers.collect::<Result<Vec<_>, _>>()?.concat();
        let (transport, port) = match url.scheme().trim_start_matches("syslog+") {
            "https" | "http" => {
                let path = url.path().trim_end_matches('/').trim_end_matches("/v1/logs").to_owned();
                url.set_path(&path);
                return Ok(Self::Otlp { url: url.into(), headers });
            }
            "udp" | "syslog" => (Transport::Udp, 514),
            "tcp" => (Transport::Tcp, 514),
            "tls" | "tcp+tls" => (Transport::Tls, 6514),
            _ => return Err(CollectorError::Url),
        };
        let is_plain = url.username().is_empty() && matches!(url.path(), "" | "/") && headers.is_empty();
        let host = url.host_str().filter(|_| is_plain).ok_or(CollectorError::Syslog)?;
        Ok(Self::Syslog {
            transport,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(port),
        })
    }

    /// Describes it without user, path and headers.
    pub fn description(&self) -> String {
        match self {
            Self::Otlp { url, .. } => {
                format!(
                    "OTLP at {}",
                    Url::parse(url).map(|url| url.origin().ascii_serialization()).unwrap_or_default()
                )
            }
            Self::Syslog { transport, host, port } => {
                format!("syslog at {host}, port {port}, by {}", format!("{transport:?}").to_uppercase())
            }
        }
    }
}

/// Parses a literal `NAME: VALUE`, or the format of `OTEL_EXPORTER_OTLP_HEADERS`: `a=b%20c,d=e`.
fn header_line(line: &str) -> Option<Vec<(String, String)>> {
    if let Some((name, value)) = line.split_once(':').filter(|(name, _)| !name.contains('=')) {
        return Some(vec![header(name, value)?]);
    }
    let decode = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        header(name, &percent_decode_str(value).decode_utf8().ok()?)
    };
    line.split_terminator(',').map(decode).collect()
}

fn header(name: &str, value: &str) -> Option<(String, String)> {
    let name = name.trim();
    let value = value.trim();
    let is_valid = name.parse::<HeaderName>().is_ok() && value.parse::<HeaderValue>().is_ok();
    is_valid.then(|| (name.to_owned(), value.to_owned()))
}
