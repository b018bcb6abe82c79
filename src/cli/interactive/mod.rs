//! Connects the user's terminal to containers and to the cluster.

pub(crate) mod attach;
pub(crate) mod console;
pub(crate) mod copy;
pub(crate) mod exec;
pub(crate) mod forwarding;
pub(crate) mod logs;
pub(crate) mod tasks;
