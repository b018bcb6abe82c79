//! Runs the operator's program that sets and removes the record of a DNS-01 challenge (RFC 8555 §8.4).
//!
//! It is called as lego calls its provider `exec` (<https://go-acme.github.io/lego/dns/exec/>), so that such scripts can be used:
//! `PROGRAM present _acme-challenge.example.com. VALUE`, and the same with `cleanup`.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use mill_model::limits::SEEN_CHARS_MAX;
use mill_model::text::cut;
use thiserror::Error;
use tokio::process::Command;
use tokio::time::timeout;

/// Reason why a record wasn't set or removed.
#[derive(Debug, Error)]
pub enum HookError {
    #[error("the DNS hook {program} can't be run on the leader")]
    Unusable { program: String, source: io::Error },
    #[error("the DNS hook {program} didn't end within {seconds} s")]
    Silent { program: String, seconds: u64 },
    #[error("the DNS hook {program} failed with {status}: {words}")]
    Failed { program: String, status: std::process::ExitStatus, words: String },
}

/// After `present`, the program has waited until the name servers have the record.
pub(super) async fn run(program: &str, arguments: [&str; 3], deadline: Duration) -> Result<(), HookError> {
    let program = program.to_owned();
    let mut command = Command::new(&program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    // It is the daemon's alone.
    command.env_remove("NOTIFY_SOCKET");
    match timeout(deadline, command.output()).await {
        Ok(Ok(output)) if output.status.success() => Ok(()),
        Ok(Ok(output)) => {
            let words = String::from_utf8_lossy(&output.stderr);
            let last = words.trim().lines().next_back().unwrap_or("it wrote no error");
            Err(HookError::Failed {
                program,
                status: output.status,
                words: cut(last.to_owned(), SEEN_CHARS_MAX),
            })
        }
        Ok(Err(source)) => Err(HookError::Unusable { program, source }),
        Err(_) => Err(HookError::Silent { program, seconds: deadline.as_secs() }),
    }
}
