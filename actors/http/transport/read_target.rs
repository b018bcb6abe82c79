//! Selects the node that answers a request. Two query parameters decide this: `node=NAME`, if the request is about a
//! machine, and `consistent=true`, for a read that includes everything that any client was told before.

use http::Uri;
use http::request::Parts;
use mill_actors::raft;
use mill_api::endpoint::{Answerer, Effect, Route};
use mill_api::{ApiError, Code};
use mill_model::{NodeId, NodeName};

use crate::caller::Caller;
use crate::lookup;
use crate::server::{Inner, Server};

/// Query parameters that select the answering node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ReadTarget {
    node: Option<NodeName>,
    /// True if the leader is asked first. This costs the cluster work, so it needs a token on every route.
    pub(super) is_consistent: bool,
    /// True if only a manager can answer, because the key of the CA is needed.
    needs_ca_key: bool,
}

impl ReadTarget {
    /// Takes these words out of a request's query: its handler knows none of them.
    ///
    /// # Errors
    /// One makes no sense.
    pub(super) fn take(route: Option<&Route>, parts: &mut Parts) -> Result<Self, ApiError> {
        let is = |answerer| route.is_some_and(|route| route.answerer == answerer);
        let mut answerer = Self { needs_ca_key: is(Answerer::Manager), ..Self::default() };
        let Some(query) = parts.uri.query().map(str::to_owned) else { return Ok(answerer) };
        let mut rest = vec![];
        for word in query.split('&') {
            match word.split_once('=').unwrap_or((word, "")) {
                ("node", name) if is(Answerer::Named) => {
                    answerer.node = Some(name.parse().map_err(|error| wrong("node", &error))?);
                }
                ("consistent", wanted) if route.is_some_and(|route| !route.is_write()) => {
                    answerer.is_consistent = wanted.parse().map_err(|error| wrong("consistent", &error))?;
                }
                _ => rest.push(word),
            }
        }
        if answerer.node.is_some() || answerer.is_consistent {
            let rest = if rest.is_empty() { String::new() } else { format!("?{}", rest.join("&")) };
            let uri = format!("{}{rest}", parts.uri.path()).parse::<Uri>();
            parts.uri = uri.map_err(|error| wrong("query", &error))?;
        }
        Ok(answerer)
    }

    /// Returns the other node that must answer. `None` if this node answers. Its state is then recent enough when
    /// this returns.
    ///
    /// # Errors
    /// There is no such node, or it can't be confirmed in time that this node's state is recent enough.
    pub(super) async fn elsewhere(self, server: &Server) -> Result<Option<NodeId>, ApiError> {
        if self.is_consistent {
            server.catch_up().await?;
        }
        if self.needs_ca_key {
            return Ok(server.manager_instead());
        }
        let Some(name) = self.node.filter(|name| *name != server.node_name()) else { return Ok(None) };
        Ok(Some(lookup::node(&server.cluster(), &name)?.facts.id))
    }
}

fn wrong(word: &str, error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Code::BadRequest, format!("invalid `{word}` in the query")).because(error.to_string())
}

impl Server {
    /// A manager that is up, if this node is none; `None`: it is one, or there is none.
    fn manager_instead(&self) -> Option<NodeId> {
        let (cluster, here, down) = (self.cluster(), self.node_name(), self.down());
        cluster.node_named(&here).filter(|node| !node.facts.roles.is_manager())?;
        let is_manager = |node: &&mill_fsm::Node| node.is_member && node.facts.roles.is_manager();
        let up = cluster.nodes.values().filter(is_manager).map(|node| node.facts.id);
        up.into_iter().find(|node| !down.contains(node))
    }

    /// A node that can have a write done, if this one hears of no leader and most voters are up: the way to the leader may
    /// be cut from here alone. `None`: the write is tried here.
    pub(super) fn writer_instead(&self, caller: &Caller, route: &Route) -> Option<NodeId> {
        if route.effect != Effect::WriteOnce
            || caller.is_passed_on
            || self.published.role.borrow().leader.is_some()
        {
            return None;
        }
        let (cluster, down) = (self.cluster(), self.down());
        let here = cluster.node_named(&self.node_name())?.facts.id;
        let voters = self.published.voters.borrow().clone();
        let up = voters.iter().filter(|voter| !down.contains(voter)).count();
        let apart = self.backend.moment().apart;
        let is_apart = |node: NodeId| {
            apart.iter().any(|(one, other)| [*one, *other].contains(&here) && [*one, *other].contains(&node))
        };
        let mut others = cluster.nodes.keys().copied().filter(|node| *node != here && !down.contains(node));
        (up > voters.len() / 2).then(|| others.find(|node| !is_apart(*node))).flatten()
    }
}

impl Inner {
    /// Waits until the state includes everything that any client was told before.
    async fn catch_up(&self) -> Result<(), ApiError> {
        let log = self.raft.borrow().clone();
        let asked = async { log?.ask(self.timings.ask_deadline, raft::Msg::Read).await.ok() };
        asked.await.ok_or_else(|| {
            ApiError::new(Code::Unavailable, "no leader can confirm that this node is up to date")
                .because("the cluster has no leader at the moment, or this node can't reach it")
                .hint("try again in a moment, or omit `consistent` to read this node's local state")
        })
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn take(method: &str, uri: &str) -> (Result<ReadTarget, ApiError>, String) {
        let (mut parts, ()) = Request::builder().method(method).uri(uri).body(()).unwrap().into_parts();
        (ReadTarget::take(mill_api::table::find(method, parts.uri.path()), &mut parts), parts.uri.to_string())
    }

    #[test]
    fn what_a_handler_does_not_know_is_taken_out_of_its_query() {
        let of = |node: &str| Some(node.parse::<NodeName>().unwrap());
        for (uri, node, is_consistent, rest) in [
            ("/v1/actors", None, false, "/v1/actors"),
            ("/v1/actors?node=node-2", of("node-2"), false, "/v1/actors"),
            ("/v1/allocs?all=true&consistent=true", None, true, "/v1/allocs?all=true"),
            ("/v1/allocs?consistent=true&all=true&project=a", None, true, "/v1/allocs?all=true&project=a"),
            ("/v1/allocs?node=node-2", None, false, "/v1/allocs?node=node-2"),
        ] {
            let (taken, left) = take("GET", uri);
            assert_eq!(
                (taken.unwrap(), &*left),
                (ReadTarget { node, is_consistent, needs_ca_key: false }, rest),
                "{uri}"
            );
        }
        for uri in ["/v1/actors?node=", "/v1/actors?node=a_b", "/v1/status?consistent=perhaps"] {
            assert_eq!(take("GET", uri).0.unwrap_err().code, Code::BadRequest, "{uri}");
        }
    }
}
