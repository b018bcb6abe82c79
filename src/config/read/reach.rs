//! The ways to a service beside routes: ports that the nodes publish for it, and the containers that it allows.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;

use mill_model::ProjectName;
use mill_model::isolation::Callers;
use mill_model::limits::PUBLISHED_PORTS_MAX;
use mill_model::ports::Protocol;
use mill_model::route::{NodePort, PublishedPort};

use super::container::{port_number, protocol};
use super::fields::{Field, Fields};
use super::values::{self, missing, single, texts};
use super::{ports, route};
use crate::check;
use crate::code::Code;
use crate::draft::Container;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::span::Spanned;

/// Ports that Mill itself has on every node, with their use.
const OWN_PORTS: [(u16, Protocol, &str); 7] = [
    (80, Protocol::Tcp, WEBSITES),
    (443, Protocol::Tcp, WEBSITES),
    (4400, Protocol::Tcp, "its API"),
    (4401, Protocol::Tcp, "other nodes"),
    (4402, Protocol::Udp, "other nodes"),
    (4403, Protocol::Tcp, "its DNS server"),
    (4403, Protocol::Udp, "its DNS server"),
];
const WEBSITES: &str = "websites";

pub(super) fn listen(
    field: &Field<'_>,
    owner: &str,
    container: &Container,
    out: &mut DiagnosticSink,
) -> Result<Spanned<PublishedPort>, ErrorGuaranteed> {
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let number = match field.values.as_slice() {
        [] => Err(missing(field, out)),
        [number] => port_number(field, number, out),
        [_, extra, ..] => {
            let finding = RawDiagnostic::new(Code::ExtraValue, extra.span, "`listen` takes one number");
            Err(out.error(finding.hint("the service's own port is a field: `listen 8080 port=80`")))
        }
    };
    let protocol = inner.one("protocol").map(|field| protocol(field, out)).transpose();
    let addresses = addresses(&inner, out);
    let allow_networks = route::networks(&inner, out);
    let (number, protocol) = (number?, protocol?);
    let mut published = match inner.one("count") {
        Some(count) => range(
            count,
            inner.one("port"),
            NodePort { number, protocol: protocol.unwrap_or_default() },
            container,
            out,
        )?,
        None => {
            let port = ports::published(inner.one("port"), (number, protocol), container, field.whole, out)?;
            PublishedPort::new(NodePort { number, protocol: port.protocol }, port.number.value)
        }
    };
    // A range would take the websites' ports by accident.
    let may_share = container.options.network.is_private() && published.count.is_none();
    published.ports().try_for_each(|(at, port)| check_own_port(at, field, port, may_share, out))?;
    match addresses?.as_slice() {
        [only] if *only == Ipv4Addr::LOCALHOST => published.loopback = true,
        addresses => published.addresses = addresses.to_vec(),
    }
    Ok(Spanned::new(PublishedPort { allow_networks, ..published }, field.whole))
}

/// Reads all `address` fields. Empty: all addresses.
fn addresses(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Result<Vec<IpAddr>, ErrorGuaranteed> {
    let written: Vec<_> = fields.all("address").flat_map(|field| texts(field, out)).collect();
    route::check_count("address", written.iter().map(|text| text.span), out);
    let read = |text: &Spanned<String>| match text.value.parse::<IpAddr>() {
        Ok(address) => Ok(Some(address.to_canonical()).filter(|address| !address.is_unspecified())),
        Err(_) if text.value == "all" => Ok(None),
        Err(_) => {
            let message = format!("`address` takes \"all\" or an IP address, not {}", quote(&text.value));
            Err(out.error(
                RawDiagnostic::new(Code::BadChoice, text.span, message)
                    .hint("for example address=\"127.0.0.1\""),
            ))
        }
    };
    let all: Option<BTreeSet<IpAddr>> = written.iter().map(read).collect::<Result<_, _>>()?;
    Ok(all.into_iter().flatten().collect())
}

fn range(
    count: &Field<'_>,
    port: Option<&Field<'_>>,
    at: NodePort,
    container: &Container,
    out: &mut DiagnosticSink,
) -> Result<PublishedPort, ErrorGuaranteed> {
    if !container.options.network.is_private() {
        let finding = RawDiagnostic::new(Code::BadChoice, count.whole, "a range of ports needs private mode");
        let finding = finding.because("other modes need a declaration for each port");
        return Err(out.error(finding.hint("add `network \"private\"`, or write one `listen` for each port")));
    }
    let first = port.map_or(Ok(at.number), |field| port_number(field, single(field, out)?, out))?;
    let below_the_end = u32::from(u16::MAX - at.number.max(first).get()) + 1;
    let most = below_the_end.min(u32::try_from(PUBLISHED_PORTS_MAX).unwrap_or(u32::MAX));
    let count = u16::try_from(values::count(count, 1..=most, out)?.value).ok().and_then(NonZeroU16::new);
    Ok(PublishedPort { count, ..PublishedPort::new(at, first) })
}

fn check_own_port(
    at: NodePort,
    field: &Field<'_>,
    port: NonZeroU16,
    may_share: bool,
    out: &mut DiagnosticSink,
) -> Result<(), ErrorGuaranteed> {
    let own =
        OWN_PORTS.iter().find(|(number, protocol, _)| (*number, *protocol) == (at.number.get(), at.protocol));
    let Some((.., purpose)) = own.filter(|(.., purpose)| !may_share || *purpose != WEBSITES) else {
        return Ok(());
    };
    let finding =
        RawDiagnostic::new(Code::ListenClash, field.whole, format!("Mill uses port {at} for {purpose}"));
    Err(out.error(finding.hint(match *purpose {
        WEBSITES => format!("`route \"*\" port={port}` serves every host name there; with `network \"private\"` the port can be shared"),
        _ => "choose another port".to_owned(),
    })))
}

/// All lines `allow` of a service. `project` is `None` if its name can't be read.
pub(super) fn allow(
    fields: &Fields<'_>,
    project: Option<&ProjectName>,
    out: &mut DiagnosticSink,
) -> Vec<Spanned<Callers>> {
    let mut written = vec![];
    for field in fields.all("allow") {
        field.refuse_values(out);
        let Some(node) = field.node.filter(|_| field.values.is_empty()) else { continue };
        let inner = Fields::of(node, field.known, &fields.owner, out);
        if inner.required("from", out).is_ok() {
            written.extend(inner.all("from").flat_map(|field| texts(field, out)));
        }
    }
    route::check_count("allow", written.iter().map(|text| text.span), out);
    let Some(project) = project else { return vec![] };
    let all = written.iter().filter_map(|text| callers(text, project, out).ok()).collect();
    check::lists::without_duplicates("allow", all, out)
}

fn callers(
    text: &Spanned<String>,
    project: &ProjectName,
    out: &mut DiagnosticSink,
) -> Result<Spanned<Callers>, ErrorGuaranteed> {
    let whole =
        if text.value.contains('/') { text.value.clone() } else { format!("{project}/{}", text.value) };
    whole.parse().map(|callers| Spanned::new(callers, text.span)).map_err(|_| {
        let message = format!("{} isn't a valid service or task name", quote(&text.value));
        let finding = RawDiagnostic::new(Code::BadName, text.span, message);
        let finding = finding
            .because("it takes `NAME`, `*` for the whole project, `PROJECT/NAME`, `PROJECT/*` or `*/*`");
        out.error(finding.hint("several are written `allow { from \"web\" \"worker\" }`"))
    })
}
