//! Runs the commands that work on the machine of a node.

use mill_cli::{CliError, Exit, NodeCommand, report, with_ui};
use mill_drivers_storage::store::WORKER_COMMAND;
use mill_model::Timings;

use crate::settings::{NodeConfig, PlaneConfig};
use crate::{block_on, clean, daemon, doctor, package, plane};

pub(crate) fn run(command: &NodeCommand) -> Result<Exit, CliError> {
    match command {
        NodeCommand::Daemon(args) => daemon::run(&NodeConfig::of_daemon(args)?, false),
        NodeCommand::Dev(args) => daemon::run(&NodeConfig::of_dev(args)?, true),
        NodeCommand::Plane(args) => plane::run(&PlaneConfig::resolve(args)?),
        NodeCommand::Halt(args) => {
            let config = NodeConfig::of_daemon(args)?;
            Ok(block_on(async {
                daemon::halt::run(&config).await.unwrap_or_else(|error| report(&error, false))
            }))
        }
        NodeCommand::Clean(args) => Ok(block_on(with_ui(args.json, async |ui| clean::clean(ui, args).await))),
        NodeCommand::Package(args) => Ok(block_on(with_ui(args.json, async |ui| package::run(ui, args)))),
        NodeCommand::Doctor(args) => {
            Ok(block_on(with_ui(args.reach.json, async |ui| doctor::run(ui, args).await)))
        }
    }
}

/// Serves one request to the backup store, if this process was started for that.
pub(crate) fn serve_store() -> Option<Exit> {
    if !std::env::args_os().skip(1).eq([WORKER_COMMAND]) {
        return None;
    }
    mill_drivers_system::host::forbid_core_dumps();
    mill_drivers_system::host::be_killed_first();
    Some(if mill_store::serve(&Timings::default()).is_ok() { Exit::Ok } else { Exit::Failed })
}
