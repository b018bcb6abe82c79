//! One view on a node's fields, whether they are written as children or as properties.

use std::collections::BTreeMap;

use crate::code::Code;
use crate::kdl::{Entry, Node};
use crate::raw_diagnostic::{DiagnosticSink, ErrorGuaranteed, RawDiagnostic, quote};
use crate::reference;
use crate::span::Span;

/// A field as it is written.
#[derive(Debug, Clone)]
pub(crate) struct Field<'a> {
    pub(crate) known: &'static reference::Field,
    /// Of its name.
    pub(crate) span: Span,
    /// Of its name and values.
    pub(crate) whole: Span,
    /// Its arguments, or the one value of a property.
    pub(crate) values: Vec<&'a Entry>,
    /// The node; `None`: it is a property.
    pub(crate) node: Option<&'a Node>,
}

/// The fields of one node, those that are known.
#[derive(Debug)]
pub(crate) struct Fields<'a> {
    found: Vec<Field<'a>>,
    first: BTreeMap<&'static str, usize>,
    known: &'static [reference::Field],
    /// Owner of the fields, such as "service `web`".
    pub(crate) owner: String,
    /// Place at which a missing field is reported.
    pub(crate) span: Span,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(known: &'static [reference::Field], owner: impl Into<String>, span: Span) -> Self {
        let (found, first) = (vec![], BTreeMap::new());
        Self { found, first, known, owner: owner.into(), span }
    }

    pub(crate) fn children(mut self, nodes: &'a [Node], out: &mut DiagnosticSink) -> Self {
        for node in nodes {
            refuse_annotations(node, out);
            let name = &node.name;
            let values = node.entries.iter().filter(|entry| entry.key.is_none()).collect();
            self.add(
                (&name.value, name.span),
                |known| Field { known, span: name.span, whole: node.span, values, node: Some(node) },
                out,
            );
        }
        self
    }

    pub(crate) fn properties(mut self, node: &'a Node, out: &mut DiagnosticSink) -> Self {
        for entry in &node.entries {
            let Some(key) = &entry.key else { continue };
            let whole = key.span.to(entry.span);
            self.add(
                (&key.value, key.span),
                |known| Field { known, span: key.span, whole, values: vec![entry], node: None },
                out,
            );
        }
        self
    }

    /// Both: the fields of `health`, `route` and the like.
    pub(crate) fn of(
        node: &'a Node,
        known: &'static reference::Field,
        owner: &str,
        out: &mut DiagnosticSink,
    ) -> Self {
        let owner = format!("`{}` of {owner}", known.name);
        let children = node.block.as_ref().map_or(&[][..], |block| &block.nodes);
        Self::new(known.fields, owner, node.name.span).properties(node, out).children(children, out)
    }

    fn add(
        &mut self,
        (name, span): (&str, Span),
        make: impl FnOnce(&'static reference::Field) -> Field<'a>,
        out: &mut DiagnosticSink,
    ) {
        let Some(known) = self.known.iter().find(|known| known.name == name) else {
            self.refuse_unknown(name, span, out);
            return;
        };
        let field = make(known);
        match self.first.get(known.name).and_then(|index| self.found.get(*index)) {
            Some(first) if !known.repeats => refuse_twice(known, span, first.span, out),
            Some(_) => self.found.push(field),
            None => {
                self.first.insert(known.name, self.found.len());
                self.found.push(field);
            }
        }
    }

    fn refuse_unknown(&self, name: &str, span: Span, out: &mut DiagnosticSink) {
        let finding = RawDiagnostic::new(
            Code::UnknownField,
            span,
            format!("{} has no field {}", self.owner, quote(name)),
        );
        if out.is_full() {
            out.error(finding);
            return;
        }
        let all = || format!("expected one of: {}", reference::names(self.known).join(", "));
        out.error(finding.hint(reference::suggest(name, self.known).unwrap_or_else(all)));
    }

    /// The field, if it is there.
    pub(crate) fn one(&self, name: &'static str) -> Option<&Field<'a>> {
        self.found.get(*self.first.get(name)?)
    }

    /// The field, or a complaint that it is missing.
    pub(crate) fn required(
        &self,
        name: &'static str,
        out: &mut DiagnosticSink,
    ) -> Result<&Field<'a>, ErrorGuaranteed> {
        if let Some(field) = self.one(name) {
            return Ok(field);
        }
        let example = self.known.iter().find(|known| known.name == name).map_or("", |known| known.example);
        let message = format!("{} has no `{name}`", self.owner);
        Err(out.error(
            RawDiagnostic::new(Code::MissingField, self.span, message)
                .hint(format!("for example `{example}`")),
        ))
    }

    /// All fields of a name that may be repeated.
    pub(crate) fn all<'b>(&'b self, name: &'static str) -> impl Iterator<Item = &'b Field<'a>> {
        self.found.iter().filter(move |field| field.known.name == name)
    }
}

fn refuse_twice(known: &reference::Field, span: Span, first: Span, out: &mut DiagnosticSink) {
    let (code, message) = match known.name {
        "project" => (Code::SeveralProjects, "a second project".to_owned()),
        name => (Code::DuplicateField, format!("`{name}` is given twice")),
    };
    let hint = match known.name {
        "project" => "put it into a file of its own",
        "env" => "put all variables into one `env` block",
        _ => "remove one of them",
    };
    out.error(RawDiagnostic::new(code, span, message).hint(hint).see(first, "first given here"));
}

/// Complains about each `(type)` of a node and its values.
pub(crate) fn refuse_annotations(node: &Node, out: &mut DiagnosticSink) {
    let entries = node.entries.iter().filter_map(|entry| entry.annotation);
    for span in node.annotation.into_iter().chain(entries) {
        out.error(RawDiagnostic::new(Code::TypeAnnotation, span, "a type annotation").hint("remove it"));
    }
}

impl<'a> Field<'a> {
    /// The field with its first value alone, and with the rest if there are more.
    pub(crate) fn split_first(&self) -> (Self, Option<Self>) {
        let mut first = self.without_fields();
        let rest = first.values.split_off(first.values.len().min(1));
        (first, (!rest.is_empty()).then(|| Self { values: rest, ..self.without_fields() }))
    }

    /// A line of the field's block, whose name the user chooses.
    pub(crate) fn of_child(&self, node: &'a Node) -> Self {
        let values = node.entries.iter().filter(|entry| entry.key.is_none()).collect();
        Self { known: self.known, span: node.name.span, whole: node.span, values, node: Some(node) }
    }

    /// "for example `replicas 2`"
    pub(crate) fn example(&self) -> String {
        format!("for example `{}`", self.known.example)
    }

    /// The field with its values alone, for one whose own fields are read apart.
    pub(crate) fn without_fields(&self) -> Self {
        Self { node: None, ..self.clone() }
    }

    /// Complains about a block and properties: the field has values only.
    pub(crate) fn refuse_fields(&self, out: &mut DiagnosticSink) {
        let Some(node) = self.node else { return };
        for entry in &node.entries {
            if let Some(key) = &entry.key {
                let message = format!("`{}` has no property {}", self.known.name, quote(&key.value));
                out.error(
                    RawDiagnostic::new(Code::UnexpectedProperty, key.span, message).hint(self.example()),
                );
            }
        }
        self.refuse_block(out);
    }

    fn refuse_block(&self, out: &mut DiagnosticSink) {
        if let Some(block) = self.node.and_then(|node| node.block.as_ref()) {
            let message = format!("`{}` doesn't take a block", self.known.name);
            out.error(RawDiagnostic::new(Code::UnexpectedBlock, block.span, message).hint(self.example()));
        }
    }

    /// Complains about arguments: the field has fields only.
    pub(crate) fn refuse_values(&self, out: &mut DiagnosticSink) {
        if let Some(value) = self.values.first() {
            let message = format!("`{}` takes no value of its own", self.known.name);
            out.error(RawDiagnostic::new(Code::ExtraValue, value.span, message).hint(self.example()));
        }
    }
}
