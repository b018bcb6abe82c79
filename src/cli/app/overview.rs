//! Writes the first page of help: the everyday commands by task. `--help-all` has clap's own list.

use std::fmt::Write as _;

const GROUPS: [(&str, &[(&str, &str)]); 4] = [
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
    let mut text = "Run containers on one to fifty machines\n\nUsage: mill COMMAND [OPTIONS]\n".to_owned();
    for (task, commands) in GROUPS {
        let _ = writeln!(text, "\n{task}:");
        for (name, summary) in commands {
            let _ = writeln!(text, "  {name:<10}{summary}");
        }
    }
    text + "\nStart with `mill init USER@HOST`, then run `mill up` beside your Compose file.\n\
            See `mill help COMMAND`, or `mill --help-all` for all commands and exit codes.\n"
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn page_names_existing_commands_and_fits_80_columns() {
        let cli = crate::Cli::command();
        for (name, _) in GROUPS.iter().flat_map(|(_, commands)| *commands) {
            assert!(cli.find_subcommand(name).is_some(), "{name}");
        }
        assert!(text().lines().all(|line| line.len() <= 80), "{}", text());
    }
}
