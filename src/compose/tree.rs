//! Defines the values of a Compose file, each with its place.

use std::collections::BTreeMap;
use std::ops::Range;

use mill_config::authoring::Span;

#[derive(Debug, Clone, Default)]
pub(crate) struct Node {
    pub(crate) value: Value,
    /// Place of a scalar. A list or map has that of its key, so that an underline stays short.
    pub(crate) span: Span,
    /// Place of its key. An item of a list has its own.
    pub(crate) key: Span,
    pub(crate) tag: Tag,
}

#[derive(Debug, Clone, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Scalar(Scalar),
    List(Vec<Node>),
    Map(Map),
}

pub(crate) type Map = BTreeMap<String, Node>;

/// Treatment of the value that a node is merged over.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Tag {
    #[default]
    Merge,
    Override,
    Reset,
}

/// A text, a number or a flag, as the text that a program would get.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Scalar {
    pub(crate) text: String,
    /// True if YAML read it as a number or a flag.
    pub(crate) is_typed: bool,
    /// The parts that variables gave, in order. Passwords are known by them.
    pub(crate) variables: Vec<(Range<usize>, String)>,
    /// True if it names a password variable that is unset.
    pub(crate) lacks_password: bool,
}

impl Scalar {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// Appends a text, which `variable` gave.
    pub(crate) fn push(&mut self, text: &str, variable: Option<&str>) {
        let start = self.text.len();
        self.text.push_str(text);
        let Some(variable) = variable.filter(|_| !text.is_empty()) else { return };
        match self.variables.last_mut() {
            Some((range, last)) if range.end == start && last == variable => range.end = self.text.len(),
            _ => self.variables.push((start..self.text.len(), variable.to_owned())),
        }
    }

    /// Returns its text in pieces, each with the variable that gave it.
    pub(crate) fn pieces(&self) -> Vec<(&str, Option<&str>)> {
        let (mut pieces, mut at) = (vec![], 0);
        let part = |range| self.text.get(range).unwrap_or_default();
        for (range, name) in &self.variables {
            pieces.extend([(part(at..range.start), None), (part(range.clone()), Some(name.as_str()))]);
            at = range.end;
        }
        pieces.push((part(at..self.text.len()), None));
        pieces
    }

    /// Returns the part from byte `start` on.
    pub(crate) fn tail(&self, mut start: usize) -> Self {
        let mut tail = Self::default();
        for (text, variable) in self.pieces() {
            tail.push(text.get(start..).unwrap_or_default(), variable);
            start = start.saturating_sub(text.len());
        }
        tail
    }
}

impl Node {
    pub(crate) fn new(value: Value, span: Span) -> Self {
        Self { value, span, key: span, tag: Tag::Merge }
    }

    /// A text at the place of this node.
    pub(crate) fn with_text(&self, text: impl Into<String>) -> Self {
        self.with(Value::Scalar(Scalar::new(text)))
    }

    /// A map of texts at the place of this node. Empty texts are left out.
    pub(crate) fn with_fields(&self, fields: &[(&str, &str)]) -> Self {
        let given = fields.iter().filter(|(_, text)| !text.is_empty());
        self.with(Value::Map(given.map(|(key, text)| ((*key).to_owned(), self.with_text(*text))).collect()))
    }

    pub(crate) fn with(&self, value: Value) -> Self {
        Self { value, span: self.span, key: self.key, tag: Tag::Merge }
    }

    /// Returns the value at a path of keys: `deploy.replicas`.
    pub(crate) fn get(&self, path: &str) -> Option<&Self> {
        let found = path.split('.').try_fold(self, |node, key| node.child(key))?;
        (!matches!(found.value, Value::Null)).then_some(found)
    }

    /// Returns the value of a key that the user chose.
    pub(crate) fn child(&self, key: &str) -> Option<&Self> {
        self.map()?.get(key)
    }

    pub(crate) fn child_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.map_mut()?.get_mut(key)
    }

    pub(crate) fn map(&self) -> Option<&Map> {
        if let Value::Map(map) = &self.value { Some(map) } else { None }
    }

    pub(crate) fn map_mut(&mut self) -> Option<&mut Map> {
        if let Value::Map(map) = &mut self.value { Some(map) } else { None }
    }

    pub(crate) fn insert(&mut self, key: &str, node: Self) {
        self.map_mut().map(|map| map.insert(key.to_owned(), node));
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<Self> {
        self.map_mut()?.remove(key)
    }

    pub(crate) fn scalar(&self) -> Option<&Scalar> {
        if let Value::Scalar(scalar) = &self.value { Some(scalar) } else { None }
    }

    /// Its text; empty if it is no scalar.
    pub(crate) fn text(&self) -> &str {
        self.scalar().map_or("", |scalar| &scalar.text)
    }

    /// The text at a path; empty if there is none.
    pub(crate) fn text_at(&self, path: &str) -> &str {
        self.get(path).map_or("", Self::text)
    }

    pub(crate) fn is_set(&self, path: &str) -> bool {
        self.text_at(path) == "true"
    }

    /// The items of the list at a path.
    pub(crate) fn items(&self, path: &str) -> &[Self] {
        match self.get(path).map(|node| &node.value) {
            Some(Value::List(items)) => items,
            _ => &[],
        }
    }

    /// The entries of the map at a path, by name.
    pub(crate) fn entries(&self, path: &str) -> impl Iterator<Item = (&str, &Self)> + use<'_> {
        self.get(path).and_then(Self::map).into_iter().flatten().map(|(key, node)| (key.as_str(), node))
    }

    /// Its items, or the values of its keys.
    pub(crate) fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.value {
            Value::List(items) => items.iter_mut().collect(),
            Value::Map(map) => map.values_mut().collect(),
            Value::Null | Value::Scalar(_) => vec![],
        }
    }

    /// The number of its items or keys.
    pub(crate) fn count(&self) -> usize {
        if let Value::List(items) = &self.value { items.len() } else { self.map().map_or(0, Map::len) }
    }

    /// Returns the memory that a copy takes, and the levels below it.
    pub(crate) fn measure(&self) -> (usize, usize) {
        let add = |(bytes, depth): (usize, usize), (key, child): (usize, &Self)| {
            let (more, below) = child.measure();
            (bytes + key + more, depth.max(below + 1))
        };
        let own = (size_of::<Self>() + self.text().len(), 0);
        match &self.value {
            Value::List(items) => items.iter().map(|item| (0, item)).fold(own, add),
            Value::Map(map) => map.iter().map(|(key, node)| (key.len(), node)).fold(own, add),
            Value::Null | Value::Scalar(_) => own,
        }
    }

    /// Its kind, for complaints.
    pub(crate) fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "nothing",
            Value::Scalar(_) => "a single value",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
        }
    }
}
