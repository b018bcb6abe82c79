//! Routes with their rules.

use std::time::Duration;

use mill_model::IpNet;
use mill_model::limits::{HSTS_MAX, RULE_ENTRIES_MAX};
use mill_model::route::{self as model, ANY_HOST, ForwardAuth, HeaderRule, Redirect, RouteRules};

use super::container::{choice, secret_name};
use super::fields::{Field, Fields};
use super::values::{self, entry_text, flag, missing, plain, text, texts};
use super::{named, ports};
use crate::code::Code;
use crate::draft::{Container, Route};
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic};
use crate::span::{Span, Spanned};
use crate::value::{header, host, network, rate, redirect};

/// Shortest `timeout`: a packet to another node and back takes some of it.
const TIMEOUT_MIN: Duration = Duration::from_millis(10);

pub(super) fn read(
    field: &Field<'_>,
    owner: &str,
    container: &Container,
    out: &mut DiagnosticSink,
) -> Result<Route, ErrorGuaranteed> {
    let host = match field.values.is_empty() {
        true => Ok(ANY_HOST.to_owned()),
        false => named(field, out).and_then(|text| host::read(&text, out)),
    };
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let path = inner.one("path").map(|field| text(field, out).and_then(|text| host::read_prefix(&text, out)));
    let websocket = is_set(&inner, "websocket", out);
    let protocol = inner.one("protocol").map(|field| choice(field, &[("http", false), ("h2c", true)], out));
    let h2c = protocol.transpose().map(|protocol| protocol.is_some_and(|protocol| protocol.value));
    let https = inner.one("https").map(|field| choice(field, &[("on", false), ("off", true)], out));
    let https_off = https.transpose().map(|https| https.is_some_and(|https| https.value));
    let port = ports::resolve(inner.one("port"), container, (field.span, "a route"), out);
    let users = inner
        .one("basic-auth")
        .and_then(|field| text(field, out).and_then(|text| secret_name(field, text, out)).ok());
    let rules =
        RouteRules { basic_auth: users.as_ref().map(|name| name.value.clone()), ..rules(&inner, out) };
    let path = path.transpose()?.unwrap_or_else(|| "/".to_owned());
    let value =
        model::Route { host: host?, path, websocket, h2c: h2c?, https_off: https_off?, port: port?, rules };
    check_rules(&value, &inner, out);
    Ok(Route { value, span: field.whole, users })
}

/// A rule that can't be read has its complaint, and is left out.
fn rules(fields: &Fields<'_>, out: &mut DiagnosticSink) -> RouteRules {
    let mut read_text = |name| text(fields.one(name)?, out).ok();
    let (to, rate_limit) = (read_text("redirect"), read_text("rate-limit"));
    let permanent = is_set(fields, "permanent", out);
    let mut duration = |name, range| Some(values::duration_in(fields.one(name)?, range, out).ok()?.value);
    let timeout = duration("timeout", TIMEOUT_MIN..=mill_model::limits::DURATION_MAX);
    let hsts = duration("hsts", Duration::ZERO..=HSTS_MAX);
    RouteRules {
        redirect: to.and_then(|to| redirect::read(to, out).ok()).map(|to| Redirect { to, permanent }),
        strip_prefix: is_set(fields, "strip-prefix", out),
        timeout,
        max_body: fields.one("max-body").and_then(|field| Some(values::size(field, 1, out).ok()?.value)),
        basic_auth: None,
        forward_auth: forward_auth(fields, out),
        allow_networks: networks(fields, out),
        rate_limit: rate_limit.and_then(|text| rate::read(&text, out).ok()),
        sticky: is_set(fields, "sticky", out),
        compress: is_set(fields, "compress", out),
        hsts,
        access_log: is_set(fields, "access-log", out),
        request_headers: headers(fields, "request-header", out),
        response_headers: headers(fields, "response-header", out),
    }
}

fn forward_auth(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Option<ForwardAuth> {
    let url = text(fields.one("forward-auth")?, out).ok()?;
    let mut headers = vec![];
    if let Some(field) = fields.one("forward-auth-headers") {
        check_count("forward-auth-headers", field.values.iter().map(|_| field.whole), out);
        headers.extend(
            field.values.iter().filter_map(|name| header::read_name(plain(field, name, out).ok()?, out).ok()),
        );
    }

    let auth = ForwardAuth::new(&url.value, headers);
    if auth.is_none() {
        let problem = RawDiagnostic::new(
            Code::BadValue,
            url.span,
            "`forward-auth` takes the URL of a service in the cluster",
        );
        out.error(problem.hint("write `http://SERVICE:PORT/PATH`, or `http://SERVICE.PROJECT:PORT/PATH`"));
    }
    auth
}

/// Complains about rules that would have no effect, or an endless one.
fn check_rules(route: &model::Route, fields: &Fields<'_>, out: &mut DiagnosticSink) {
    let mut refuse = |name, message: &str, hint: &str| {
        if let Some(field) = fields.one(name) {
            out.error(RawDiagnostic::new(Code::RuleClash, field.whole, message).hint(hint));
        }
    };
    if fields.one("redirect").is_none() {
        refuse("permanent", "`permanent` without `redirect`", "add `redirect=\"https://…\"`, or remove it");
    }
    if fields.one("forward-auth").is_none() {
        refuse(
            "forward-auth-headers",
            "`forward-auth-headers` without `forward-auth`",
            "add `forward-auth`, or remove it",
        );
    }
    if route.h2c && route.rules.compress {
        refuse("compress", "`compress` with `protocol=\"h2c\"`", "remove it: gRPC has its own compression");
    }
    if redirect::leads_to_itself(route) {
        let hint = "name another host or path; HTTP is redirected to HTTPS automatically";
        refuse("redirect", "the redirect leads to itself", hint);
    }
}

fn is_set(fields: &Fields<'_>, name: &'static str, out: &mut DiagnosticSink) -> bool {
    fields.one(name).is_some_and(|field| flag(field, out).is_ok_and(|flag| flag.value))
}

/// The field `allow-networks`.
pub(super) fn networks(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Vec<IpNet> {
    let written: Vec<Spanned<String>> =
        fields.all("allow-networks").flat_map(|field| texts(field, out)).collect();
    check_count("allow-networks", written.iter().map(|text| text.span), out);
    written.iter().filter_map(|text| network::read(text, out).ok()).collect()
}

fn headers(fields: &Fields<'_>, name: &'static str, out: &mut DiagnosticSink) -> Vec<HeaderRule> {
    check_count(name, fields.all(name).map(|field| field.whole), out);
    fields.all(name).filter_map(|field| header_rule(field, out).ok()).collect()
}

fn header_rule(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<HeaderRule, ErrorGuaranteed> {
    field.refuse_fields(out);
    let [name, value] = field.values.as_slice() else {
        let message = format!("`{}` takes {}", field.known.name, field.known.takes);
        let hint = format!("within the braces of the route, {}", field.example());
        return Err(out.error(RawDiagnostic::new(Code::BadHeader, field.whole, message).hint(hint)));
    };
    let name = plain(field, name, out).and_then(|name| header::read_name(name, out));
    let value = match entry_text(field, value, out)?.value.is_empty() {
        true => String::new(),
        false => header::read_value(plain(field, value, out)?, out)?,
    };
    Ok(HeaderRule { name: name?, value })
}

/// Complains about the first entry of a list that is one too many.
pub(super) fn check_count(name: &str, mut entries: impl Iterator<Item = Span>, out: &mut DiagnosticSink) {
    if let Some(span) = entries.nth(RULE_ENTRIES_MAX) {
        let message = format!("`{name}` has at most {RULE_ENTRIES_MAX} entries");
        out.error(RawDiagnostic::new(Code::TooMany, span, message).hint("name fewer and broader ones"));
    }
}
