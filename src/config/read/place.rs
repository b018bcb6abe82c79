//! Reads placement rules, such as `place label="zone" is="a"` and `place apart-from="db-2"`.

use mill_model::limits::REPLICAS_MAX;
use mill_model::spec::Place;

use super::values::{self, missing};
use super::{Field, Fields};
use crate::code::Code;
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic};
use crate::span::Spanned;
use crate::value::{label, name};

/// The fields of which a rule has exactly one. `label` goes with the first two.
const KINDS: [&str; 9] =
    ["is", "is-not", "spread", "node", "not-node", "primary", "max-per-node", "beside", "apart-from"];

pub(super) fn read(fields: &Fields<'_>, out: &mut DiagnosticSink) -> Vec<Spanned<Place>> {
    let mut all = vec![];
    for field in fields.all("place") {
        let rules = line(field, &fields.owner, out).unwrap_or_default();
        all.extend(rules.into_iter().map(|rule| Spanned::new(rule, field.whole)));
    }
    all
}

fn line(field: &Field<'_>, owner: &str, out: &mut DiagnosticSink) -> Result<Vec<Place>, ErrorGuaranteed> {
    field.refuse_values(out);
    let node = field.node.ok_or_else(|| missing(field, out))?;
    let inner = Fields::of(node, field.known, owner, out);
    let label = inner.one("label").map(|field| label::read(field, out)).transpose()?;

    let kinds: Vec<_> = KINDS.into_iter().filter_map(|kind| Some((kind, inner.one(kind)?))).collect();
    let rule = match (kinds.as_slice(), label) {
        ([("is", value)], Some(label)) => Place::Label { label, is: label::read(value, out)? },
        ([("is-not", value)], Some(label)) => Place::NotLabel { label, is: label::read(value, out)? },
        ([("spread", value)], None) => Place::Spread { label: label::read(value, out)? },
        ([("node", value)], None) => Place::Node { name: node_name(value, out)? },
        ([("not-node", value)], None) => Place::NotNode { name: node_name(value, out)? },
        ([("primary", value)], None) => Place::Primary { is: values::flag(value, out)?.value },
        ([("max-per-node", value)], None) => {
            Place::MaxPerNode { replicas: values::count(value, 1..=REPLICAS_MAX, out)?.value }
        }
        ([("beside", value)], None) => {
            let text = values::text(value, out)?;
            Place::Beside { service: name::read("service", &text.value, text.span, out)?.value }
        }
        ([("apart-from", value)], None) => return apart_from(value, out),
        _ => {
            let finding = RawDiagnostic::new(Code::PlaceKind, field.whole, "`place` needs exactly one rule");
            return Err(
                out.error(finding.hint("write `place label=\"zone\" is=\"a\"` or `place spread=\"zone\"`"))
            );
        }
    };
    Ok(vec![rule])
}

fn node_name(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<mill_model::NodeName, ErrorGuaranteed> {
    let text = values::text(field, out)?;
    Ok(name::read("node", &text.value, text.span, out)?.value)
}

fn apart_from(field: &Field<'_>, out: &mut DiagnosticSink) -> Result<Vec<Place>, ErrorGuaranteed> {
    let mut rules = vec![];
    for text in values::texts(field, out) {
        rules.push(Place::ApartFrom { service: name::read("service", &text.value, text.span, out)?.value });
    }
    Ok(rules)
}
