//! Merges a file over an earlier one, or a service over the one that it extends.

use std::collections::BTreeMap;
use std::mem::take;

use crate::keys::{self, Shape};
use crate::tree::{Node, Tag, Value};

/// Merges `over` into `base`. Both are the value at `path`, in its long form.
pub(crate) fn merge(base: &mut Node, over: Node, path: &str) {
    let (Some(map), Value::Map(over)) = (base.map_mut(), over.value) else { return };
    for (name, value) in over {
        let shape = keys::of(path).and_then(|keys| keys.get(name.as_str())).map(|key| key.shape);
        let Some(earlier) =
            map.get_mut(&name).filter(|earlier| value.tag == Tag::Merge && earlier.tag != Tag::Reset)
        else {
            map.insert(name, value);
            continue;
        };
        let path = keys::join(path, &name);
        match (shape, &mut earlier.value, value.value) {
            (Some(Shape::Named(_)), Value::Map(entries), Value::Map(over)) => {
                for (name, value) in over {
                    match entries
                        .get_mut(&name)
                        .filter(|earlier| value.tag == Tag::Merge && earlier.map().is_some())
                    {
                        Some(earlier) => merge(earlier, value, &path),
                        None => _ = entries.insert(name, value),
                    }
                }
            }
            (Some(Shape::Texts | Shape::Hosts | Shape::Maps(_)), Value::List(items), Value::List(more)) => {
                items.extend(more);
            }
            (_, Value::Map(_), over @ Value::Map(_)) => merge(earlier, Node { value: over, ..value }, &path),
            (_, _, over) => *earlier = Node { value: over, tag: earlier.tag, ..value },
        }
    }
}

/// Removes the values that were reset.
pub(crate) fn remove_reset(node: &mut Node) {
    node.tag = Tag::Merge;
    node.map_mut().into_iter().for_each(|map| map.retain(|_, value| value.tag != Tag::Reset));
    node.children_mut().into_iter().for_each(remove_reset);
}

/// Leaves one item for each thing that a service's lists name: the last, at the position of the first.
pub(crate) fn remove_repeats(service: &mut Node) {
    for (name, list) in service.map_mut().into_iter().flatten() {
        let Value::List(items) = &mut list.value else { continue };
        let mut positions = BTreeMap::new();
        for item in take(items) {
            let position =
                identity(name, &item).map(|identity| *positions.entry(identity).or_insert(items.len()));
            match position.and_then(|position| items.get_mut(position)) {
                Some(earlier) => *earlier = item,
                None => items.push(item),
            }
        }
    }
}

/// `None` if the list may have an item twice.
fn identity(list: &str, item: &Node) -> Option<String> {
    let first_of = |keys: &[&str]| {
        keys.iter().map(|key| item.text_at(key)).find(|text| !text.is_empty()).map(str::to_owned)
    };
    match list {
        "command" | "entrypoint" | "gpus" => None,
        _ if item.scalar().is_some() => Some(item.text().to_owned()),
        "ports" => {
            let protocol = first_of(&["protocol"]).filter(|protocol| protocol != "tcp");
            Some(format!("{:?}", (["host_ip", "published", "target"].map(|key| item.text_at(key)), protocol)))
        }
        "volumes" | "devices" | "secrets" | "configs" => first_of(&["target", "source"]),
        "env_file" => first_of(&["path"]),
        _ => None,
    }
}
