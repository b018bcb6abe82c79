//! Builds trees from the events of the YAML parser, with aliases and `<<` resolved.

use std::collections::BTreeMap;

use granit_parser::{Event, Options, Parser, ScalarStyle, ScanError};
use mill_config::Code;
use mill_config::authoring::{RawDiagnostic, Span, quote};
use mill_model::limits::COMPOSE_DEPTH_MAX;

use crate::report::{FatalError, Report};
use crate::tree::{Map, Node, Scalar, Tag, Value};
use crate::units;

/// Returns the documents of a file that begins at offset `start`.
pub(crate) fn parse(text: &str, start: usize, report: &mut Report) -> Result<Vec<Node>, FatalError> {
    let mut builder = Builder { report, open: vec![], anchors: BTreeMap::new(), documents: vec![] };
    for event in Parser::new_from_str_with_options(text, Options::default()) {
        let (event, span) = event.map_err(|error| builder.report.abort(syntax_error(&error, text, start)))?;
        let range = span.byte_range().unwrap_or_default();
        builder.take(event, Span::new(start + range.start, start + range.end))?;
    }
    Ok(builder.documents)
}

struct Builder<'a> {
    report: &'a mut Report,
    /// The lists and maps that have begun, the innermost last.
    open: Vec<Collection>,
    anchors: BTreeMap<usize, Node>,
    documents: Vec<Node>,
}

struct Collection {
    node: Node,
    anchor: usize,
    /// The key whose value comes next.
    key: Option<Node>,
    /// The maps of its `<<`.
    merged: Vec<Node>,
}

impl Builder<'_> {
    fn take(&mut self, event: Event<'_>, span: Span) -> Result<(), FatalError> {
        let tag = match event.tag().filter(|tag| tag.is_custom()).map(|tag| tag.suffix()) {
            Some("reset") => Tag::Reset,
            Some("override") => Tag::Override,
            _ => Tag::Merge,
        };
        let node = |value| Node { tag, ..Node::new(value, span) };
        let is_text = event.tag().is_some_and(|tag| tag.is_yaml_core_schema_tag("str"));
        let is_key = self.open.last().is_some_and(|open| open.node.map().is_some() && open.key.is_none());
        match event {
            Event::Scalar { value, style, anchor_id, .. } => {
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && !is_text && !is_key;
                let value = if is_plain { resolve(&value) } else { Value::Scalar(Scalar::new(value)) };
                self.add(node(value), anchor_id)
            }
            Event::SequenceStart { anchor_id, .. } => self.begin(node(Value::List(vec![])), anchor_id),
            Event::MappingStart { anchor_id, .. } => self.begin(node(Value::Map(Map::new())), anchor_id),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end(),
            Event::Alias { anchor_id, .. } => self.repeat(anchor_id, span),
            _ => Ok(()),
        }
    }

    fn begin(&mut self, node: Node, anchor: usize) -> Result<(), FatalError> {
        self.check_depth(1, node.span)?;
        self.open.push(Collection { node, anchor, key: None, merged: vec![] });
        Ok(())
    }

    fn end(&mut self) -> Result<(), FatalError> {
        let Some(Collection { mut node, anchor, merged, .. }) = self.open.pop() else { return Ok(()) };
        if let Some(first) = node.map().and_then(|map| map.values().map(|value| value.key).min()) {
            (node.span, node.key) = (first, first);
        }
        for other in merged {
            let (Some(map), Value::Map(other)) = (node.map_mut(), other.value) else {
                let problem = RawDiagnostic::new(Code::BadYaml, other.span, "`<<` takes a mapping");
                return Err(self
                    .report
                    .abort(problem.hint("use an alias of a mapping, or a list of such aliases")));
            };
            // Its own keys win, then those of earlier maps (yaml.org/type/merge.html).
            for (key, value) in other {
                map.entry(key).or_insert(value);
            }
        }
        self.add(node, anchor)
    }

    fn repeat(&mut self, anchor: usize, span: Span) -> Result<(), FatalError> {
        let Some(node) = self.anchors.get(&anchor) else {
            let problem =
                RawDiagnostic::new(Code::ComposeCycle, span, "this alias is a part of its own anchor");
            return Err(self.report.abort(problem.hint("move the shared part under a key `x-…` of its own")));
        };
        let (bytes, depth) = node.measure();
        self.report.spend(bytes, span)?;
        let node = node.clone();
        self.check_depth(depth, span)?;
        self.add(node, 0)
    }

    fn check_depth(&mut self, more: usize, span: Span) -> Result<(), FatalError> {
        if self.open.len() + more <= COMPOSE_DEPTH_MAX {
            return Ok(());
        }
        let problem = RawDiagnostic::new(Code::TooDeep, span, "values are nested too deeply");
        let reason = format!("a Compose file has at most {COMPOSE_DEPTH_MAX} levels");
        Err(self.report.abort(problem.because(reason).hint("is this the right file?")))
    }

    fn add(&mut self, mut node: Node, anchor: usize) -> Result<(), FatalError> {
        if anchor != 0 {
            self.report.spend(node.measure().0, node.span)?;
            self.anchors.insert(anchor, node.clone());
        }
        let Some(open) = self.open.last_mut() else {
            self.documents.push(node);
            return Ok(());
        };
        match (&mut open.node.value, open.key.take()) {
            (Value::List(items), _) => items.push(node),
            (_, None) if node.scalar().is_some() => open.key = Some(node),
            (Value::Map(_), Some(key)) if key.text() == "<<" => match node.value {
                Value::List(maps) => open.merged.extend(maps),
                _ => open.merged.push(node),
            },
            (Value::Map(map), Some(key)) => {
                node.key = key.span;
                node.span = if node.scalar().is_some() { node.span } else { key.span };
                if let Some(first) = map.insert(key.text().to_owned(), node) {
                    let message = format!("{} is given twice", quote(key.text()));
                    let problem = RawDiagnostic::new(Code::DuplicateField, key.span, message);
                    self.report.error(problem.hint("remove one of them").see(first.key, "first given here"));
                }
            }
            _ => {
                let problem =
                    RawDiagnostic::new(Code::BadYaml, node.span, format!("a key is {}", node.kind()));
                return Err(self
                    .report
                    .abort(problem.hint("put a value that begins with `{` or `[` into quotes")));
            }
        }
        Ok(())
    }
}

/// Reads a scalar without quotes as Compose does: `no` and `22:22` are texts, `0440` is 288.
fn resolve(written: &str) -> Value {
    let typed = match written {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Some(written.to_lowercase()),
        _ => units::number(written),
    };
    Value::Scalar(Scalar {
        is_typed: typed.is_some(),
        ..Scalar::new(typed.unwrap_or_else(|| written.to_owned()))
    })
}

fn syntax_error(error: &ScanError, text: &str, start: usize) -> RawDiagnostic {
    let by_characters = || text.char_indices().nth(error.marker().index()).map_or(text.len(), |(at, _)| at);
    let at = error.marker().byte_offset().unwrap_or_else(by_characters).min(text.len());
    let line = text.lines().nth(error.marker().line().saturating_sub(1)).unwrap_or_default();
    let hint = match line.trim_start_matches(' ').starts_with('\t') {
        true => "indent with spaces, not with tabs",
        false => "check the indentation here and above; a value with `: ` or a leading `*` needs quotes",
    };
    RawDiagnostic::new(Code::BadYaml, Span::new(start + at, start + at), "this isn't YAML")
        .because(error.info())
        .hint(hint)
}
