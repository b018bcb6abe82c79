//! Reads the health check of a service.

use std::time::Duration;

use mill_model::limits;
use mill_model::spec::OnFailure;
use mill_model::status_codes::{StatusCodes, StatusCodesError};

use super::container::{choice, refuse_no_program};
use super::fields::{Field, Fields};
use super::ports;
use super::values::{self, entry_text, flag, missing, single, templated};
use crate::code::Code;
use crate::draft::{Container, Health, Probe, TemplateText};
use crate::kdl::{Entry, Value};
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, listed, quote};
use crate::value::{host, shell};

/// Shortest wait for a check's answer.
const TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// The kinds, by the field that asks for each.
const KINDS: [&str; 5] = ["path", "tcp", "exec", "grpc", "image"];

pub(super) fn read(
    field: &Field<'_>,
    owner: &str,
    container: &Container,
    out: &mut DiagnosticSink,
) -> Result<Health, ErrorGuaranteed> {
    let refused = refuse_argument(field, out);
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let mut wait = |name, least| inner.one(name).and_then(|field| values::duration(field, least, out).ok());
    let interval = wait("interval", limits::HEALTH_INTERVAL_MIN);
    let timeout = wait("timeout", TIMEOUT_MIN);
    let start_period = wait("start-period", Duration::ZERO);
    let retries =
        inner.one("retries").and_then(|f| values::count(f, 1..=limits::HEALTH_RETRIES_MAX, out).ok());
    let words = [("restart", OnFailure::Restart), ("no-traffic", OnFailure::NoTraffic)];
    let on_failure = inner.one("on-failure").and_then(|field| choice(field, &words, out).ok());
    Ok(Health {
        on_failure: on_failure.map(|choice| choice.value).unwrap_or_default(),
        probe: refused.map_or_else(|| probe(&inner, container, out), Err)?,
        interval: interval.map(|interval| interval.value),
        timeout: timeout.map(|timeout| timeout.value),
        retries: retries.map(|retries| retries.value),
        start_period: start_period.map(|period| period.value),
        span: field.span,
    })
}

/// `health "/health"`: likely, and easily put right.
fn refuse_argument(field: &Field<'_>, out: &mut DiagnosticSink) -> Option<ErrorGuaranteed> {
    let value = field.values.first()?;
    let written = match &value.value {
        Value::Text(text) if text.value.starts_with('/') && text.value.len() < 60 => {
            format!("did you mean `health path=\"{}\"`?", text.value)
        }
        _ => field.example(),
    };
    let finding = RawDiagnostic::new(Code::ExtraValue, value.span, "`health` takes no value of its own");
    Some(out.error(finding.because("a health check needs a type, such as `path` or `tcp`").hint(written)))
}

fn probe(
    fields: &Fields<'_>,
    container: &Container,
    out: &mut DiagnosticSink,
) -> Result<Probe, ErrorGuaranteed> {
    let mut asked = Vec::new();
    for kind in KINDS {
        let Some(field) = fields.one(kind) else { continue };
        let wanted = match kind {
            "image" if is_optional(field) => true,
            "tcp" | "grpc" | "image" => flag(field, out)?.value,
            _ => true,
        };
        if wanted {
            asked.push(field);
        }
    }
    if !asked.iter().any(|field| field.known.name == "path") {
        refuse_http_fields(fields, out);
    }
    match asked.as_slice() {
        [] => {
            let finding = RawDiagnostic::new(Code::HealthKind, fields.span, "this health check has no type");
            Err(out.error(finding.hint("for example `health path=\"/health\"`, or `health tcp=#true`")))
        }
        [field] => one_probe(field, fields, container, out),
        [first, second, ..] => {
            let names: Vec<&str> = asked.iter().map(|field| field.known.name).collect();
            let finding =
                RawDiagnostic::new(Code::HealthKind, second.span, format!("{} in one check", listed(&names)));
            Err(out.error(finding.hint("keep one of them").see(first.span, "first given here")))
        }
    }
}

fn one_probe(
    field: &Field<'_>,
    fields: &Fields<'_>,
    container: &Container,
    out: &mut DiagnosticSink,
) -> Result<Probe, ErrorGuaranteed> {
    if matches!(field.known.name, "exec" | "image") {
        if let Some(port) = fields.one("port") {
            let finding =
                RawDiagnostic::new(Code::UnexpectedProperty, port.span, "a command check can't have a port");
            let finding = finding.because("the command runs inside the container and doesn't use `port`");
            out.error(finding.hint("remove `port`"));
        }
        return match field.known.name {
            "image" => Ok(Probe::Image { is_optional: is_optional(field) }),
            _ => command(field, out).map(|command| Probe::Exec { command }),
        };
    }
    let port = ports::resolve(fields.one("port"), container, (field.span, "this check"), out);
    match field.known.name {
        "path" => {
            let path = path(field, out);
            let host = fields.one("host").map(|field| host(field, out)).transpose();
            let status = fields.one("status").map(|field| status(field, out)).transpose();
            Ok(Probe::Http { path: path?, port: port?, host: host?, status: status?.unwrap_or_default() })
        }
        "tcp" => Ok(Probe::Tcp { port: port? }),
        _ => Ok(Probe::Grpc { port: port? }),
    }
}

fn is_optional(image: &Field<'_>) -> bool {
    matches!(image.values.as_slice(), [Entry { value: Value::Text(text), .. }] if text.value == "if-any")
}

/// Complains about fields that only a check by HTTP has.
fn refuse_http_fields(fields: &Fields<'_>, out: &mut DiagnosticSink) {
    for field in ["host", "status"].into_iter().filter_map(|name| fields.one(name)) {
        let message = format!("`{}` requires an HTTP check", field.known.name);
        let finding = RawDiagnostic::new(Code::UnexpectedProperty, field.span, message);
        let finding = finding.because("only an HTTP check has a host and a status code");
        out.error(finding.hint("use an HTTP check, such as `health path=\"/health\"`, or remove the field"));
    }
}

fn host(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<String, ErrorGuaranteed> {
    values::text(field, out).and_then(|text| host::read_single(&text, out))
}

/// A number is as clear as a text.
fn status(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<StatusCodes, ErrorGuaranteed> {
    let entry = single(field, out)?;
    let written = match &entry.value {
        Value::Number(number) => number,
        _ => &entry_text(field, entry, out)?.value,
    };
    written.parse().map_err(|error: StatusCodesError| {
        let message = format!("{} isn't a valid HTTP status code", quote(written));
        let finding = RawDiagnostic::new(Code::BadStatus, entry.span, message);
        out.error(finding.because(error.to_string()).hint(field.example()))
    })
}

fn path(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<TemplateText, ErrorGuaranteed> {
    let entry = single(field, out)?;
    let text = entry_text(field, entry, out)?;
    if !text.value.starts_with('/') {
        let finding = RawDiagnostic::new(
            Code::HealthPath,
            text.span,
            format!("{} doesn't begin with `/`", quote(&text.value)),
        );
        let hint = match text.value.as_str() {
            url if url.contains("://") => "write only the path; `port` selects the port to check".to_owned(),
            path if path.len() < 60 => format!("did you mean \"/{path}\"?"),
            _ => field.example(),
        };
        return Err(out.error(finding.hint(hint)));
    }
    if let Some((at, character)) = text.value.char_indices().find(|(_, c)| !c.is_ascii_graphic()) {
        let span = text.place_of(at, character.len_utf8());
        let finding = RawDiagnostic::new(
            Code::HealthPath,
            span,
            format!("{} in a path", quote(&character.to_string())),
        );
        let finding = finding.because("the path is sent as it is, and HTTP allows no such character in it");
        return Err(out.error(finding.hint("encode it: a space is `%20`")));
    }
    templated(text, out)
}

/// One text, which is cut into words, or a text for each word.
fn command(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<Vec<TemplateText>, ErrorGuaranteed> {
    field.refuse_fields(out);
    let texts: Vec<_> =
        field.values.iter().map(|entry| entry_text(field, entry, out)).collect::<Result<_, _>>()?;
    let words = match texts.as_slice() {
        [] => return Err(missing(field, out)),
        [line] => shell::read(line, out)?,
        words => words.iter().map(|word| (*word).clone()).collect(),
    };
    if words.is_empty() {
        let finding = RawDiagnostic::new(Code::EmptyText, field.whole, "`exec` is empty");
        return Err(out.error(finding.because("its first word is the program").hint(field.example())));
    }
    let words: Vec<TemplateText> = words.iter().map(|word| templated(word, out)).collect::<Result<_, _>>()?;
    refuse_no_program(field, &words, out);
    Ok(words)
}
