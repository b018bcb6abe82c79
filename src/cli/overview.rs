//! Writes the first page of help, which fits on a terminal of 80 by 24 cells. `--help-all` has clap's own list.

use std::fmt::Write as _;

const USUAL: [(&str, &str); 10] = [
    ("up", "Build and deploy a Compose project"),
    ("deploy", "Deploy a project from a mill.kdl or Compose file"),
    ("status", "Show a cluster overview"),
    ("console", "Open the interactive terminal dashboard"),
    ("logs", "Show container logs"),
    ("why", "Diagnose a service or task and suggest a fix"),
    ("exec", "Run a command in a running container"),
    ("scale", "Set the number of replicas of a service"),
    ("rollback", "Roll back a project to an earlier deploy"),
    ("down", "Stop and remove the current directory's project"),
];

const GROUPS: [(&str, &str); 7] = [
    ("Projects", "plan promote history restart stop start undeploy compose env"),
    ("Tasks, data", "run spawn ps kill secret volume image backup cp port-forward"),
    ("Inspection", "services allocs routes dns inspect events top debug actors"),
    ("Nodes", "nodes node drain resume remove reboot upgrade rebalance mesh"),
    ("Cluster", "init join leave settings provider unseal recover notify ship"),
    ("Access, web", "login logout context token registry cert ui maintenance"),
    ("This machine", "adopt dev doctor daemon plane halt clean completions version"),
];

pub(super) fn text() -> String {
    let mut text = "Run containers on one to fifty machines\nUsage: mill COMMAND [OPTIONS]\n\n".to_owned();
    for list in [&USUAL[..], &GROUPS[..]] {
        for (head, rest) in list {
            let _ = writeln!(text, "  {head:<14}{rest}");
        }
        text.push('\n');
    }
    text + "See `mill help COMMAND`, or `mill --help-all` for all commands and exit codes.\n"
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn page_has_each_command_once_and_leaves_a_line_for_the_prompt() {
        let grouped = GROUPS.iter().flat_map(|(_, names)| names.split(' '));
        let mut listed: Vec<&str> = USUAL.iter().map(|(name, _)| *name).chain(grouped).collect();
        let cli = crate::Cli::command();
        let mut all: Vec<&str> =
            cli.get_subcommands().filter(|it| !it.is_hide_set()).map(|it| it.get_name()).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
        assert!(text().lines().count() < 24 && text().lines().all(|line| line.len() <= 80), "{}", text());
    }
}
