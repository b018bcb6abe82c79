//! Checks one file against the table of keys, and brings each value into its long form.
//!
//! A value that is wrong is reported and left out. So all later steps can rely on the table's shapes.

use std::mem::take;
use std::path::Path;

use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, did_you_mean, listed, quote};
use mill_config::reference::SERVICE;

use crate::environment::SETTINGS;
use crate::keys::{self, Shape, Short};
use crate::report::Report;
use crate::tree::{Map, Node, Scalar, Tag, Value};
use crate::{paths, units, words};

pub(crate) struct Normalizer<'a> {
    /// Start of relative paths.
    pub(crate) directory: &'a Path,
    /// The meaning of `~`.
    pub(crate) home: &'a str,
    /// True if variables aren't replaced. A value that has one then stays in its short form.
    pub(crate) keeps_variables: bool,
    pub(crate) report: &'a mut Report,
}

/// Returns the key that a map needs, by the map's path.
fn required_key(path: &str) -> Option<&'static str> {
    match path {
        "services.ports" | "services.volumes" => Some("target"),
        "services.secrets" | "services.configs" | "services.devices" => Some("source"),
        "services.env_file" | "include" => Some("path"),
        "services.extends" => Some("service"),
        _ => None,
    }
}

impl Normalizer<'_> {
    pub(crate) fn document(&mut self, node: Node) -> Option<Node> {
        self.map(node, "")
    }

    /// Returns the long form of the value at `path`. `None` if it is wrong or says nothing.
    fn value(&mut self, mut node: Node, shape: Shape, path: &str) -> Option<Node> {
        let tag = node.tag;
        let node = match (shape, &node.value) {
            _ if tag == Tag::Reset => node.with(Value::Null),
            _ if self.has_variable(&node) => node,
            // An empty command undoes that of an earlier file.
            (Shape::Any, _) | (Shape::Words, Value::Null) => node,
            (_, Value::Null) => return (tag == Tag::Override).then_some(Node { tag: Tag::Reset, ..node }),
            (Shape::Words | Shape::Test, Value::Scalar(line)) => node.with(self.command(line, shape, &node)?),
            (Shape::Words | Shape::Test | Shape::Texts, _) => self.texts(node, path)?,
            (Shape::Pairs, _) => self.pairs(node, path)?,
            (Shape::Hosts, _) => self.hosts(node, path)?,
            (Shape::Map(short), _) => self.maps(node, short, path).pop()?,
            (Shape::Maps(short), _) => {
                let items = take_items(&mut node).into_iter().flat_map(|item| self.maps(item, short, path));
                node.with(Value::List(items.collect()))
            }
            (Shape::Named(short), _) => self.named(node, short, path)?,
            (_, Value::Scalar(_)) => self.scalar(node, shape, path)?,
            _ => return self.refuse_kind(&node, "a single value", path),
        };
        Some(Node { tag, ..node })
    }

    fn scalar(&mut self, node: Node, shape: Shape, path: &str) -> Option<Node> {
        let (text, is_typed) = (node.text(), node.scalar()?.is_typed);
        let (read, takes) = match shape {
            Shape::Path => (Some(self.path(text)), String::new()),
            Shape::Choice(words) => {
                (words.contains(&text).then(|| text.to_owned()), format!("one of {}", listed(words)))
            }
            Shape::Flag => (flag(text).map(|flag| flag.to_string()), "`true` or `false`".into()),
            Shape::Number => {
                (text.parse::<f64>().ok().filter(|n| n.is_finite()).map(|n| n.to_string()), "a number".into())
            }
            Shape::Size => {
                (units::bytes(text).map(|bytes| bytes.to_string()), "a size such as `512m` or `1g`".into())
            }
            Shape::Duration => {
                (units::duration(text).map(|_| text.to_owned()), "a duration such as `10s` or `1m30s`".into())
            }
            Shape::Mode => {
                let mode = u32::from_str_radix(text, if is_typed { 10 } else { 8 });
                (mode.ok().map(|mode| format!("{mode:04o}")), "permissions such as `0440`".into())
            }
            _ => return Some(node),
        };
        if read.is_none() {
            let message = format!("invalid value {} for `{}`", quote(text), last_key(path));
            self.report
                .error(RawDiagnostic::new(Code::BadValue, node.span, message).hint(format!("write {takes}")));
        }
        read.map(|text| node.with_text(text))
    }

    fn command(&mut self, line: &Scalar, shape: Shape, node: &Node) -> Option<Value> {
        let word = |word| node.with(Value::Scalar(word));
        if matches!(shape, Shape::Test) {
            return Some(Value::List(vec![node.with_text("CMD-SHELL"), word(line.clone())]));
        }
        let Some(line) = words::split(line) else {
            let problem =
                RawDiagnostic::new(Code::BadValue, node.span, "a quote in this command isn't closed");
            self.report.error(
                problem.because("it is split into words").hint("close it, or write the words as a list"),
            );
            return None;
        };
        if let Some(sign) = line.cut_at {
            let problem = RawDiagnostic::new(
                Code::ShellSyntax,
                node.span,
                format!("a command ends before `{sign}`, as in Compose"),
            );
            self.report.warning(problem.because("no shell runs it").hint("write `sh -c '…'`"));
        }
        Some(Value::List(line.words.into_iter().map(word).collect()))
    }

    fn texts(&mut self, mut node: Node, path: &str) -> Option<Node> {
        if node.map().is_some() {
            return self.refuse_kind(&node, "a list", path);
        }
        let mut items = take_items(&mut node);
        items.retain(|item| item.scalar().is_some() || self.refuse_item(item, path));
        Some(node.with(Value::List(items)))
    }

    fn pairs(&mut self, mut node: Node, path: &str) -> Option<Node> {
        if let Some(map) = node.map_mut() {
            map.retain(|_, value| {
                matches!(value.value, Value::Null | Value::Scalar(_)) || self.refuse_item(value, path)
            });
            return Some(node);
        }
        if node.scalar().is_some() {
            return self.refuse_kind(&node, "a list or a mapping", path);
        }
        let pair = |item: Node| match item.scalar().zip(item.text().split_once('=')) {
            Some((scalar, (name, _))) => {
                (name.to_owned(), item.with(Value::Scalar(scalar.tail(name.len() + 1))))
            }
            None => (item.text().to_owned(), item.with(Value::Null)),
        };
        let mut node = self.texts(node, path)?;
        let pairs = take_items(&mut node).into_iter().map(pair).filter(|(name, _)| !name.is_empty());
        Some(node.with(Value::Map(pairs.collect())))
    }

    fn hosts(&mut self, mut node: Node, path: &str) -> Option<Node> {
        if let Some(map) = node.map_mut().map(take) {
            let lines = |(name, mut addresses): (String, Node)| {
                take_items(&mut addresses)
                    .into_iter()
                    .map(move |address| address.with_text(format!("{name}={}", address.text())))
            };
            node.value = Value::List(map.into_iter().flat_map(lines).collect());
        }
        let mut node = self.texts(node, path)?;
        for item in node.children_mut() {
            let (name, address) = item.text().split_once(['=', ':']).unwrap_or((item.text(), ""));
            *item = item.with_text(format!("{name}={}", address.trim_matches(['[', ']'])));
        }
        Some(node)
    }

    fn named(&mut self, mut node: Node, short: Short, path: &str) -> Option<Node> {
        let entries: Map = match take(&mut node.value) {
            Value::Map(map) => map,
            list @ Value::List(_) if path.contains('.') => {
                let names = take_items(&mut self.texts(node.with(list), path)?);
                names.iter().map(|name| (name.text().to_owned(), name.with(Value::Null))).collect()
            }
            other => return self.refuse_kind(&node.with(other), "a mapping", path),
        };
        let entries = entries.into_iter().filter_map(|(name, mut value)| {
            if matches!(value.value, Value::Null) {
                value.value = Value::Map(Map::new());
            }
            Some((name, self.value(value, Shape::Map(short), path)?))
        });
        Some(node.with(Value::Map(entries.collect())))
    }

    /// Returns the maps that a value stands for: one, or several for a range of ports.
    fn maps(&mut self, node: Node, short: Short, path: &str) -> Vec<Node> {
        if self.has_variable(&node) {
            return vec![node];
        }
        let long = match (short, &node.value) {
            (Short::Keys(keys), Value::Scalar(_)) => {
                let value = |key: &&str| ((*key).to_owned(), node.with(node.value.clone()));
                vec![node.with(Value::Map(keys.iter().map(value).collect()))]
            }
            (Short::Form(expand), Value::Scalar(_)) => expand(&node).unwrap_or_else(|form| {
                let message = format!("invalid item {} in `{}`", quote(node.text()), last_key(path));
                self.report.error(RawDiagnostic::new(Code::BadValue, node.span, message).hint(form));
                vec![]
            }),
            _ => vec![node],
        };
        let is_paid = |node: &Node| self.report.spend(node.measure().0, node.span).is_ok();
        let long: Vec<Node> = long.into_iter().take_while(is_paid).collect();
        long.into_iter().filter_map(|node| self.map(node, path)).collect()
    }

    fn map(&mut self, mut node: Node, path: &str) -> Option<Node> {
        let (Some(given), Some(known)) = (node.map_mut().map(take), keys::of(path)) else {
            return self.refuse_kind(&node, "a mapping", path);
        };
        let missing = required_key(path)
            .filter(|key| given.get(*key).is_none_or(|value| matches!(value.value, Value::Null)));
        if let Some(key) = missing {
            let message = format!("this value of `{}` has no `{key}`", last_key(path));
            self.report.error(
                RawDiagnostic::new(Code::MissingField, node.span, message).hint(format!("add `{key}: …`")),
            );
        }
        for (name, value) in given {
            match known.get(name.as_str()) {
                Some(key) => {
                    let value = self.value(value, key.shape, &keys::join(path, &name));
                    value.into_iter().for_each(|value| node.insert(&name, value));
                }
                None if name.starts_with("x-") => {
                    if known.contains_key("x-mill") && resembles_own_key(&name) {
                        self.report.warning(ignored_extension(&name, &value));
                    }
                }
                None => self.report.error(unknown_key(&name, &value, path)),
            }
        }
        self.complete(&mut node, path);
        required_key(path).is_none_or(|key| node.get(key).is_some()).then_some(node)
    }

    /// Resolves the paths whose meaning depends on other keys.
    fn complete(&self, node: &mut Node, path: &str) {
        let key = match path {
            "services.volumes" if node.text_at("type") == "bind" => "source",
            "services.build" if !paths::is_remote(node.text_at("context")) => "context",
            _ => return,
        };
        if let Some(source) = node.get(key).filter(|source| !self.has_variable(source)) {
            let resolved = source.with_text(self.path(source.text()));
            // A path on a drive of Windows can't be a node's, so it is treated like one beside the project.
            let is_relative = !source.text().starts_with(['/', '~']) || !resolved.text().starts_with('/');
            if is_relative && key == "source" {
                node.insert(RELATIVE, resolved.with_text("true"));
            }
            node.insert(key, resolved);
        }
    }

    fn has_variable(&self, node: &Node) -> bool {
        self.keeps_variables && node.text().contains('$')
    }

    fn path(&self, written: &str) -> String {
        let at_home = written.strip_prefix('~').map(|rest| format!("{}/{rest}", self.home));
        paths::to_text(&paths::absolute(at_home.as_deref().unwrap_or(written), self.directory))
    }

    fn refuse_kind(&mut self, node: &Node, takes: &str, path: &str) -> Option<Node> {
        let owner =
            if path.is_empty() { "a Compose file".to_owned() } else { format!("`{}`", last_key(path)) };
        let problem = RawDiagnostic::new(
            Code::WrongType,
            node.span,
            format!("{owner} takes {takes} here, not {}", node.kind()),
        );
        self.report.error(problem.hint("check the indentation, and the `-` before the items of a list"));
        None
    }

    /// Returns false, so that the item is left out.
    fn refuse_item(&mut self, item: &Node, path: &str) -> bool {
        let problem = RawDiagnostic::new(
            Code::WrongType,
            item.span,
            format!("an item of `{}` is {}", last_key(path), item.kind()),
        );
        self.report.error(
            problem
                .because("it takes single values")
                .hint("write `- NAME=VALUE` or `NAME: VALUE`, and quote a string that contains `: `"),
        );
        false
    }
}

/// Key that marks a bind mount whose source was written as a relative path.
pub(crate) const RELATIVE: &str = "x-relative";

/// Takes the items out of a list. Any other value stands for a list of one.
fn take_items(node: &mut Node) -> Vec<Node> {
    match take(&mut node.value) {
        Value::List(items) => items.into_iter().filter(|item| item.tag != Tag::Reset).collect(),
        other => vec![node.with(other)],
    }
}

pub(crate) fn flag(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

fn last_key(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

/// Keys such as `x-mill-common` hold anchors, and are no slips.
fn resembles_own_key(name: &str) -> bool {
    let rest = name.strip_prefix("x-").unwrap_or(name);
    did_you_mean(rest, ["mill"]).is_some()
}

fn ignored_extension(name: &str, value: &Node) -> RawDiagnostic {
    RawDiagnostic::new(Code::UnknownField, value.key, format!("{} is ignored", quote(name)))
        .hint("did you mean `x-mill`?")
}

fn unknown_key(name: &str, value: &Node, path: &str) -> RawDiagnostic {
    const MILL_SETTING: &str = "it is a setting of Mill: put it under `x-mill:`";

    let owner = match path {
        "" => "a Compose file".to_owned(),
        "services" => "a service".to_owned(),
        _ => format!("`{}`", last_key(path)),
    };
    // Suggestions are found among names with `-`.
    let known: Vec<String> =
        keys::of(path).into_iter().flatten().map(|(name, _)| name.replace('_', "-")).collect();
    let similar = did_you_mean(name, known.iter().map(String::as_str))
        .map(|hint| hint.replace('-', "_").replace("x_mill", "x-mill"));
    let is_of = |parent| keys::of(parent).is_some_and(|keys| keys.contains_key(name));
    let hint = match path {
        "" if value.get("image").or(value.get("build")).is_some() => "define services under `services:`",
        _ if is_of("services") => "it is a key of a service: check its indentation",
        "" if SETTINGS.contains(&name) => MILL_SETTING,
        "services" if SERVICE.iter().any(|field| field.name == name) => MILL_SETTING,
        _ => "remove it, or begin its name with `x-`",
    };
    RawDiagnostic::new(Code::UnknownField, value.key, format!("{owner} has no key {}", quote(name)))
        .hint(hint)
        .maybe_hint(similar)
}
