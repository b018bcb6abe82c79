//! Receives signals. Windows has the same interface, on the events of its console.

#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(windows)]
pub use windows::{Signal, SignalKind, signal};
