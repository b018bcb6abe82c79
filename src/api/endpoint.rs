//! Declares a route with its types. The server's router, the access check, the client's call, the OpenAPI document and
//! docs/reference/api.md all follow from that one constant, so client and server can't disagree.

use std::any::TypeId;
use std::borrow::Cow;
use std::marker::PhantomData;

use http::Method;
use mill_model::limits::API_REQUEST_BYTES_MAX;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::error::Code;
use crate::paths::{self, PathNames};

/// A route with its types: `P` for the names in its path, `I` for its input, `O` for its answer.
///
/// The input of `POST` and `PUT` is the body, that of `GET` and `DELETE` the query. `()` stands for no names, and for no
/// input.
#[derive(Debug)]
pub struct Endpoint<P, I, O> {
    pub route: Route,
    types: PhantomData<fn(P, I) -> O>,
}

/// A route without its types, as the table has it.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    pub method: &'static str,
    /// A `{name}` stands for one percent-encoded segment.
    pub path: &'static str,
    /// Begins with a verb and names the object.
    pub summary: &'static str,
    /// Further sentences for the OpenAPI document.
    pub details: &'static str,
    pub access: Access,
    pub effect: Effect,
    pub answerer: Answerer,
    /// False if root on a machine that belongs to no cluster gets an answer too.
    pub needs_cluster: bool,
    /// True if body or answer holds a secret: no error repeats the body, and no cache keeps the answer.
    pub is_secret: bool,
    pub body_bytes_max: usize,
    /// The codes that it answers besides those that follow from its method and parameters.
    pub refusals: &'static [Code],
    pub input: Shape,
    pub answer: AnswerShape,
}

/// The effect of a request on the cluster or the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing, and takes [`paths::CONSISTENT`].
    Read,
    /// It goes through the log, which recognizes a repetition by its [`paths::IDEMPOTENCY_KEY`].
    WriteOnce,
    /// It is done as often as it is asked for, so no client repeats it.
    Write,
}

/// The node that answers a request. The node that receives it passes it on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answerer {
    Any,
    /// The route is about a machine, which `node=` in the query names.
    Named,
    /// The answer needs the CA's key, which only managers have.
    Manager,
}

/// A value that is sent as JSON or as a query.
pub trait Payload: JsonSchema + Serialize + DeserializeOwned + Send + 'static {}

impl<T: JsonSchema + Serialize + DeserializeOwned + Send + 'static> Payload for T {}

/// An answer that says only that the request was carried out.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct EmptyAnswer {}

/// A body that is sent as it is, not as JSON.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Octets(pub Vec<u8>);

impl Octets {
    pub const MEDIA_TYPE: &'static str = "application/octet-stream";
}

/// An answer of server-sent events, each with a `T`.
pub struct Events<T>(PhantomData<T>);

/// A list of `T`, or [`Events`] if the query has `follow`.
pub struct ListOrEvents<T>(PhantomData<T>);

/// A WebSocket on which the client sends `A` and the server `T`.
pub struct Messages<A, T>(PhantomData<(A, T)>);

/// An answer of plain text.
pub struct Text;

/// The type of a [`Payload`] as a value.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub(crate) name: fn() -> Cow<'static, str>,
    /// Returns a reference to its schema.
    pub(crate) reference: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) schema: fn(&mut SchemaGenerator) -> Schema,
    /// Reads a value as this type and writes it again.
    #[cfg(test)]
    pub(crate) rewrite: fn(serde_json::Value) -> serde_json::Result<serde_json::Value>,
    id: fn() -> TypeId,
}

impl Shape {
    pub(crate) const fn of<T: Payload>() -> Self {
        Self {
            name: T::schema_name,
            reference: SchemaGenerator::subschema_for::<T>,
            schema: T::json_schema,
            #[cfg(test)]
            rewrite: |value| serde_json::to_value(serde_json::from_value::<T>(value)?),
            id: TypeId::of::<T>,
        }
    }

    pub fn is<T: 'static>(&self) -> bool {
        (self.id)() == TypeId::of::<T>()
    }
}

/// The type of an [`Output`] as a value.
#[derive(Debug, Clone, Copy)]
pub enum AnswerShape {
    Json(Shape),
    Events(Shape),
    ListOrEvents(Shape),
    Messages { asked: Shape, told: Shape },
    Text,
}

/// A type with which a route may answer.
pub trait Output {
    const SHAPE: AnswerShape;
}

impl<T: Payload> Output for T {
    const SHAPE: AnswerShape = AnswerShape::Json(Shape::of::<T>());
}

impl<T: Payload> Output for Events<T> {
    const SHAPE: AnswerShape = AnswerShape::Events(Shape::of::<T>());
}

impl<T: Payload> Output for ListOrEvents<T> {
    const SHAPE: AnswerShape = AnswerShape::ListOrEvents(Shape::of::<T>());
}

impl<A: Payload, T: Payload> Output for Messages<A, T> {
    const SHAPE: AnswerShape = AnswerShape::Messages { asked: Shape::of::<A>(), told: Shape::of::<T>() };
}

impl Output for Text {
    const SHAPE: AnswerShape = AnswerShape::Text;
}

impl<P: PathNames, I: Payload, O: Output> Endpoint<P, I, O> {
    /// Declares a read for every role.
    pub const fn get(path: &'static str, summary: &'static str) -> Self {
        Self::new("GET", path, summary).access(Access::See).effect(Effect::Read)
    }

    /// Declares a write through the log for deployers, as [`Self::put`] and [`Self::delete`] do.
    pub const fn post(path: &'static str, summary: &'static str) -> Self {
        Self::new("POST", path, summary)
    }

    pub const fn put(path: &'static str, summary: &'static str) -> Self {
        Self::new("PUT", path, summary)
    }

    pub const fn delete(path: &'static str, summary: &'static str) -> Self {
        Self::new("DELETE", path, summary)
    }

    const fn new(method: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self::of(Route {
            method,
            path,
            summary,
            details: "",
            access: Access::Deploy,
            effect: Effect::WriteOnce,
            answerer: Answerer::Any,
            needs_cluster: true,
            is_secret: false,
            body_bytes_max: API_REQUEST_BYTES_MAX,
            refusals: &[],
            input: Shape::of::<I>(),
            answer: O::SHAPE,
        })
    }

    const fn of(route: Route) -> Self {
        Self { route, types: PhantomData }
    }

    pub const fn details(self, details: &'static str) -> Self {
        Self::of(Route { details, ..self.route })
    }

    /// Sets who may ask. A route for the local socket alone needs no cluster.
    pub const fn access(self, access: Access) -> Self {
        let needs_cluster = self.route.needs_cluster && !matches!(access, Access::Local);
        Self::of(Route { access, needs_cluster, ..self.route })
    }

    pub const fn effect(self, effect: Effect) -> Self {
        Self::of(Route { effect, ..self.route })
    }

    pub const fn answerer(self, answerer: Answerer) -> Self {
        Self::of(Route { answerer, ..self.route })
    }

    pub const fn without_cluster(self) -> Self {
        Self::of(Route { needs_cluster: false, ..self.route })
    }

    pub const fn secret(self) -> Self {
        Self::of(Route { is_secret: true, ..self.route })
    }

    pub const fn body_bytes_max(self, body_bytes_max: usize) -> Self {
        Self::of(Route { body_bytes_max, ..self.route })
    }

    pub const fn refusals(self, refusals: &'static [Code]) -> Self {
        Self::of(Route { refusals, ..self.route })
    }

    /// Returns the path of a request, with its query.
    pub fn target(&self, names: &P, input: &I) -> String {
        let path = paths::fill(self.route.path, &names.segments());
        if self.route.takes_query() { paths::with_query(&path, input) } else { path }
    }
}

impl<P: PathNames, I: Payload, T: Payload> Endpoint<P, I, ListOrEvents<T>> {
    /// The route as it answers a query without `follow`.
    pub const fn list(self) -> Endpoint<P, I, Vec<T>> {
        Endpoint::of(self.route)
    }

    /// The route as it answers a query with `follow`.
    pub const fn events(self) -> Endpoint<P, I, Events<T>> {
        Endpoint::of(self.route)
    }
}

impl Route {
    pub fn is_write(&self) -> bool {
        self.effect != Effect::Read
    }

    /// Returns true if the answer is a `T` as JSON.
    pub fn answers<T: 'static>(&self) -> bool {
        matches!(self.answer, AnswerShape::Json(shape) if shape.is::<T>())
    }

    pub fn takes_body(&self) -> bool {
        !self.input.is::<()>() && (self.method == Method::POST || self.method == Method::PUT)
    }

    pub fn takes_query(&self) -> bool {
        !self.input.is::<()>() && !self.takes_body()
    }

    /// Returns the segments of `path` that stand for this route's names, still percent-encoded. `None` if the path
    /// belongs to another route.
    pub fn names_in<'a>(&self, path: &'a str) -> Option<Vec<(&'static str, &'a str)>> {
        let (mut route, mut path) = (self.path.split('/'), path.split('/'));
        let mut names = vec![];
        loop {
            match (route.next(), path.next()) {
                (None, None) => return Some(names),
                (Some(name), Some(part)) => match paths::placeholder(name) {
                    Some(name) if !part.is_empty() => names.push((name, part)),
                    None if name == part => {}
                    _ => return None,
                },
                _ => return None,
            }
        }
    }
}

impl PartialEq for Route {
    fn eq(&self, other: &Self) -> bool {
        (self.method, self.path) == (other.method, other.path)
    }
}
