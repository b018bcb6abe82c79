//! The ways to a service beside routes: ports that the nodes publish for it, and the containers that it allows.

use std::num::NonZeroU16;

use mill_model::ProjectName;
use mill_model::isolation::Callers;
use mill_model::ports::Protocol;
use mill_model::route::{NodePort, PublishedPort};

use super::container::{choice, port_number, protocol};
use super::fields::{Field, Fields};
use super::values::{missing, texts};
use super::{ports, route};
use crate::check;
use crate::code::Code;
use crate::draft::Container;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::span::Spanned;

/// Ports that Mill itself has on every node, with their use.
const OWN_PORTS: [(u16, Protocol, &str); 8] = [
    (80, Protocol::Tcp, WEBSITES),
    (443, Protocol::Tcp, WEBSITES),
    (4400, Protocol::Tcp, "its API"),
    (4401, Protocol::Tcp, "other nodes"),
    (4402, Protocol::Udp, "other nodes"),
    (4403, Protocol::Tcp, "its DNS server"),
    (4403, Protocol::Udp, "its DNS server"),
    (mill_model::mesh::PORT, Protocol::Udp, "the mesh"),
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
    let addresses = [("all", false), ("127.0.0.1", true)];
    let loopback = inner.one("address").map(|field| choice(field, &addresses, out)).transpose();
    let allow_networks = route::networks(&inner, out);
    let number = number?;
    let port = ports::published(inner.one("port"), (number, protocol?), container, field.whole, out)?;
    let at = NodePort { number, protocol: port.protocol };
    check_own_port(at, field, port.number.value, container.options.network.is_private(), out)?;
    let loopback = loopback?.is_some_and(|loopback| loopback.value);
    Ok(Spanned::new(PublishedPort { at, port: port.number.value, loopback, allow_networks }, field.whole))
}

fn check_own_port(
    at: NodePort,
    field: &Field<'_>,
    port: NonZeroU16,
    is_private: bool,
    out: &mut DiagnosticSink,
) -> Result<(), ErrorGuaranteed> {
    let own =
        OWN_PORTS.iter().find(|(number, protocol, _)| (*number, *protocol) == (at.number.get(), at.protocol));
    let Some((.., purpose)) = own.filter(|(.., purpose)| !is_private || *purpose != WEBSITES) else {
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
