//! Connects the user's terminal to what is running: logs, shells and tasks, copies, forwarded ports and the console.
//!
//! Code belongs here if it keeps a stream open between this process and a container, or takes over the screen.

pub(crate) mod attach;
pub(crate) mod console;
pub(crate) mod copy;
pub(crate) mod exec;
pub(crate) mod forwarding;
pub(crate) mod logs;
pub(crate) mod tasks;
