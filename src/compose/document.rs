//! Writes a project as `docker compose config` does: with typed values, its defaults, and its order of keys.

use std::collections::BTreeSet;

use serde::{Serialize, Serializer};

use crate::keys::{self, Shape};
use crate::normalize::RELATIVE;
use crate::tree::{Node, Value};
use crate::{Model, Purpose};

/// The keys that come first in a mapping, by its path. The others follow in alphabetical order.
const FIRST_KEYS: [(&str, &[&str]); 9] = [
    ("", &["name", "services", "networks", "volumes", "secrets", "configs"]),
    ("networks", &["name"]),
    ("volumes", &["name"]),
    ("services", &["profiles"]),
    ("services.build", &["context", "dockerfile", "dockerfile_inline"]),
    ("services.depends_on", &["condition", "restart"]),
    ("services.healthcheck", &["test", "timeout", "interval"]),
    ("services.ports", &["name", "mode", "host_ip", "target", "published", "protocol"]),
    ("services.volumes", &["type", "source", "target", "read_only"]),
];

/// A value of YAML or JSON whose mappings keep their order.
#[derive(Debug)]
pub enum Document {
    Scalar(serde_json::Value),
    List(Vec<Self>),
    Map(Vec<(String, Self)>),
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Scalar(value) => value.serialize(serializer),
            Self::List(items) => serializer.collect_seq(items),
            Self::Map(entries) => serializer.collect_map(entries.iter().map(|(key, value)| (key, value))),
        }
    }
}

impl Model {
    pub fn document(&self) -> Document {
        self.typed(&self.with_defaults(), Shape::Any, "")
    }

    /// Lists the keys of a section, such as `networks`.
    pub fn keys_of(&self, section: &str) -> Vec<String> {
        self.with_defaults().entries(section).map(|(key, _)| key.to_owned()).collect()
    }

    /// Returns it as a Compose file in JSON. All values are texts.
    pub fn to_json(&self) -> serde_json::Value {
        let mut tree = self.tree.clone();
        tree.insert("name", tree.with_text(&self.name));
        self.untyped(&tree)
    }

    fn with_defaults(&self) -> Node {
        let mut tree = self.tree.clone();
        tree.insert("name", tree.with_text(&self.name));
        tree.remove("version");
        tree.child_mut("services").into_iter().flat_map(Node::children_mut).for_each(add_service_defaults);

        let used: BTreeSet<_> = tree
            .entries("services")
            .flat_map(|(_, service)| service.entries("networks"))
            .map(|(key, _)| key)
            .collect();
        if used.contains("default") && tree.get("networks.default").is_none() {
            let mut networks = tree.remove("networks").unwrap_or_else(|| tree.with_fields(&[]));
            networks.insert("default", tree.with_fields(&[]));
            tree.insert("networks", networks);
        }
        for section in ["networks", "volumes", "secrets", "configs"] {
            for (key, definition) in tree.child_mut(section).and_then(Node::map_mut).into_iter().flatten() {
                definition.insert("name", definition.with_text(self.docker_name(key, definition)));
            }
        }
        tree
    }

    fn typed(&self, node: &Node, shape: Shape, path: &str) -> Document {
        let map = match &node.value {
            Value::Map(map) => map,
            Value::List(items) => {
                return Document::List(items.iter().map(|item| self.typed(item, shape, path)).collect());
            }
            Value::Scalar(scalar)
                if matches!(shape, Shape::Flag | Shape::Number)
                    || matches!(shape, Shape::Any) && scalar.is_typed =>
            {
                return Document::Scalar(scalar.text.parse().unwrap_or_else(|_| self.untyped(node)));
            }
            Value::Null | Value::Scalar(_) => return Document::Scalar(self.untyped(node)),
        };
        if map.is_empty() && path == "services.networks" {
            return Document::Scalar(serde_json::Value::Null);
        }

        let entry = |(name, value): (&String, &Node)| {
            let value = match shape {
                Shape::Named(short) => self.typed(value, Shape::Map(short), path),
                Shape::Pairs => Document::Scalar(self.untyped(value)),
                _ => {
                    let known = keys::of(path).and_then(|keys| keys.get(name.as_str()));
                    self.typed(value, known.map_or(Shape::Any, |key| key.shape), &keys::join(path, name))
                }
            };
            (name.clone(), value)
        };
        let mut entries: Vec<_> = map.iter().filter(|(name, _)| *name != RELATIVE).map(entry).collect();
        let is_ordered = self.purpose != Purpose::PrintUninterpolated && !matches!(shape, Shape::Named(_));
        if is_ordered && let Some((_, first)) = FIRST_KEYS.iter().find(|(own, _)| *own == path) {
            entries.sort_by_key(|(name, _)| first.iter().position(|key| key == name).unwrap_or(usize::MAX));
        }
        Document::Map(entries)
    }

    /// Dollars are doubled, so that it reads back the same.
    fn untyped(&self, node: &Node) -> serde_json::Value {
        match &node.value {
            Value::Null => serde_json::Value::Null,
            Value::Scalar(scalar) if self.purpose == Purpose::PrintUninterpolated => {
                scalar.text.clone().into()
            }
            Value::Scalar(scalar) => scalar.text.replace('$', "$$").into(),
            Value::List(items) => items.iter().map(|item| self.untyped(item)).collect(),
            Value::Map(map) => map
                .iter()
                .filter(|(key, _)| *key != RELATIVE)
                .map(|(key, value)| (key.clone(), self.untyped(value)))
                .collect(),
        }
    }
}

fn add_service_defaults(service: &mut Node) {
    if service.get("network_mode").is_none() && service.entries("networks").next().is_none() {
        service.insert(
            "networks",
            service.with(Value::Map([("default".to_owned(), service.with_fields(&[]))].into())),
        );
    }
    if let Some(build) = service.child_mut("build").filter(|build| build.get("dockerfile_inline").is_none()) {
        add_missing(build, &[("dockerfile", "Dockerfile")]);
    }
    for port in service.child_mut("ports").into_iter().flat_map(Node::children_mut) {
        add_missing(port, &[("mode", "ingress"), ("protocol", "tcp")]);
    }
    for dependency in service.child_mut("depends_on").into_iter().flat_map(Node::children_mut) {
        add_missing(dependency, &[("condition", "service_started"), ("required", "true")]);
    }
}

fn add_missing(node: &mut Node, defaults: &[(&str, &str)]) {
    for (key, text) in defaults {
        if node.get(key).is_none() {
            node.insert(key, node.with_text(*text));
        }
    }
}
