//! Prints the cluster and the project that a command is about to change.

use super::selection::CommandLine;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::source::name_args::VolumeArg;
use crate::ui::Ui;
use crate::ui::target_line::announce;

/// Commands that change the cluster or a volume. Those that change a project call [`announce`] once they have found it.
const CHANGING_COMMANDS: [&str; 40] = [
    "actors restart",
    "backup dismiss",
    "backup store remove",
    "backup store set",
    "cert add",
    "cert remove",
    "cert rotate-ca",
    "drain",
    "kill",
    "node add",
    "node label",
    "node remove",
    "domain add",
    "domain remove",
    "notify add",
    "notify remove",
    "provider remove",
    "provider set",
    "rebalance",
    "reboot",
    "registry login",
    "registry logout",
    "remove",
    "resume",
    "ship remove",
    "ship set",
    "token create",
    "token revoke",
    "upgrade",
    "volume backup",
    "volume cancel",
    "volume delete",
    "volume confirm",
    "volume failover",
    "volume import",
    "volume move",
    "volume release",
    "volume reset",
    "volume restore",
    "volume revert",
];

/// Commands that only show a setting, unless they get one of these arguments.
const SETTING_COMMANDS: [(&str, &[&str]); 3] = [
    ("settings", &["changes"]),
    (
        "backup schedule",
        &[
            "schedule",
            "keep",
            "keep_hourly",
            "keep_daily",
            "keep_weekly",
            "keep_monthly",
            "protect_days",
            "rehearse",
            "verify",
        ],
    ),
    ("cert issuer", &["directory"]),
];

/// Notes the cluster of the command, and prints it if the command line alone shows that it changes something.
pub(crate) fn begin(ui: &mut Ui<'_>, invocation: &Invocation, line: &CommandLine) -> Result<(), CliError> {
    ui.target_line.cluster = invocation.connection().describe();
    let path = line.path().join(" ");
    let sets =
        |(command, ids): &(&str, &[&str])| *command == path && ids.iter().any(|id| line.value(id).is_some());
    if !CHANGING_COMMANDS.contains(&path.as_str()) && !SETTING_COMMANDS.iter().any(sets) {
        return Ok(());
    }
    let volume =
        line.value("volume").and_then(|text| text.parse::<VolumeArg>().ok()?.resolve(invocation).ok());
    announce(ui, volume.as_ref().map(|volume| &volume.project))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn listed_commands_and_their_arguments_exist() {
        let program = crate::Cli::command();
        for (path, ids) in CHANGING_COMMANDS.map(|path| (path, &[][..])).into_iter().chain(SETTING_COMMANDS) {
            let command = path.split(' ').try_fold(&program, |command, name| command.find_subcommand(name));
            let command = command.unwrap_or_else(|| panic!("there is no `mill {path}`"));
            assert_eq!(path.rsplit(' ').next(), Some(command.get_name()));
            assert!(
                ids.iter().all(|id| command.get_arguments().any(|argument| argument.get_id() == id)),
                "{path}"
            );
        }
    }
}
