//! Generates the JSON Schema with which editors complete `x-mill`.
//!
//! The schema describes keys and restricts no value: most fields have several forms, and any value may be a variable.

use mill_config::reference::{Field, SERVICE, TASK};
use serde_json::{Map, Value, json};

use super::golden;
use crate::environment::{KEYS, SETTINGS};
use crate::keys::{self, Rule, Shape};

/// The keys that have no row in a table, with their descriptions and usual values.
const OWN_KEYS: [(&str, &str, &[&str]); 15] = [
    (
        "availability",
        "With `high`, all services must survive the failure of any one node.",
        &["normal", "high"],
    ),
    ("clean-task", "A service that cleans copied data before the others start.", &[]),
    ("context", "The cluster to deploy to, as `mill context list` names it.", &[]),
    (
        "docker-socket",
        "The treatment of a mount of Docker's socket.",
        &["mount", "drop-mount", "drop-service"],
    ),
    ("domain", "One or more values of `--domain`.", &[]),
    ("environments", "The environments that `--env` selects, by name.", &[]),
    ("files", "Compose files to merge over the main one.", &[]),
    ("lifecycle", "The lifecycle of all services.", &["docker", "strict"]),
    ("network", "The network mode of all services.", &["private", "mapped"]),
    ("node", "The node on which the service must run.", &[]),
    ("project", "The name of the environment's project.", &[]),
    ("proxy-labels", "With `convert`, host labels for Traefik or nginx-proxy become routes.", &["convert"]),
    ("publish-ports", "With `false`, `ports` stay closed.", &[]),
    ("task", "With `true`, the service is a task, which runs to completion.", &[]),
    ("variables", "Values for the file's variables.", &[]),
];

fn of_own_keys(names: &[&str]) -> Map<String, Value> {
    let property = |name: &&str| {
        let (_, description, values) = OWN_KEYS.iter().find(|(own, ..)| own == name).unwrap();
        ((*name).to_owned(), json!({"description": description, "examples": values}))
    };
    names.iter().map(property).collect()
}

/// `path` is the JSON pointer of the schema that has these properties.
fn of_fields(fields: &[Field], path: &str) -> Map<String, Value> {
    fields
        .iter()
        .map(|field| (field.name.to_owned(), of_field(field, &format!("{path}/properties/{}", field.name))))
        .collect()
}

fn of_field(field: &Field, path: &str) -> Value {
    let mut schema = json!({"description": field.doc.replace("#true", "true").replace("#false", "false")});
    if field.takes_boolean() {
        schema["examples"] = json!([true, false]);
    }
    if !field.fields.is_empty() {
        schema["properties"] = of_fields(field.fields, path).into();
        // The fields may also stand in a list, or below the value: `route: {shop.example.com: {path: /api}}`.
        schema["items"] = json!({"$ref": path});
        schema["additionalProperties"] = json!({"$ref": path});
    }
    schema
}

fn of_volume_keys(parent: &str) -> Map<String, Value> {
    let mut properties = Map::new();
    for (name, key) in keys::of(parent).unwrap() {
        let Rule::Honoured(text) = key.rule else { continue };
        let mut schema = json!({"description": text.split(" See [").next()});
        match key.shape {
            Shape::Any => {
                schema["allOf"] =
                    json!([{"$ref": format!("#/definitions/service/properties/volume/properties/{name}")}]);
            }
            Shape::Choice(values) => schema["examples"] = json!(values),
            _ => {}
        }
        properties.insert((*name).to_owned(), schema);
    }
    properties
}

#[test]
fn schema_has_every_key_of_the_extension() {
    let mut service = of_fields(&[TASK, SERVICE].concat(), "#/definitions/service");
    service.extend(of_own_keys(&["task", "node", "docker-socket"]));
    let mut top = of_own_keys(&SETTINGS);
    top["environments"]["additionalProperties"] = json!({"properties": of_own_keys(&KEYS)});
    let extended = |parent| json!({"properties": {"x-mill": {"properties": of_volume_keys(parent)}}});
    let schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Mill's keys in a Compose file",
        "definitions": {"service": {"properties": service}},
        "properties": {
            "x-mill": {"properties": top},
            "volumes": {"additionalProperties": extended("volumes.x-mill")},
            "services": {"additionalProperties": {"properties": {
                "x-mill": {"$ref": "#/definitions/service"},
                "volumes": {"items": extended("services.volumes.x-mill")},
            }}},
        },
    });
    let text = format!("{schema:#}\n");
    for reference in text.split('"').filter_map(|word| word.strip_prefix('#')) {
        assert!(schema.pointer(reference).is_some(), "{reference}");
    }
    golden("../../docs/reference/x-mill.schema.json", &text);
}
