//! Converts `x-mill`: any field of a config file, written in YAML. The config's own reader checks the values.

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, did_you_mean, quote, text};
use mill_config::reference::{Field, SERVICE, TASK};
use mill_model::template::Part;

use super::page::{Line, TRUE};
use super::{Converter, Workload, unsupported};
use crate::environment::not_a_mapping;
use crate::normalize::flag;
use crate::passwords::{ends_sensitive, has_login, is_sensitive};
use crate::tree::{Node, Value};

/// The fields of `health` of which it has one.
const PROBES: [&str; 5] = ["path", "tcp", "exec", "grpc", "image"];

/// The fields whose values can refer to secrets.
const TEMPLATES: [&str; 4] = ["command", "entrypoint", "env", "exec"];

impl Converter<'_> {
    pub(super) fn extension(&mut self, workload: &mut Workload<'_>) {
        let known = if workload.is_task { TASK } else { SERVICE };
        if let Some(node) = workload.service.get("x-mill").filter(|node| node.map().is_none()) {
            self.error(not_a_mapping(node));
        }
        if let Some(node) = self.model.tree.get("x-mill.availability").filter(|_| !workload.is_task) {
            workload.add(Line::new("availability", node.span).value(text(node.text())));
        }
        for (name, node) in workload.service.entries("x-mill") {
            match (name, known.iter().find(|field| field.name == name)) {
                ("task", _) if flag(node.text()).is_some() => {}
                ("docker-socket", _) => {}
                ("node", _) => workload.add(Line::new("place", node.span).field("node", text(node.text()))),
                (_, Some(field)) => {
                    let mut writer = FieldWriter { converter: self, workload };
                    let lines = writer.lines(field, node);
                    self.check_single_value(field, &lines);
                    for line in lines {
                        put(workload, line, field);
                    }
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
                                "valid keys are `task: true`, `node`, and the fields of a {kind} in a config file"
                            ))
                            .maybe_hint(similar),
                    );
                }
            }
        }
    }

    /// Returns a value of the field `name` in quotes. A password in it is an error, because the field can't name a secret.
    pub(super) fn without_password(&mut self, workload: &Workload<'_>, name: &str, node: &Node) -> String {
        let mut writer = FieldWriter { converter: self, workload };
        let hidden =
            SERVICE.iter().find(|field| field.name == name).and_then(|field| writer.hide(field, node, false));
        hidden.unwrap_or_else(|| text(node.text()))
    }

    /// Converts the `backup` or `standby` in the `x-mill` of a top-level volume or of a bind mount.
    pub(super) fn volume_policy(&mut self, workload: &Workload<'_>, name: &str, node: &Node) -> Vec<Line> {
        let of_volume = SERVICE.iter().filter(|field| field.name == "volume").flat_map(|field| field.fields);
        let mut writer = FieldWriter { converter: self, workload };
        of_volume.filter(|field| field.name == name).flat_map(|field| writer.lines(field, node)).collect()
    }

    /// Refuses `{notify: {}, deploy: {}}`. The config's reader would see only one of the two, because [`put`] merges them.
    fn check_single_value(&mut self, field: &Field, lines: &[Line]) {
        if !field.repeats
            && let Some(second) = lines.iter().filter(|line| !line.values.is_empty()).nth(1)
        {
            let message = format!("`{}` takes only one value", field.name);
            self.error(
                RawDiagnostic::new(Code::WrongType, second.origin, message).hint("remove one of them"),
            );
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

/// Writes the fields of one service's `x-mill`, without the passwords that variables put there.
struct FieldWriter<'w, 'a> {
    converter: &'w mut Converter<'a>,
    workload: &'w Workload<'w>,
}

impl FieldWriter<'_, '_> {
    /// Returns the lines of a field. In a map, a key that isn't one of its fields is its value: `route: {a.com: {path: /api}}`.
    fn lines(&mut self, field: &Field, node: &Node) -> Vec<Line> {
        let line = Line::new(field.name, node.span);
        let is_value = |(name, node): (&String, &Node)| {
            node.scalar().is_none() && !field.fields.iter().any(|known| known.name == name)
        };
        match &node.value {
            Value::Null => vec![line],
            Value::Scalar(_) => vec![line.value(self.scalar(field, node))],
            Value::List(items)
                if field.repeats && !field.fields.is_empty()
                    || items.iter().any(|item| item.scalar().is_none()) =>
            {
                items.iter().flat_map(|item| self.lines(field, item)).collect()
            }
            Value::List(items) => {
                vec![Line { values: items.iter().map(|item| self.scalar(field, item)).collect(), ..line }]
            }
            Value::Map(map) if map.iter().all(is_value) && !field.fields.is_empty() => map
                .iter()
                .map(|(name, node)| Line {
                    fields: self.fields(field, node),
                    ..Line::new(field.name, node.key).value(value(field, name))
                })
                .collect(),
            Value::Map(_) => vec![Line { fields: self.fields(field, node), ..line }],
        }
    }

    fn fields(&mut self, field: &Field, node: &Node) -> Vec<Line> {
        let one = |(name, node): (&String, &Node)| match field.fields.iter().find(|known| known.name == name)
        {
            Some(known) => self.lines(known, node),
            None => {
                let hidden = self.hide(field, node, is_sensitive(name));
                vec![Line::new(name, node.key).value(hidden.unwrap_or_else(|| text(node.text())))]
            }
        };
        node.map().into_iter().flatten().flat_map(one).collect()
    }

    fn scalar(&mut self, field: &Field, node: &Node) -> String {
        self.hide(field, node, false).unwrap_or_else(|| value(field, node.text()))
    }

    /// Returns a replacement for a value with a password, and reports an error if the field can't name a secret.
    fn hide(&mut self, field: &Field, node: &Node, is_secret: bool) -> Option<String> {
        let scalar = node.scalar().filter(|scalar| !scalar.variables.is_empty())?;
        let notes = &self.converter.model.notes;
        if TEMPLATES.contains(&field.name) {
            let hidden = self.converter.template(self.workload, scalar, is_secret);
            if hidden.parts.iter().all(|part| matches!(part, Part::Text(_))) {
                return None;
            }
            // The rest may have references of its own, written as `$${…}`.
            let written = hidden.parts.into_iter().filter_map(|part| match part {
                Part::Text(text) => Some(text),
                Part::Secret(name) => Some(format!("${{secret({name})}}")),
                _ => None,
            });
            return Some(text(&written.collect::<String>()));
        }
        // `TOKEN_SERVICE_HOST` is no reason to refuse a file.
        let is_password = |name: &str, text: &str| {
            ends_sensitive(name)
                || name.ends_with("_PWD")
                || notes.passwords.contains(name)
                || has_login(text)
        };
        let mut pieces = scalar.pieces().into_iter();
        let variable =
            pieces.find_map(|(text, name)| name.filter(|name| is_secret || is_password(name, text)))?;
        let hint = match field.name {
            "before" | "post-start" | "pre-stop" => format!(
                "pass it in `environment`, and write `$${variable}` here: the container's shell expands it"
            ),
            "basic-auth" => {
                "store `NAME:PASSWORD` with `mill secret set`, and write the secret's name here".to_owned()
            }
            _ => "remove it, or rename the variable if it isn't a password".to_owned(),
        };
        let problem = unsupported(
            node.span,
            format!("`{}` can't keep the password {} secret", field.name, quote(variable)),
        );
        self.converter.error(problem.because("every viewer of the project can read this field").hint(hint));
        Some(text(""))
    }
}

/// Writes a value in the kind that its field takes: after `${N}`, YAML no longer says which it is.
fn value(field: &Field, written: &str) -> String {
    let is_number =
        written.parse::<f64>().is_ok() && written.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    match flag(written) {
        _ if matches!(field.name, "beside" | "apart-from") => text(&super::names::of(written)),
        Some(flag) if field.takes_boolean() => format!("#{flag}"),
        _ if is_number && field.takes_number() => written.to_owned(),
        _ => text(written),
    }
}
