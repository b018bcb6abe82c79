//! Adds what the table of routes doesn't contain: queries as types, the refusals of each route, and the items of its
//! stream.

use schemars::{JsonSchema as _, Schema, SchemaGenerator};

use super::shapes::{BodyShape, said};
use crate::access::Access;
use crate::allocs::AllocQuery;
use crate::dns::DnsQuery;
use crate::error::Code;
use crate::events::EventQuery;
use crate::logs::LogQuery;
use crate::nodes::{NodeQuery, RemoveQuery};
use crate::paths::{self, Route};
use crate::secrets::ValueQuery;
use crate::tasks::TaskQuery;

/// The type of a route's query.
pub(super) fn query(route: &Route) -> Option<fn(&mut SchemaGenerator) -> Schema> {
    match (route.method, route.path) {
        _ if route.is_of_a_node() => Some(NodeQuery::json_schema),
        ("GET", paths::ALLOCS) => Some(AllocQuery::json_schema),
        ("DELETE", paths::NODE) => Some(RemoveQuery::json_schema),
        ("GET", paths::TASKS) => Some(TaskQuery::json_schema),
        ("GET", paths::DNS) => Some(DnsQuery::json_schema),
        ("GET", paths::LOGS) => Some(LogQuery::json_schema),
        ("GET", paths::EVENTS | paths::AUDIT) => Some(EventQuery::json_schema),
        ("GET", paths::SECRET_VALUE | paths::SHARED_SECRET_VALUE) => Some(ValueQuery::json_schema),
        _ => None,
    }
}

/// Returns the description of a path's `{name}`.
pub(super) fn segment(name: &str) -> &'static str {
    match name {
        "project" => "The project's name.",
        "service" => "The service's or task's name.",
        "secret" => "The secret's name.",
        "volume" => "The volume's name.",
        "node" => "The node's name.",
        "number" => "The node's number.",
        "id" => "The deploy's number.",
        "token" => "The token's name or number.",
        "task" => "The task's id, or as much of its beginning as means one.",
        "host" => "The registry's host, with a port if need be.",
        "site" => "The host or wildcard, as its certificate names it.",
        "anything" => {
            "A node, project, service, task, alloc or deploy, by any name that means one: `shop/web`, `web-7k2f`, `#14`."
        }
        "name" => "An alloc, or a service with one replica, by any name that means one.",
        _ => "",
    }
}

/// Returns the description of a route's answer, in a sentence.
pub(super) fn answer(route: &Route) -> String {
    match said(route.answers) {
        BodyShape::Nothing if route.answers == "{}" => "It was done.".to_owned(),
        _ => format!("{}.", route.answers),
    }
}

/// Every code that a route can answer with, in the order of [`Code::ALL`].
pub(super) fn refusals(route: &Route) -> Vec<Code> {
    let may = |code: &Code| is_everyones(*code) || is_its_kinds(route, *code) || is_its_own(route, *code);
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
    let takes = !route.takes.is_empty();
    match code {
        // Every read takes `consistent`.
        Code::BadRequest => named || takes || route.is_done_once() || !writes,
        Code::NotFound => named || route.is_of_a_node(),
        Code::TooLarge | Code::Conflict | Code::Deadline => writes,
        _ => false,
    }
}

fn is_its_own(route: &Route, code: Code) -> bool {
    match (route.method, route.path) {
        ("POST", paths::DEPLOYS) => matches!(code, Code::BadConfig | Code::NoImage | Code::NotYet),
        ("POST", paths::PLAN) => {
            matches!(code, Code::BadConfig | Code::NoImage | Code::NotYet | Code::TooLarge)
        }
        ("POST", paths::TASKS) => matches!(code, Code::NotFound | Code::BadConfig | Code::NoImage),
        ("GET", paths::LOGS | paths::DNS) => matches!(code, Code::NotFound | Code::Ambiguous),
        ("GET", paths::INSPECT | paths::EXEC | paths::TASK) | ("POST", paths::KILL | paths::SIGNAL) => {
            matches!(code, Code::Ambiguous)
        }
        _ => false,
    }
}

/// Returns further notes on the route, each sentence after a blank.
pub(super) fn details(route: &Route) -> &'static str {
    match route.path {
        paths::EVENTS => {
            " With `follow` a stream whose event ids are the events' numbers. They are counted by the replicated state, \
             and mean the same after a restart and at every node."
        }
        paths::AUDIT => {
            " With `follow` a stream whose event ids are the records' numbers. They are counted by the replicated state, \
             and mean the same after a restart and at every node."
        }
        paths::PROGRESS => {
            " Event ids are the numbers of the cluster's events that tell the same, valid after a restart and at every \
             node. Where some of them were forgotten since, it is told how each service stands instead."
        }
        paths::LOGS => {
            " Event ids are opaque: the moment up to which everything was sent, and how many lines of each alloc were sent \
             at that moment. Both are kept with the lines, so an id is valid after a restart of the daemon. Where \
             lines after it were removed since, to make room or with their alloc, it is said. With `Accept: \
             application/vnd.mill.event-stream` an event has a field `bytes`, and so many bytes of output follow it: whole \
             lines with their line feeds, as they were written."
        }
        paths::EXEC => {
            " Text messages are JSON, binary ones carry a stream: their first byte is 0 for input, 1 for output, 2 for \
             errors. Neither side sends more than it was told to have been read."
        }
        paths::DEPLOYS => {
            " A request that finds everything as it asks for begins no deploy: its answer is over already and has the \
             number of the deploy that brought the project there."
        }
        _ => "",
    }
}
