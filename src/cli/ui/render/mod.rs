//! Turns answers of the API into text, for the commands and the console.

pub(crate) mod actors;
pub(crate) mod allocs;
pub(crate) mod availability;
pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod incidents;
pub(crate) mod inspect;
pub(crate) mod nodes;
pub(crate) mod plan;
pub(crate) mod routes;
pub(crate) mod services;
pub(crate) mod volumes;
pub(crate) mod why;
