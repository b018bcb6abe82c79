//! Words of other tools: what to say when someone types one.

use clap::Command;
use mill_api::names::closest;

use crate::CliError;

/// Kind of a first word that is no command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UnknownCommand {
    /// Another tool's name for this command of Mill.
    Called(&'static str),
    /// Another tool's, that Mill has no use for: why.
    Needless(&'static str),
    /// No tool's that is known: the commands, if any, that it is nearly one of.
    Slip(Vec<String>),
}

impl UnknownCommand {
    /// Returns the error for the user who typed the word.
    pub(crate) fn answer(&self, typed: &str) -> CliError {
        let unknown = || CliError::usage(format!("there is no `mill {typed}`"));
        match self {
            Self::Called(here) => {
                unknown().because("Mill calls it something else").hint(format!("did you mean `{here}`?"))
            }
            Self::Needless(why) => unknown().because(*why).hint(LIST),
            Self::Slip(near) if near.is_empty() => unknown().hint(LIST),
            Self::Slip(near) => unknown().hint(format!("did you mean {}?", near.join(" or "))),
        }
    }
}

const LIST: &str = "`mill --help-all` lists all commands";

/// docker's, nomad's and kubectl's words, the longer ones first.
const CALLED: [(&str, &str); 54] = [
    ("job run", "mill deploy -f FILE"),
    ("job plan", "mill plan -f FILE"),
    ("job stop", "mill undeploy PROJECT"),
    ("job status", "mill services"),
    ("job history", "mill history"),
    ("job revert", "mill rollback --to N"),
    ("job scale", "mill scale SERVICE N"),
    ("job inspect", "mill inspect PROJECT"),
    ("job", "mill deploy -f FILE"),
    ("alloc logs", "mill logs ALLOC"),
    ("alloc status", "mill inspect ALLOC"),
    ("alloc exec", "mill exec ALLOC -- sh"),
    ("alloc restart", "mill restart SERVICE"),
    ("alloc", "mill allocs"),
    ("stack deploy", "mill deploy -f FILE"),
    ("stack rm", "mill undeploy PROJECT"),
    ("stack ps", "mill allocs"),
    ("stack", "mill services"),
    ("service ls", "mill services"),
    ("service ps", "mill allocs SERVICE"),
    ("service scale", "mill scale SERVICE N"),
    ("service create", "mill deploy -f FILE"),
    ("service inspect", "mill inspect SERVICE"),
    ("service rm", "mill scale SERVICE 0"),
    ("service update", "mill deploy --image SERVICE=IMAGE"),
    ("service rollback", "mill rollback"),
    ("service logs", "mill logs SERVICE"),
    ("service", "mill services"),
    ("node status", "mill nodes"),
    ("node inspect", "mill inspect NODE"),
    ("node drain", "mill drain NODE"),
    ("node upgrade", "mill upgrade NODE"),
    ("node reboot", "mill reboot NODE"),
    ("swarm leave", "mill leave"),
    ("cordon", "mill drain NODE"),
    ("rollout undo", "mill rollback"),
    ("rollout restart", "mill restart SERVICE"),
    ("rollout history", "mill history"),
    ("rollout status", "mill deploy --attach N"),
    ("rollout", "mill history"),
    ("get nodes", "mill nodes"),
    ("get pods", "mill allocs"),
    ("get", "mill services"),
    ("apply", "mill deploy -f FILE"),
    ("create", "mill deploy -f FILE"),
    ("diff", "mill plan -f FILE"),
    ("delete", "mill undeploy PROJECT"),
    ("rm", "mill undeploy PROJECT"),
    ("attach", "mill logs NAME -f"),
    ("port", "mill services"),
    ("project", "mill compose ls"),
    ("info", "mill status"),
    ("stats", "mill top"),
    ("agent", "mill daemon"),
];

const UNUSED: &str = "unused containers, images and logs are removed automatically";
const FETCHED: &str = "nodes fetch the images that they run, and remove them when nothing uses them any more";
const MADE: &str = "`mill up` builds the images of a Compose file, and `mill image push` sends others";

/// docker's words for what needs no hand here. `mill clean` is none of these: it takes everything.
const NEEDLESS: [(&str, &str); 8] = [
    ("system prune", UNUSED),
    ("container prune", UNUSED),
    ("image prune", UNUSED),
    ("prune", UNUSED),
    ("pull", FETCHED),
    ("build", MADE),
    ("push", MADE),
    ("tag", MADE),
];

/// Returns the message for an option or a further word that `command` doesn't take: the reason, and what to do.
pub(crate) fn untaken(command: &str, typed: &str) -> Option<(&'static str, String)> {
    let (why, todo) = match (command, typed) {
        ("deploy" | "plan", file) if !file.starts_with('-') => {
            ("the config file is passed as an option", format!("`mill {command} -f {file}`"))
        }
        ("spawn", "-i" | "-t" | "--interactive" | "--tty") => {
            ("`mill spawn` doesn't allocate a terminal", "use `mill run -it PROJECT/TASK`".into())
        }
        ("run" | "spawn", "--rm") => (
            "the container is removed automatically, and its output is kept for a day",
            "leave it out".into(),
        ),
        ("run" | "spawn", "-v" | "--volume" | "--mount") => (
            "volumes are declared in a config file",
            "`mill compose run -v` mounts one for a Compose service".into(),
        ),
        ("compose", "--service-ports" | "--publish" | "-P") => (
            "a one-off task publishes no ports",
            "`mill port-forward TASK PORT` reaches one from this machine".into(),
        ),
        ("kill", signal) if signal.trim_start_matches('-').parse::<u8>().is_ok() => (
            "the signal is passed as an option",
            format!("`mill kill --signal {} TASK`", signal.trim_start_matches('-')),
        ),
        ("registry", "-p" | "--password") => (
            "other local users can see command-line arguments",
            "omit the password to be prompted, or pipe it to `--password-stdin`".into(),
        ),
        ("scale", "--replicas") => {
            ("the number of replicas follows the service name", "`mill scale SERVICE N`".into())
        }
        _ => return None,
    };
    Some((why, todo))
}

/// Classifies `words`, the command line without its options, if they are no command.
pub(crate) fn look_up(words: &[String]) -> Option<UnknownCommand> {
    let first = words.first()?;
    let two = words.get(1).map(|second| format!("{first} {second}"));
    let called = |text: &str| {
        let here =
            CALLED.iter().find(|(word, _)| *word == text).map(|(_, here)| UnknownCommand::Called(here));
        here.or_else(|| {
            NEEDLESS.iter().find(|(word, _)| *word == text).map(|(_, why)| UnknownCommand::Needless(why))
        })
    };
    two.and_then(|two| called(&two)).or_else(|| called(first))
}

/// The commands of `program` that `typed` is a slip of, by their names, be it of another word for them.
pub(crate) fn slip_of(typed: &str, program: &Command) -> UnknownCommand {
    let names = |command: &Command| -> Vec<String> {
        std::iter::once(command.get_name()).chain(command.get_all_aliases()).map(str::to_owned).collect()
    };
    // The program's name was typed twice. It resembles `kill`, which must not be suggested here.
    if typed == program.get_name() {
        return UnknownCommand::Slip(vec![]);
    }
    let near = closest(typed, program.get_subcommands().flat_map(names));
    let mut ours: Vec<String> = near
        .iter()
        .filter_map(|word| program.find_subcommand(word))
        .map(|command| format!("`mill {}`", command.get_name()))
        .collect();
    ours.dedup();
    UnknownCommand::Slip(ours)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;

    #[test]
    fn words_of_other_tools_lead_to_ours() {
        for (typed, word) in [
            ("apply", Some(UnknownCommand::Called("mill deploy -f FILE"))),
            ("job run", Some(UnknownCommand::Called("mill deploy -f FILE"))),
            ("rollout undo", Some(UnknownCommand::Called("mill rollback"))),
            ("node status", Some(UnknownCommand::Called("mill nodes"))),
            ("node label", None),
            ("project", Some(UnknownCommand::Called("mill compose ls"))),
            ("system prune", Some(UnknownCommand::Needless(UNUSED))),
            ("pull", Some(UnknownCommand::Needless(FETCHED))),
            ("frobnicate", None),
            ("", None),
        ] {
            let words: Vec<String> = typed.split_whitespace().map(str::to_owned).collect();
            assert_eq!(look_up(&words), word, "{typed}");
        }
    }

    #[test]
    fn what_is_suggested_exists() {
        let command = <Cli as clap::CommandFactory>::command();
        let ours: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        for (word, here) in CALLED {
            let target = here.split(' ').nth(1).unwrap();
            assert!(ours.contains(&target), "{word} leads to {here}");
            assert!(!ours.contains(&word), "{word} is a command of ours");
        }
        for (word, _) in NEEDLESS {
            assert!(!ours.contains(&word), "{word} is a command of ours");
        }
    }
}
