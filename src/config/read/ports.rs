//! References of health checks, routes and published ports to the ports of their service.

use std::num::NonZeroU16;

use mill_model::ports::Protocol;

use super::fields::Field;
use super::values::{plain, single, wrong_type};
use crate::code::Code;
use crate::draft::{Container, Port};
use crate::kdl::{Value, integer};
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, did_you_mean, listed, quote};
use crate::span::{Span, Spanned};

/// The TCP port that a field names, or the first one. `asker` says who needs it, and where.
pub(super) fn resolve(
    field: Option<&Field<'_>>,
    container: &Container,
    asker: (Span, &str),
    out: &mut DiagnosticSink,
) -> Result<NonZeroU16, ErrorGuaranteed> {
    let Some(field) = field else { return tcp_only(first(container, asker, out)?, asker.0, out) };
    let label = label(field, out)?;
    tcp_only(called(&label, Protocol::Tcp, container, out)?, label.span, out)
}

/// The port behind a published one: the one that a field names, else the one of the same number, else the first.
pub(super) fn published<'a>(
    field: Option<&Field<'_>>,
    (number, protocol): (NonZeroU16, Option<Protocol>),
    container: &'a Container,
    span: Span,
    out: &mut DiagnosticSink,
) -> Result<&'a Port, ErrorGuaranteed> {
    let label = match field {
        Some(field) => label(field, out)?,
        None if container.ports.iter().any(|port| port.number.value == number) => {
            Spanned::new(number.to_string(), span)
        }
        None => Spanned::new(first(container, (span, "`listen`"), out)?.number.value.to_string(), span),
    };
    let port = called(&label, protocol.unwrap_or_default(), container, out)?;
    let Some(wanted) = protocol.filter(|wanted| *wanted != port.protocol) else { return Ok(port) };
    let message = format!("there is no port {} for {wanted}", quote(&label.value));
    let hint = format!("declare it: `port {} protocol=\"{wanted}\"`", port.number.value);
    Err(out.error(RawDiagnostic::new(Code::UnknownPort, label.span, message).hint(hint)))
}

/// The port of a name or number. DNS is asked on 53 by UDP and TCP: of two ports with one number it is the `preferred`.
fn called<'a>(
    label: &Spanned<String>,
    preferred: Protocol,
    container: &'a Container,
    out: &mut DiagnosticSink,
) -> Result<&'a Port, ErrorGuaranteed> {
    let named = container.ports.iter().filter(|port| is_called(port, &label.value));
    match (named.min_by_key(|port| port.protocol != preferred), container.ports_broken) {
        (Some(port), _) => Ok(port),
        (None, Some(complained)) => Err(complained),
        (None, None) => {
            let labels: Vec<String> = container.ports.iter().map(Port::label).collect();
            let finding = RawDiagnostic::new(
                Code::UnknownPort,
                label.span,
                format!("there is no port {}", quote(&label.value)),
            );
            let hint = match labels.as_slice() {
                [] => "declare it: `port 8080`".to_owned(),
                _ => did_you_mean(&label.value, labels.iter().map(String::as_str))
                    .unwrap_or_else(|| format!("the service declares {}", listed(&labels))),
            };
            Err(out.error(finding.hint(hint)))
        }
    }
}

fn first<'a>(
    container: &'a Container,
    (span, asker): (Span, &str),
    out: &mut DiagnosticSink,
) -> Result<&'a Port, ErrorGuaranteed> {
    match (container.ports.first(), container.ports_broken) {
        (_, Some(complained)) => Err(complained),
        (Some(port), None) => Ok(port),
        (None, None) => {
            let finding = RawDiagnostic::new(
                Code::NoPort,
                span,
                format!("{asker} needs a port, and the service has none"),
            );
            Err(out.error(finding.hint("declare what the program listens on: `port 8080`")))
        }
    }
}

fn tcp_only(port: &Port, span: Span, out: &mut DiagnosticSink) -> Result<NonZeroU16, ErrorGuaranteed> {
    if port.protocol == Protocol::Tcp {
        return Ok(port.number.value);
    }
    let finding = RawDiagnostic::new(Code::NotTcp, span, format!("port `{}` is UDP", port.label()));
    Err(out.error(finding.hint("name a TCP port: `port=\"http\"`").see(port.number.span, "declared here")))
}

fn is_called(port: &Port, label: &str) -> bool {
    port.name.as_ref().is_some_and(|name| name.value.as_str() == label)
        || port.number.value.to_string() == label
}

fn label(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<Spanned<String>, ErrorGuaranteed> {
    let entry = single(field, out)?;
    let label = match &entry.value {
        Value::Number(number) => integer(number).map_or_else(|| number.clone(), |number| number.to_string()),
        Value::Text(_) => plain(field, entry, out)?.value.clone(),
        _ => return Err(wrong_type(field, entry, out)),
    };
    Ok(Spanned::new(label, entry.span))
}
