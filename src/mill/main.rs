//! `mill`: the program. It reads its command line ([`cli`]) and is then a client that asks a cluster, the daemon, the
//! plane, or a worker for the backup store.

mod cli;
mod daemon;
mod escape;
mod faults;
#[cfg(test)]
mod package;
mod plane;
mod service_notify;

use std::process::ExitCode;

use cli::{CliError, Exit, Invocation};

/// The version, with the commit as SemVer build metadata.
const VERSION: &str = env!("MILL_BUILD_VERSION");

fn main() -> ExitCode {
    if std::env::args_os().skip(1).eq([mill_drivers::store::WORKER_COMMAND]) {
        mill_drivers::host::work_in_background();
        return if mill_store::serve(&mill_model::Timings::default()).is_ok() {
            Exit::Ok
        } else {
            Exit::Failed
        }
        .into();
    }
    if let Some(exit) = cli::complete(std::env::args_os()) {
        return exit.into();
    }
    let exit = match cli::read(std::env::args_os()) {
        Invocation::Client(client) => block_on(cli::run(&client)),
        Invocation::Over(exit) => exit,
        Invocation::Daemon(config) => over(daemon::run(&config, false)),
        Invocation::Dev(config) => over(daemon::run(&config, true)),
        Invocation::Halt(config) => block_on(async { over(daemon::halt::run(&config).await) }),
        Invocation::Plane(config) => over(plane::run(&config)),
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
            cli::report(&error, false)
        }
    }
}

fn over(result: Result<Exit, CliError>) -> Exit {
    result.unwrap_or_else(|error| cli::report(&error, false))
}
