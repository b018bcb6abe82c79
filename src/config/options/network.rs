//! Reads and prints `network`, `join` and the DNS options.

use std::net::IpAddr;

use mill_model::WorkloadName;
use mill_model::limits::ALIASES_MAX;
use mill_model::spec::{NetworkMembership, NetworkMode, SIDECAR_PREFIX};

use super::Item;
use super::settings::check_dns_name;
use crate::code::Code;
use crate::print;
use crate::raw_diagnostic::{DiagnosticSink, RawDiagnostic, quote};
use crate::read::container::choice;
use crate::read::{Field, Fields, Read, values};
use crate::reference::{self, FLAG, field};
use crate::span::Spanned;
use crate::value::name;

pub(super) const JOIN_FIELDS: &[reference::Field] = &[
    field("shared", FLAG, "Use the network of this name that all projects have in common. `PROJECT_NAME` is another project's network. A project-scoped token can keep a shared network, but can't add one.", "shared=#true")
        .default("`#false`"),
    field("internal", FLAG, "A container whose networks are all internal can't reach addresses outside the cluster.", "internal=#true")
        .default("`#false`"),
    field("alias", "a list of names", "Additional DNS names of the container within this network. They may contain dots, and several services may have the same.", "alias=\"db.example.com\"")
        .repeats(),
];

/// Reads the mode, with the owner's name if it is that of a sidecar.
pub(super) fn mode(field: &Field<'_>, out: &mut DiagnosticSink) -> Read<(NetworkMode, Option<WorkloadName>)> {
    let text = values::text(field, out)?;
    let mode = match text.value.strip_prefix(SIDECAR_PREFIX) {
        Some(owner) => (NetworkMode::Service, Some(name::read("service", owner, text.span, out)?.value)),
        None => (choice(field, &NetworkMode::WORDS, out)?.value, None),
    };
    Ok(Spanned::new(mode, text.span))
}

pub(super) fn join(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Item<NetworkMembership> {
    let node = field.node.ok_or_else(|| values::missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let mut is_set =
        |name| inner.one(name).is_some_and(|field| values::flag(field, out).is_ok_and(|it| it.value));
    let shared = is_set("shared");
    let internal = is_set("internal");
    let written: Vec<_> = inner.all("alias").flat_map(|field| values::texts(field, out)).collect();
    if let Some(extra) = written.get(ALIASES_MAX) {
        let finding = RawDiagnostic::new(
            Code::TooMany,
            extra.span,
            format!("a network has at most {ALIASES_MAX} aliases for a container"),
        );
        return Err(out.error(finding.hint("remove some")));
    }
    let valid = written.iter().filter(|alias| check_dns_name(alias, out).is_ok());
    let aliases = valid.map(|alias| alias.value.trim_end_matches('.').to_lowercase()).collect();
    let name = values::text(&field.without_fields(), out)?;
    check_dns_name(&name, out)?;
    let membership = NetworkMembership { name: name.value.clone(), shared, internal, aliases };
    Ok((name, membership))
}

pub(super) fn print_join(network: &NetworkMembership) -> String {
    let mut line = print::text(&network.name);
    for (flag, is_set) in [("shared", network.shared), ("internal", network.internal)] {
        if is_set {
            line.push_str(&format!(" {flag}=#true"));
        }
    }
    if !network.aliases.is_empty() {
        line.push_str(&format!(" {{ alias {}; }}", print::texts(&network.aliases)));
    }
    line
}

pub(super) fn dns_server(text: Spanned<String>, out: &mut DiagnosticSink) -> Read<String> {
    if text.value.parse::<IpAddr>().is_ok() {
        return Ok(text);
    }
    let finding = RawDiagnostic::new(
        Code::BadNetwork,
        text.span,
        format!("{} isn't a valid address", quote(&text.value)),
    );
    Err(out.error(finding.because("a DNS server is named by its IP address").hint("for example \"1.1.1.1\"")))
}

pub(super) fn dns_domain(text: Spanned<String>, out: &mut DiagnosticSink) -> Read<String> {
    check_dns_name(&text, out).map(|()| text)
}

/// The option becomes a word in `/etc/resolv.conf`.
pub(super) fn dns_option(text: Spanned<String>, out: &mut DiagnosticSink) -> Read<String> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b":-_".contains(&byte);
    if !text.value.is_empty() && text.value.bytes().all(is_valid) {
        return Ok(text);
    }
    let finding = RawDiagnostic::new(
        Code::BadValue,
        text.span,
        format!("{} isn't a resolver option", quote(&text.value)),
    );
    Err(out.error(
        finding.because("it is one word of `options` in resolv.conf(5)").hint("for example \"timeout:2\""),
    ))
}

/// Every host must accept packets of 576 bytes (RFC 791 §3.1).
pub(super) fn mtu(field: &Field<'_>, out: &mut DiagnosticSink) -> Read<u32> {
    values::count(field, 576..=65_536, out)
}
