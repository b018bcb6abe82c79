//! Converts `x-mill`: any field of a config file, written in YAML. The config's own reader checks the values.

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, did_you_mean, quote, text};
use mill_config::reference::{Field, SERVICE, TASK};

use super::page::{Line, TRUE};
use super::{Converter, Workload};
use crate::normalize::flag;
use crate::tree::{Node, Value};

/// The fields of `health` of which it has one.
const PROBES: [&str; 5] = ["path", "tcp", "exec", "grpc", "image"];

impl Converter<'_> {
    pub(super) fn extension(&mut self, workload: &mut Workload<'_>) {
        let known = if workload.is_task { TASK } else { SERVICE };
        if let Some(node) = workload.service.get("x-mill").filter(|node| node.map().is_none()) {
            let problem = RawDiagnostic::new(
                Code::WrongType,
                node.span,
                format!("`x-mill` takes keys with values, not {}", node.kind()),
            );
            self.error(problem.hint("write `x-mill: {route: shop.example.com}`"));
        }
        for (name, node) in workload.service.entries("x-mill") {
            match (name, known.iter().find(|field| field.name == name)) {
                ("task", _) if flag(node.text()).is_some() => {}
                ("node", _) => workload.add(Line::new("place", node.span).field("node", text(node.text()))),
                (_, Some(field)) => {
                    lines(field, node).into_iter().for_each(|line| put(workload, line, field));
                }
                (_, None) => {
                    let kind = if workload.is_task { "task" } else { "service" };
                    let problem = RawDiagnostic::new(
                        Code::UnknownField,
                        node.key,
                        format!("`x-mill` of a {kind} has no key {}", quote(name)),
                    );
                    let similar = did_you_mean(name, known.iter().map(|field| field.name).chain(["node"]));
                    self.error(
                        problem
                            .hint(format!(
                                "it has `task: true`, `node`, and the fields of a {kind} in a config file"
                            ))
                            .maybe_hint(similar),
                    );
                }
            }
        }
    }
}

/// Adds a line. If its field can be there once, it goes over the converted one.
fn put(workload: &mut Workload<'_>, mut line: Line, field: &Field) {
    let has = |line: &Line, name: &str| line.fields.iter().any(|field| field.name == name);
    if line.name == "route" && !has(&line, "websocket") {
        line = line.field("websocket", TRUE);
    }
    let Some(earlier) = workload.lines.iter_mut().find(|earlier| !field.repeats && earlier.name == line.name)
    else {
        return workload.add(line);
    };
    let is_probe = |name: &str| field.name == "health" && PROBES.contains(&name);
    let has_probe = line.fields.iter().any(|field| is_probe(&field.name));
    earlier.fields.retain(|field| !(has(&line, &field.name) || has_probe && is_probe(&field.name)));
    earlier.fields.extend(line.fields);
    earlier.origin = line.origin;
    if !line.values.is_empty() {
        earlier.values = line.values;
    }
}

/// Returns the lines of a field. In a map, a key that isn't one of its fields is its value: `route: {a.com: {path: /api}}`.
fn lines(field: &Field, node: &Node) -> Vec<Line> {
    let line = Line::new(field.name, node.span);
    match &node.value {
        Value::Null => vec![line],
        Value::Scalar(scalar) => vec![line.value(value(field, &scalar.text))],
        Value::List(items)
            if field.repeats && !field.fields.is_empty()
                || items.iter().any(|item| item.scalar().is_none()) =>
        {
            items.iter().flat_map(|item| lines(field, item)).collect()
        }
        Value::List(items) => {
            vec![Line { values: items.iter().map(|item| value(field, item.text())).collect(), ..line }]
        }
        Value::Map(map) => {
            let is_value = |(name, node): (&String, &Node)| {
                node.scalar().is_none() && !field.fields.iter().any(|known| known.name == name)
            };
            match map.iter().all(is_value) && !field.fields.is_empty() {
                true => map
                    .iter()
                    .map(|(name, node)| Line {
                        fields: fields(field, node),
                        ..Line::new(field.name, node.key).value(value(field, name))
                    })
                    .collect(),
                false => vec![Line { fields: fields(field, node), ..line }],
            }
        }
    }
}

fn fields(field: &Field, node: &Node) -> Vec<Line> {
    let one = |(name, node): (&String, &Node)| match field.fields.iter().find(|known| known.name == name) {
        Some(known) => lines(known, node),
        None => vec![Line::new(name, node.key).text(node.text())],
    };
    node.map().into_iter().flatten().flat_map(one).collect()
}

/// Writes a value in the kind that its field takes: after `${N}`, YAML no longer says which it is.
fn value(field: &Field, written: &str) -> String {
    let is_number =
        written.parse::<f64>().is_ok() && written.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    match flag(written) {
        Some(flag) if field.takes.contains(TRUE) => format!("#{flag}"),
        _ if is_number && field.takes.contains("number") && !field.takes.contains("texts") => {
            written.to_owned()
        }
        _ => text(written),
    }
}
