//! Takes over the whole terminal, for `mill console` and `mill top`.

use std::io;

use mill_local::signal::{SignalKind, signal};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use tokio::sync::mpsc;

/// Runs `interact` on the alternate screen, and restores the terminal.
pub(crate) async fn take_over(
    interact: impl AsyncFnOnce(&mut DefaultTerminal) -> io::Result<()>,
) -> io::Result<()> {
    let result = match ratatui::try_init() {
        Ok(mut screen) => Box::pin(interact(&mut screen)).await,
        Err(error) => Err(error),
    };
    // A terminal that is gone needs no restoring.
    drop(ratatui::try_restore());
    result
}

/// Reads keys on a thread, since a read of a terminal can't be cancelled. The thread ends with the process.
pub(crate) fn read_events() -> mpsc::Receiver<Event> {
    // A slow frame makes the thread wait.
    let (sender, events) = mpsc::channel(16);
    std::thread::spawn(move || while event::read().is_ok_and(|event| sender.blocking_send(event).is_ok()) {});
    events
}

/// Returns when another process wants this one to end. The terminal must be restored first.
pub(crate) async fn told_to_end() {
    let told = |kind| async move {
        match signal(kind) {
            Ok(mut signals) => drop(signals.recv().await),
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        () = told(SignalKind::interrupt()) => {}
        () = told(SignalKind::terminate()) => {}
        () = told(SignalKind::hangup()) => {}
    }
}
