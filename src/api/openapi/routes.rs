//! Derives what the references say of a route: its parameters, its answer and its refusals.

use mill_model::{DeployId, NodeId, NodeName, ProjectName, RegistryHost, SecretName, WorkloadName};
use schemars::{Schema, SchemaGenerator};
use serde_json::Value;

use crate::access::Access;
use crate::endpoint::{AnswerShape, Answerer, Effect, EmptyAnswer, Octets, Route, Shape};
use crate::error::Code;
use crate::nodes::NodeQuery;

/// Returns the types that make up a route's query.
pub(super) fn queries(route: &Route) -> impl Iterator<Item = Shape> {
    let node = (route.answerer == Answerer::Named).then_some(Shape::of::<NodeQuery>());
    route.takes_query().then_some(route.input).into_iter().chain(node)
}

/// Returns the description and the schema of a path's `{name}`.
pub(super) fn segment(name: &str, generator: &mut SchemaGenerator) -> (&'static str, Schema) {
    let text = schemars::json_schema!({ "type": "string", "minLength": 1 });
    match name {
        "project" => ("The project's name.", generator.subschema_for::<ProjectName>()),
        "service" => ("The service's or task's name.", generator.subschema_for::<WorkloadName>()),
        "secret" => ("The secret's name.", generator.subschema_for::<SecretName>()),
        "receiver" => ("The receiver's name.", text),
        "volume" => ("The volume's name.", text),
        "image" => ("The image's name within its project.", generator.subschema_for::<WorkloadName>()),
        "digest" => ("`sha256:` and 64 hexadecimal digits.", generator.subschema_for::<mill_model::Digest>()),
        "offset" => ("The chunk's offset in bytes.", generator.subschema_for::<u64>()),
        "node" => ("The node's name.", generator.subschema_for::<NodeName>()),
        "number" => ("The node's number.", generator.subschema_for::<NodeId>()),
        "id" => ("The deploy's number.", generator.subschema_for::<DeployId>()),
        "token" => ("The token's name or number.", text),
        "task" => ("The task's ID, or a unique prefix of it.", text),
        "host" => ("The registry's host, optionally with a port.", generator.subschema_for::<RegistryHost>()),
        "domain" => ("The host name or wildcard.", text),
        "site" => ("The host or wildcard, as its certificate names it.", text),
        "anything" => (
            "Any unambiguous name of a node, project, service, task, alloc or deploy: `shop/web`, `web-7k2f`, `#14`.",
            text,
        ),
        "name" => ("Any unambiguous name of an alloc, or of a service with one replica.", text),
        _ => ("", text),
    }
}

/// Returns the name of a shape or of its items, and true if it is a list.
pub(super) fn name(shape: &Shape) -> (String, bool) {
    let name = (shape.name)();
    name.strip_prefix("Array_of_").map_or_else(|| (name.to_string(), false), |item| (item.to_owned(), true))
}

/// Returns the words for an answer whose fields the references don't describe.
pub(super) fn untyped(shape: &Shape) -> Option<&'static str> {
    shape.is::<EmptyAnswer>().then_some("{}").or(shape.is::<Value>().then_some("a document"))
}

/// Describes a route's body and query: `RestartActor; query: node`.
pub fn input_in_words(route: &Route) -> String {
    let fields = |query: Shape| {
        let schema = (query.schema)(&mut SchemaGenerator::default());
        let fields = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
        format!("query: {}", fields.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", "))
    };
    let body = match &route.answer {
        AnswerShape::Messages { asked, .. } => Some(format!("messages {}", (asked.name)())),
        _ if route.input.is::<Octets>() => Some("bytes".to_owned()),
        _ => route.takes_body().then(|| name(&route.input).0),
    };
    body.into_iter().chain(queries(route).map(fields)).collect::<Vec<_>>().join("; ")
}

/// Describes a route's answer: `list of Node`.
pub fn answer_in_words(route: &Route) -> String {
    match &route.answer {
        AnswerShape::Json(shape) => match (untyped(shape), name(shape)) {
            (Some(words), _) => words.to_owned(),
            (None, (item, true)) => format!("list of {item}"),
            (None, (name, false)) => name,
        },
        AnswerShape::Events(item) => format!("stream of {}", (item.name)()),
        AnswerShape::ListOrEvents(item) => format!("list of {}; with follow a stream of them", (item.name)()),
        AnswerShape::Messages { told, .. } => format!("messages {}", (told.name)()),
        AnswerShape::Text => "plain text".to_owned(),
    }
}

/// Returns the description of a route's answer, in a sentence.
pub(super) fn answer(route: &Route) -> String {
    match route.answer {
        AnswerShape::Json(shape) if shape.is::<EmptyAnswer>() => "The request succeeded.".to_owned(),
        _ => format!("{}.", answer_in_words(route)),
    }
}

/// Every code that a route can answer with, in the order of [`Code::ALL`].
pub(super) fn refusals(route: &Route) -> Vec<Code> {
    let may =
        |code: &Code| is_everyones(*code) || is_its_kinds(route, *code) || route.refusals.contains(code);
    let all = Code::ALL.into_iter().filter(may);
    // A consistent read needs a token, of whichever role.
    all.filter(|code| route.access != Access::Public || *code != Code::Forbidden).collect()
}

/// Returns true for codes that the access check and the server can return on every route.
const fn is_everyones(code: Code) -> bool {
    matches!(
        code,
        Code::Unauthorized | Code::Forbidden | Code::Overloaded | Code::Unavailable | Code::Crashed
    )
}

/// Returns true if the route can return this code because of its parameters and its method.
fn is_its_kinds(route: &Route, code: Code) -> bool {
    let (named, writes) = (route.path.contains('{'), route.is_write());
    let takes = !route.input.is::<()>();
    match code {
        // Every read takes `consistent`.
        Code::BadRequest => named || takes || route.effect == Effect::WriteOnce || !writes,
        Code::NotFound => named || route.answerer == Answerer::Named,
        Code::TooLarge | Code::Conflict | Code::Deadline => writes,
        _ => false,
    }
}
