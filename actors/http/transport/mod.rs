//! Brings requests to their handlers: listeners, connections, the access check, and the way to other nodes.

pub(super) mod auth;
mod connection;
mod idempotency;
pub(super) mod internode;
pub(super) mod listen;
mod read_target;
mod request;
