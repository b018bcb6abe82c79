//! The document says all of every route, and its examples are what they are examples of.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::{Writer, document, routes};
use crate::endpoint::{AnswerShape, Octets};
use crate::table;

fn operations(document: &Value) -> impl Iterator<Item = (String, &Map<String, Value>)> {
    let paths = document["paths"].as_object().unwrap();
    paths.iter().flat_map(|(path, item)| {
        let methods = item.as_object().unwrap();
        methods.iter().map(move |(method, it)| (format!("{method} {path}"), it.as_object().unwrap()))
    })
}

#[test]
fn every_route_is_described_with_an_example_and_its_refusals() {
    let document = document();
    assert_eq!(operations(&document).count(), table::routes().count());
    let mut ids: Vec<&str> = vec![];
    for (name, operation) in operations(&document) {
        let text = |field: &str| operation[field].as_str().unwrap_or_default();
        assert!(!text("summary").is_empty() && text("description").starts_with("Access: "), "{name}");
        ids.push(text("operationId"));
        for parameter in operation.get("parameters").and_then(Value::as_array).into_iter().flatten() {
            let says = parameter["description"].as_str().unwrap_or_default();
            assert!(!says.is_empty(), "{name}: {}", parameter["name"]);
        }
        let responses = operation["responses"].as_object().unwrap();
        let is_public = text("description").starts_with("Access: any client");
        for status in ["401", "403", "429", "500", "503"] {
            // Without a token `consistent` is refused there too; with one, whatever its role, nothing is.
            let is_missing = status == "403" && is_public;
            assert_eq!(responses.contains_key(status), !is_missing, "{name} {status}");
        }
        let success = responses.get("200").or(responses.get("101")).unwrap();
        assert!(!success["description"].as_str().unwrap().is_empty(), "{name}");
        let contents = success.get("content").and_then(Value::as_object);
        for content in contents.into_iter().flatten().map(|(_, content)| content) {
            assert!(content.get("schema").is_some(), "{name}");
            assert!(content.get("example").is_some_and(|example| !example.is_null()), "{name}");
        }
    }
    ids.sort_unstable();
    let all = ids.len();
    ids.dedup();
    assert_eq!(ids.len(), all, "no two operations have one id");
}

#[test]
fn every_request_body_has_an_example_for_each_media_type() {
    let document = document();
    for route in table::routes().filter(|route| route.takes_body()) {
        let operation = &document["paths"][route.path][route.method.to_lowercase()];
        for (media_type, content) in operation["requestBody"]["content"].as_object().unwrap() {
            assert!(!content["example"].is_null(), "{} {}: {media_type}", route.method, route.path);
        }
    }
}

/// Returns true if `whole` has every field of `part`, with the same value.
fn includes(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => {
            fields.iter().all(|(name, part)| whole.get(name).is_some_and(|it| includes(it, part)))
        }
        Value::Array(items) => items.iter().enumerate().all(|(index, part)| includes(&whole[index], part)),
        _ => whole == part,
    }
}

#[test]
fn each_shape_has_an_example_that_its_type_reads_without_a_loss() {
    let (writer, mut named) = (Writer::new(), BTreeSet::new());
    for route in table::routes() {
        let answers = match route.answer {
            AnswerShape::Json(shape) | AnswerShape::Events(shape) | AnswerShape::ListOrEvents(shape) => {
                vec![shape]
            }
            AnswerShape::Messages { asked, told } => vec![asked, told],
            AnswerShape::Text => vec![],
        };
        let typed = answers.into_iter().filter(|shape| routes::untyped(shape).is_none());
        for shape in typed.chain((route.takes_body() && !route.input.is::<Octets>()).then_some(route.input)) {
            let (name, _) = routes::name(&shape);
            // What passes over a WebSocket is shown as several messages.
            let examples = match (writer.example(&shape), route.answer) {
                (Value::Array(messages), AnswerShape::Messages { .. }) => messages,
                (example, _) => vec![example],
            };
            for example in examples {
                let written =
                    (shape.rewrite)(example.clone()).unwrap_or_else(|error| panic!("{name}: {error}"));
                assert!(includes(&written, &example), "{name} in examples.json is read as {written}");
            }
            named.insert(name);
        }
    }
    assert!(writer.examples.keys().eq(&named), "each example belongs to a shape");
}

#[test]
fn what_comes_in_and_what_goes_out_share_a_name_only_where_they_are_the_same() {
    let mut writer = Writer::new();
    for route in table::routes() {
        writer.operation(route);
    }
    let (taken, sent) = (writer.taken.take_definitions(true), writer.sent.take_definitions(true));
    for (name, schema) in &taken {
        assert!(sent.get(name).is_none_or(|other| other == schema), "{name}");
        // Where two types had one name, the second would be called so.
        assert!(!name.ends_with(|c: char| c.is_ascii_digit()), "{name}");
    }
    for name in sent.keys() {
        assert!(!name.ends_with(|c: char| c.is_ascii_digit()), "{name}");
    }
}

#[test]
fn every_reference_leads_somewhere() {
    fn check(value: &Value, document: &Value) {
        match value {
            Value::Object(fields) => {
                if let Some(Value::String(to)) = fields.get("$ref") {
                    let pointer = to.strip_prefix('#').unwrap();
                    assert!(document.pointer(pointer).is_some(), "{to}");
                }
                fields.values().for_each(|value| check(value, document));
            }
            Value::Array(values) => values.iter().for_each(|value| check(value, document)),
            _ => {}
        }
    }
    let document = document();
    check(&document, &document);
}
