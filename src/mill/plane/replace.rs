//! `mill plane --replace`: starts a plane in place of the running one.

use std::ffi::OsString;

use mill_cli::{CliError, Exit};
use mill_drivers_machine::clean_up;
use mill_drivers_system::handover::{self, HandoverError};
use mill_drivers_system::launcher::DetachedProcess;
use mill_drivers_system::process::listener;
use mill_drivers_system::systemd::ServiceManager;
use mill_model::Timings;

use crate::daemon::failed;
use crate::settings::PlaneConfig;

/// Returns when the new plane serves. It goes on in the background.
pub(super) fn run(config: &PlaneConfig) -> Result<Exit, CliError> {
    let not_replaced = || failed("failed to replace the data plane");
    let (manager, log) = (ServiceManager::found(), config.data_dir.join("plane.log"));
    let Some(before) = listener(&config.socket) else {
        let hint = "start the daemon, or `systemctl start mill-plane`";
        return Err(not_replaced()
            .because(format!("no data plane is listening on {}", config.socket.display()))
            .hint(hint));
    };
    // A plane with another directory would take the ports, and serve nothing there.
    if clean_up::holder(&config.data_dir.join("plane/lock")).is_ok_and(|holder| holder.is_none()) {
        let reason = format!("the running data plane doesn't use {}", config.data_dir.display());
        return Err(not_replaced().because(reason).hint("name its directory with `--data-dir`"));
    }
    let successor = DetachedProcess::myself(arguments(config), log.clone());
    let command = successor.and_then(|successor| match manager.is_there() {
        // It writes to the journal, and speaks with the service manager.
        true => Ok(successor.command()),
        false => successor.detached_command(),
    });
    let command = command.map_err(|error| not_replaced().source(&error))?;
    let path = handover::socket_beside(&config.socket);
    let Err(error) = handover::replace(&path, command, &manager, Timings::default().handover_deadline) else {
        return Ok(Exit::Ok);
    };
    let hint = match error {
        // The daemon has missed the old plane, and was the first to start a new one.
        HandoverError::NotReady { .. } if listener(&config.socket).is_some_and(|now| now != before) => {
            return Ok(Exit::Ok);
        }
        HandoverError::Refused => "if systemd runs it, use `systemctl reload mill-plane`".to_owned(),
        HandoverError::Absent { .. } | HandoverError::Silent { .. } => {
            "if another replacement is in progress, wait for it; otherwise restart the data plane: `systemctl restart mill-plane`"
                .to_owned()
        }
        _ if manager.is_there() => "`journalctl -u mill-plane` says why".to_owned(),
        _ => format!("{} says why", log.display()),
    };
    Err(not_replaced().source(&error).hint(hint))
}

fn arguments(config: &PlaneConfig) -> Vec<OsString> {
    let format = if config.log.json { "json" } else { "text" };
    let flags: [(&str, OsString); 4] = [
        ("--data-dir", config.data_dir.clone().into()),
        ("--plane-socket", config.socket.clone().into()),
        ("--log", config.log.filter.clone().into()),
        ("--log-format", format.into()),
    ];
    let flags = flags.into_iter().flat_map(|(flag, value)| [flag.into(), value]);
    std::iter::once("plane".into()).chain(flags).collect()
}
