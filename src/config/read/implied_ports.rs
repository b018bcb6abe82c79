//! Gives a service without `port` lines the ports that its routes, its check and its `listen` lead to.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use mill_model::ports::Protocol;
use mill_model::spec::defaults;

use super::fields::{Field, Fields};
use crate::draft::{Container, Port};
use crate::kdl::{Entry, Value, integer};
use crate::span::Spanned;

/// `of_image` is the image's main port, if that is known. Wrong values are passed over: the fields' own readers report them.
pub(super) fn add(fields: &Fields<'_>, of_image: Option<NonZeroU16>, container: &mut Container) {
    if fields.one("port").is_some() {
        return;
    }
    let is_over_network =
        |health: &&Field<'_>| ["path", "tcp", "grpc"].iter().any(|kind| inner(health, kind).is_some());
    let askers: Vec<_> = fields.all("route").chain(fields.all("health").filter(is_over_network)).collect();
    let unnamed = askers.iter().find(|field| inner(field, "port").is_none());
    container.image_port = unnamed.map(|field| field.span);
    let main =
        unnamed.map(|field| (Spanned::new(of_image.unwrap_or(defaults::PORT), field.span), Protocol::Tcp));
    let named = askers.iter().filter_map(|field| Some((number(inner(field, "port")?)?, Protocol::Tcp)));
    let published =
        fields.all("listen").filter(|field| inner(field, "count").is_none()).filter_map(|field| {
            let is_udp = inner(field, "protocol")
                .is_some_and(|entry| matches!(&entry.value, Value::Text(text) if text.value == "udp"));
            let port = number(inner(field, "port").or(field.values.first().copied())?)?;
            Some((port, if is_udp { Protocol::Udp } else { Protocol::Tcp }))
        });
    let mut known = BTreeSet::new();
    let all = main.into_iter().chain(named).chain(published);
    let distinct = all.filter(|(number, protocol)| known.insert((number.value, *protocol)));
    container.ports = distinct.map(|(number, protocol)| Port { name: None, number, protocol }).collect();
}

/// The value of a field's own field, as a property or in its block.
fn inner<'a>(field: &Field<'a>, name: &str) -> Option<&'a Entry> {
    let node = field.node?;
    let property = node.entries.iter().find(|entry| entry.key.as_ref().is_some_and(|key| key.value == name));
    let child = || node.block.as_ref()?.nodes.iter().find(|child| child.name.value == name)?.entries.first();
    property.or_else(child)
}

fn number(entry: &Entry) -> Option<Spanned<NonZeroU16>> {
    let Value::Number(written) = &entry.value else { return None };
    Some(Spanned::new(NonZeroU16::new(u16::try_from(integer(written)?).ok()?)?, entry.span))
}
