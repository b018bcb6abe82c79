//! Writes the first page of help: the everyday commands by task. `--help-all` has clap's own list.

use crate::ui::command_groups::{self, CommandGroup};

const GROUPS: [CommandGroup; 4] = [
    (
        "Set up",
        &[
            ("init", "Install Mill on servers over SSH, and form a cluster"),
            ("login", "Connect to an existing cluster"),
            ("adopt", "Take over a project that Docker Compose runs"),
            ("node", "Add, list and remove servers"),
            ("upgrade", "Upgrade Mill on the servers, one at a time"),
        ],
    ),
    (
        "Deploy",
        &[
            ("up", "Build and deploy the project in this directory"),
            ("plan", "Show what `up` would change"),
            ("rollback", "Return to an earlier deploy"),
            ("scale", "Set the number of replicas of a service"),
            ("down", "Stop and remove the project, and keep its volumes"),
            ("compose", "Run Docker Compose's commands on the cluster"),
        ],
    ),
    (
        "Inspect",
        &[
            ("status", "Show servers, services and problems"),
            ("ui", "Open the dashboard in a browser"),
            ("logs", "Show container logs"),
            ("why", "Diagnose a service and suggest a fix"),
            ("exec", "Run a command in a running container"),
        ],
    ),
    (
        "Manage data",
        &[
            ("env", "List environments and previews, and set their variables"),
            ("secret", "Store passwords and keys"),
            ("volume", "List, move, back up and restore volumes"),
            ("backup", "Set up backups, and restore a cluster"),
        ],
    ),
];

pub(crate) fn text() -> String {
    format!(
        "Run containers on one to fifty machines\n\nUsage: mill COMMAND [OPTIONS]\n{}\n\
         Start with `mill init USER@HOST`, then run `mill up` beside your Compose file.\n\
         See `mill help COMMAND`, or `mill --help-all` for all commands and exit codes.\n",
        command_groups::list(&GROUPS)
    )
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::{backup, volume};

    #[test]
    fn page_names_existing_commands_and_fits_80_columns() {
        let cli = crate::Cli::command();
        for (name, _) in GROUPS.iter().flat_map(|(_, commands)| *commands) {
            assert!(cli.find_subcommand(name).is_some(), "{name}");
        }
        assert!(text().lines().all(|line| line.len() <= 80), "{}", text());
    }

    #[test]
    fn every_command_for_volumes_and_backups_is_in_exactly_one_group() {
        let mut cli = crate::Cli::command();
        for (parent, groups) in [("volume", &volume::GROUPS[..]), ("backup", &backup::GROUPS[..])] {
            let command = cli.find_subcommand_mut(parent).unwrap();
            let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
            let mut defined: Vec<&str> = visible.map(clap::Command::get_name).collect();
            defined.sort_unstable();
            let mut grouped: Vec<&str> =
                groups.iter().flat_map(|(_, commands)| *commands).map(|(name, _)| *name).collect();
            grouped.sort_unstable();
            assert_eq!(grouped, defined, "mill {parent}");

            let list = command_groups::list(groups);
            assert!(command.render_help().to_string().contains(&list), "mill {parent}");
            assert!(list.lines().all(|line| line.len() <= 80), "{list}");
        }
    }
}
