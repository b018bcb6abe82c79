//! Generates HTTP load on the loopback with wrk and h2load. One failed request fails the measurement.

use std::path::Path;
use std::time::Duration;
use std::{fmt, fs};

use serde_json::Value;

use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::tool::Tool;
use crate::harness::{Context as _, Failed};

/// Mill orders no ACME certificate for a name under `localhost`.
pub(super) const HOST: &str = "bench.localhost";

/// Enough concurrent requests to saturate each proxy.
pub(super) const CONNECTIONS: &str = "64";
pub(super) const H2_CONNECTIONS: &str = "32";
pub(super) const H2_STREAMS: &str = "10";

/// Duration of a measurement. Five rounds of all rows and proxies take less than seven minutes.
const SECONDS: &str = "2";
/// Responses of this size may outlast a timed measurement, which would then miss the slowest ones. They are measured
/// with a fixed number of requests instead: two per connection.
const BULK_BYTES: u32 = 1_000_000;
const BULK_REQUESTS: &str = "128";
/// Fails such a measurement if a proxy stalls. It normally takes a few seconds.
const BULK_TIMEOUT: &str = "60s";
/// Longer than a measurement, because wrk leaves slower responses out of its latencies.
const WRK_TIMEOUT: &str = "10s";

/// Makes wrk print its totals as a last line of JSON. Times are in microseconds.
const WRK_SUMMARY: &str = r#"function done(summary, latency)
  local e = summary.errors
  print(string.format('{"requests":%d,"bytes":%d,"duration":%d,"p99":%d,"errors":%d}', summary.requests, summary.bytes,
    summary.duration, latency:percentile(99), e.connect + e.read + e.write + e.status + e.timeout))
end
"#;

#[derive(Clone, Copy)]
pub(super) struct Request {
    /// Bytes of the response body.
    pub(super) download: u32,
    /// Bytes of the request body.
    pub(super) upload: u32,
    pub(super) keep_alive: bool,
}

pub(super) struct Sample {
    /// Requests per second.
    pub(super) rate: f64,
    pub(super) p99: Duration,
}

impl Request {
    pub(super) fn path(self) -> String {
        let prefix = if self.upload > 0 { "/upload" } else { "" };
        format!("{prefix}/{}", self.download)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.upload > 0 {
            write!(f, "{} KB uploads, ", self.upload / 1000)?;
        }
        let reuse = if self.keep_alive { "keep-alive" } else { "a connection per request" };
        write!(f, "{} KB responses, {reuse}", self.download / 1000)
    }
}

/// Measures HTTP/1.1 without TLS.
pub(super) fn http1(folder: &Path, port: u16, request: Request) -> Result<Sample, Failed> {
    if request.download < BULK_BYTES {
        return wrk(folder, port, request);
    }
    let url = format!("http://{HOST}:{port}{}", request.path());
    h2load(
        folder,
        port,
        "http/1.1",
        &["--h1", "-c", CONNECTIONS, "-n", BULK_REQUESTS, "-T", BULK_TIMEOUT, &url],
    )
}

/// Measures GET requests over HTTP/2 with TLS.
pub(super) fn http2(folder: &Path, port: u16, path: &str) -> Result<Sample, Failed> {
    let url = format!("https://{HOST}:{port}{path}");
    h2load(folder, port, "h2", &["-c", H2_CONNECTIONS, "-m", H2_STREAMS, "-D", SECONDS, &url])
}

fn wrk(folder: &Path, port: u16, request: Request) -> Result<Sample, Failed> {
    let mut lines = vec![WRK_SUMMARY.to_owned()];
    if request.upload > 0 {
        lines.push(format!("wrk.method = 'POST'; wrk.body = string.rep('x', {})", request.upload));
    }
    if !request.keep_alive {
        lines.push("wrk.headers.Connection = 'close'".to_owned());
    }
    let script = folder.join("wrk.lua");
    fs::write(&script, lines.join("\n")).or_fail(script.display())?;
    let output = Tool::new("wrk")
        .args(["-t", "1", "-c", CONNECTIONS, "-d", SECONDS, "--timeout", WRK_TIMEOUT, "-s"])
        .args([script])
        .args(["-H", &format!("Host: {HOST}"), &format!("http://127.0.0.1:{port}{}", request.path())])
        .run()?;
    parse_wrk(&output, request.download)
}

fn h2load(folder: &Path, port: u16, protocol: &str, arguments: &[&str]) -> Result<Sample, Failed> {
    let log = folder.join("h2load.tsv");
    // h2load appends to its log.
    fs::write(&log, "").or_fail(log.display())?;
    let output = Tool::new("h2load")
        .args(["--connect-to", &format!("127.0.0.1:{port}"), "--log-file"])
        .args([&log])
        .args(arguments)
        .run()?;
    let protocol = format!("protocol: {protocol}");
    let required = [protocol.as_str(), " 0 failed, 0 errored, 0 timeout", " 0 3xx, 0 4xx, 0 5xx"];
    expect(required.iter().all(|text| output.contains(text)), "every request succeeds", &output)?;
    let rate = output.lines().find_map(|line| line.strip_prefix("finished in ")?.split(", ").nth(1));
    let rate = rate.and_then(|rate| rate.strip_suffix(" req/s")?.parse().ok()).or_fail(&output)?;
    // The third column is the latency in microseconds.
    let log = fs::read_to_string(&log).or_fail(log.display())?;
    let latencies = log.lines().map(|line| line.split('\t').nth(2)?.parse().ok());
    let mut latencies = latencies.collect::<Option<Vec<u64>>>().or_fail("malformed h2load log")?;
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).or_fail("no request finished")?;
    Ok(Sample { rate, p99: Duration::from_micros(*p99) })
}

#[expect(clippy::cast_precision_loss, reason = "the totals of a few seconds")]
fn parse_wrk(output: &str, body_bytes: u32) -> Result<Sample, Failed> {
    let summary: Value = serde_json::from_str(output.lines().last().unwrap_or_default()).or_fail(output)?;
    let requests = summary.number("/requests")? as f64;
    let bodies = summary.number("/bytes")? as f64 / f64::from(body_bytes);
    expect(requests > 0.0 && summary.number("/errors")? == 0, "every request succeeds", output)?;
    // wrk counts a redirect as a success.
    expect(bodies >= requests, "every response has its whole body", output)?;
    let duration = Duration::from_micros(summary.number("/duration")?);
    Ok(Sample {
        rate: requests / duration.as_secs_f64(),
        p99: Duration::from_micros(summary.number("/p99")?),
    })
}
