//! `mill`: the program. It reads its command line and is then a client that asks a cluster, or a part of a node.

#[cfg(target_os = "linux")]
mod clean;
#[cfg(not(target_os = "linux"))]
mod client_only;
#[cfg(target_os = "linux")]
mod daemon;
#[cfg(target_os = "linux")]
mod doctor;
#[cfg(target_os = "linux")]
mod faults;
#[cfg(target_os = "linux")]
mod memory;
#[cfg(target_os = "linux")]
mod node;
#[cfg(target_os = "linux")]
mod package;
#[cfg(target_os = "linux")]
mod plane;
#[cfg(target_os = "linux")]
mod service_notify;
#[cfg(target_os = "linux")]
mod settings;

use std::process::ExitCode;

#[cfg(not(target_os = "linux"))]
use client_only as node;
use mill_cli::{CliError, Exit, Parsed};

/// The version, with the commit as SemVer build metadata.
const VERSION: &str = env!("MILL_BUILD_VERSION");

fn main() -> ExitCode {
    mill_cli::set_version(VERSION);
    mill_cli::set_release_url(option_env!("MILL_RELEASE_URL").unwrap_or_default());
    if let Some(exit) = node::serve_store().or_else(|| mill_cli::complete(std::env::args_os())) {
        return exit.into();
    }
    let exit = match mill_cli::read(std::env::args_os()) {
        Parsed::Client(client) => block_on(client.run()),
        Parsed::Node(command) => node::run(&command).unwrap_or_else(|error| mill_cli::report(&error, false)),
        Parsed::Over(exit) => exit,
    };
    exit.into()
}

/// A client does one thing at a time: one thread is enough.
fn block_on(work: impl Future<Output = Exit>) -> Exit {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => {
            let error = CliError::new(Exit::Failed, "the command can't be started")
                .source(&error)
                .hint("is the machine out of memory or file descriptors?");
            mill_cli::report(&error, false)
        }
    }
}
