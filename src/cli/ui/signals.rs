//! Waits for the signals with which a user ends a command.

use mill_local::signal::{SignalKind, signal};

use crate::error::CliError;
use crate::exit::Exit;

/// Ends at Ctrl-C. Where signals can't be had, never.
pub(crate) async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Waits for SIGTERM, which `timeout` and CI runners send. SIGHUP gets no handler, because that would undo `nohup`.
pub(crate) async fn terminated() {
    match signal(SignalKind::terminate()) {
        Ok(mut signal) => signal.recv().await,
        Err(_) => std::future::pending().await,
    };
}

/// Runs work until Ctrl-C or SIGTERM. From here on Ctrl-C no longer ends a prompt, so all questions come before.
pub(crate) async fn interruptible<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    tokio::select! {
        // `ssh` gets the signal too, and its failure is not the cause.
        biased;
        () = interrupted() => {}
        () = terminated() => {}
        result = work => return result,
    }
    Err(CliError::new(Exit::Interrupted, "interrupted").hint("run the command again to continue"))
}
