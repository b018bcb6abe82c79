//! OTLP over HTTP, in protobuf (<https://opentelemetry.io/docs/specs/otlp/#otlphttp>). Attributes have the names of OpenTelemetry's
//! semantic conventions.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use mill_drivers_pki::trust::machine_tls;
use mill_drivers_system::files::off_thread;
use mill_drivers_system::retry_after::retry_after;
use mill_model::NodeName;
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::text::cut;
use mill_model::traffic::RequestSpan;
use opentelemetry_proto::tonic::collector::logs::v1::{ExportLogsServiceRequest, ExportLogsServiceResponse};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};
use prost::Message as _;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::{Client, Response, Url};

use super::{Batch, ServiceOutput, ShipError};

/// A response holds a count and a message, which may have a sentence for each record of the batch.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The field `partial_success` of a response. Without rejected records, the reason is a warning.
pub(super) struct PartialSuccess {
    pub(super) rejected: u64,
    pub(super) reason: Option<String>,
}

impl PartialSuccess {
    fn new(rejected: i64, message: &str) -> Self {
        let message = cut(message.replace(char::is_control, " "), PROBLEM_CHARS_MAX);
        Self { rejected: rejected.try_into().unwrap_or(0), reason: (!message.is_empty()).then_some(message) }
    }
}

pub(super) fn client(is_secure: bool) -> Result<Client, ShipError> {
    let client = Client::builder()
        .user_agent(concat!("mill/", env!("CARGO_PKG_VERSION")))
        // A redirected POST becomes a GET, which would succeed without the batch.
        .redirect(reqwest::redirect::Policy::none())
        .tls_backend_preconfigured(machine_tls());
    // A proxy would read the headers, which hold secrets.
    let client = if is_secure { client } else { client.no_proxy() };
    client.build().map_err(ShipError::Request)
}

pub(super) async fn post(
    client: &Client,
    (url, headers): (&str, &[(String, String)]),
    node: NodeName,
    batch: Arc<Batch>,
) -> Result<Response, ShipError> {
    let mut url = Url::parse(url).map_err(io::Error::other)?;
    let signal = if matches!(*batch, Batch::Output(_)) { "logs" } else { "traces" };
    url.set_path(&format!("{}/v1/{signal}", url.path().trim_end_matches('/')));
    let body = off_thread(move || {
        let mut body = GzEncoder::new(vec![], Compression::fast());
        body.write_all(&match &*batch {
            Batch::Output(output) => logs(&node, output).encode_to_vec(),
            Batch::Spans(spans) => traces(&node, spans).encode_to_vec(),
        })?;
        body.finish()
    });
    let request = headers.iter().fold(client.post(url), |request, (name, value)| request.header(name, value));
    let request = request.header(CONTENT_TYPE, "application/x-protobuf").header(CONTENT_ENCODING, "gzip");
    let answer =
        request.body(body.await??).send().await.map_err(|error| ShipError::Request(error.without_url()))?;
    if !answer.status().is_success() {
        return Err(ShipError::Refused {
            status: answer.status(),
            retry_after: retry_after(answer.headers()),
        });
    }
    Ok(answer)
}

/// Reads the body of a successful response. `None` if it has no such field or can't be decoded.
pub(super) async fn partial_success(mut response: Response, batch: &Batch) -> Option<PartialSuccess> {
    let mut body = vec![];
    while let Some(chunk) = response.chunk().await.ok()? {
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            return None;
        }
        body.extend_from_slice(&chunk);
    }
    Some(match batch {
        Batch::Output(_) => {
            let partial = ExportLogsServiceResponse::decode(body.as_slice()).ok()?.partial_success?;
            PartialSuccess::new(partial.rejected_log_records, &partial.error_message)
        }
        Batch::Spans(_) => {
            let partial = ExportTraceServiceResponse::decode(body.as_slice()).ok()?.partial_success?;
            PartialSuccess::new(partial.rejected_spans, &partial.error_message)
        }
    })
}

fn logs(node: &NodeName, output: &[ServiceOutput]) -> ExportLogsServiceRequest {
    let mut by_alloc = BTreeMap::<_, Vec<LogRecord>>::new();
    for output in output {
        let time = nanos(Duration::from_millis(output.chunk.at.0));
        let records = by_alloc.entry((&output.service, &output.chunk.alloc)).or_default();
        for line in output.lines() {
            // Stores order lines by their time, and Loki takes equal lines of one time for duplicates.
            let time = records.last().map_or(time, |last| time.max(last.time_unix_nano.saturating_add(1)));
            records.push(LogRecord {
                time_unix_nano: time,
                observed_time_unix_nano: time,
                body: Some(AnyValue { value: Some(Value::StringValue(line)) }),
                attributes: vec![text("log.iostream", output.chunk.stream.as_str())],
                ..LogRecord::default()
            });
        }
    }
    let resource_logs = by_alloc.into_iter().map(|((service, alloc), log_records)| {
        let attributes = vec![
            text("service.namespace", service.project.as_str()),
            text("service.name", service.name.as_str()),
            text("service.instance.id", alloc.as_str()),
            text("host.name", node.as_str()),
        ];
        ResourceLogs {
            resource: Some(Resource { attributes, ..Resource::default() }),
            scope_logs: vec![ScopeLogs { log_records, ..ScopeLogs::default() }],
            ..ResourceLogs::default()
        }
    });
    ExportLogsServiceRequest { resource_logs: resource_logs.collect() }
}

fn traces(node: &NodeName, spans: &[RequestSpan]) -> ExportTraceServiceRequest {
    let attributes = vec![text("service.name", "mill-ingress"), text("host.name", node.as_str())];
    let spans = ResourceSpans {
        resource: Some(Resource { attributes, ..Resource::default() }),
        scope_spans: vec![ScopeSpans { spans: spans.iter().map(span).collect(), ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    };
    ExportTraceServiceRequest { resource_spans: vec![spans] }
}

fn span(request: &RequestSpan) -> Span {
    // Visitors can invent methods, and a store keeps a series for each name of a span.
    let is_known =
        "GET HEAD POST PUT DELETE CONNECT OPTIONS TRACE PATCH".split(' ').any(|it| it == request.method);
    let mut attributes = vec![
        text("http.request.method", if is_known { &request.method } else { "_OTHER" }),
        text("http.route", &request.route),
        text("url.scheme", &request.scheme),
        text("url.path", &request.path),
        text("server.address", &request.host),
        text("client.address", &request.client.to_string()),
        text("mill.service", &request.service.to_string()),
        text("mill.request_id", &request.request_id),
    ];
    attributes
        .extend(request.status.map(|it| attribute("http.response.status_code", Value::IntValue(it.into()))));
    let has_failed = request.status.is_some_and(|status| status >= 500);
    Span {
        trace_id: request.trace.to_vec(),
        span_id: request.id.to_vec(),
        parent_span_id: request.parent.map(Vec::from).unwrap_or_default(),
        name: format!("{} {}", if is_known { &request.method } else { "HTTP" }, request.route),
        kind: SpanKind::Server.into(),
        start_time_unix_nano: nanos(request.times.0),
        end_time_unix_nano: nanos(request.times.1),
        attributes,
        status: has_failed.then(|| Status { code: StatusCode::Error.into(), ..Status::default() }),
        ..Span::default()
    }
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
