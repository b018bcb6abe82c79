//! Lists commands by task, in help texts. clap has only one list for all of them.

use std::fmt::Write as _;

/// The heading of a task, and the name and summary of each of its commands.
pub(crate) type CommandGroup = (&'static str, &'static [(&'static str, &'static str)]);

/// Returns the groups, each after an empty line.
pub(crate) fn list(groups: &[CommandGroup]) -> String {
    let mut text = String::new();
    for (task, commands) in groups {
        let _ = writeln!(text, "\n{task}:");
        for (name, summary) in *commands {
            let _ = writeln!(text, "  {name:<10}{summary}");
        }
    }
    text
}

/// Returns clap's help template for a command whose subcommands are listed in groups.
pub(crate) fn help_template(groups: &[CommandGroup], footer: &str) -> String {
    format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n{}\n{footer}", list(groups))
}
