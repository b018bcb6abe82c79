//! `mill completions`, and what the scripts that it prints ask back.
//!
//! # Why
//! A shell's script only knows that `mill` is asked, in [`ASKED_BY`], with the words so far. What can follow comes from
//! the definitions that read the command line, and for names from the cluster ([`names`]): no script lists what changes.

mod names;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};

use clap::{Args, Command, CommandFactory as _};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{Bash, EnvCompleter, Fish, Zsh};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::{Cli, PROGRAM};
use names::Names;

/// In this variable a script says which shell it is for: then `mill` completes, and does nothing else.
const ASKED_BY: &str = "MILL_COMPLETE";

/// zsh reads the script as the function `_mill` at the first completion of a session, which is to be answered too.
const ZSH_FIRST: &str = "if [[ ${funcstack[1]} == _mill ]]; then _clap_dynamic_completer_mill \"$@\"; fi\n";

/// Generate a shell completion script
///
/// The script completes commands and options, and queries the cluster for the names of services, allocs, tasks, secrets
/// and other objects.
///
/// bash: `mill completions bash > /etc/bash_completion.d/mill`
///
/// zsh: `mill completions zsh > "${fpath[1]}/_mill"`
///
/// fish: `mill completions fish > ~/.config/fish/completions/mill.fish`
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Name of the shell
    shell: SupportedShell,
}

/// Shells that are tested.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum SupportedShell {
    Bash,
    Zsh,
    Fish,
}

impl SupportedShell {
    const ALL: [Self; 3] = [Self::Bash, Self::Zsh, Self::Fish];

    const fn shell(self) -> &'static dyn EnvCompleter {
        match self {
            Self::Bash => &Bash,
            Self::Zsh => &Zsh,
            Self::Fish => &Fish,
        }
    }

    pub fn write_script(self, output: &mut dyn Write) -> io::Result<()> {
        self.shell().write_registration(ASKED_BY, PROGRAM, PROGRAM, PROGRAM, output)?;
        if let Self::Zsh = self {
            output.write_all(ZSH_FIRST.as_bytes())?;
        }
        Ok(())
    }
}

pub(crate) fn run(ui: &mut Ui<'_>, args: &CompletionsArgs) -> Result<(), CliError> {
    Ok(args.shell.write_script(&mut *ui.data)?)
}

/// Answers a shell that asks for completions. Returns `None` if no shell asks.
///
/// Errors are never printed: they would end up on the line that the user is typing.
pub fn answer(args: impl IntoIterator<Item = OsString>) -> Option<Exit> {
    let asked_by = std::env::var_os(ASKED_BY).filter(|shell| !shell.is_empty())?;
    let known = SupportedShell::ALL
        .into_iter()
        .find(|wanted| asked_by.to_str().is_some_and(|name| wanted.shell().is(name)));
    // `mill -- mill logs we`
    let words: Vec<OsString> = args.into_iter().skip_while(|word| word != "--").skip(1).collect();
    let (Some(wanted), false) = (known, words.is_empty()) else { return Some(Exit::Usage) };
    let mut command = with_names(Cli::command(), &words);
    command.build();
    let mut text = vec![];
    let here = std::env::current_dir().ok();
    let completed = wanted.shell().write_complete(&mut command, words, here.as_deref(), &mut text);
    match completed.and_then(|()| io::stdout().write_all(&text)) {
        Ok(()) => Some(Exit::Ok),
        Err(_) => Some(Exit::Failed),
    }
}

/// The command line's definitions, with what each argument is a name of.
fn with_names(command: Command, words: &[OsString]) -> Command {
    let reach = reach(words);
    attach(command, "", &reach)
}

fn attach(command: Command, path: &str, reach: &ConnectionArgs) -> Command {
    let command = command.mut_args(|arg| match Names::of(path, arg.get_id().as_str()) {
        Some(names) => {
            let reach = reach.clone();
            let complete = move |current: &OsStr| candidates(names, &reach, current);
            arg.add(ArgValueCompleter::new(complete))
        }
        None => arg,
    });
    command.mut_subcommands(|sub| {
        let path = format!("{path} {}", sub.get_name());
        attach(sub, path.trim_start(), reach)
    })
}

fn candidates(names: Names, reach: &ConnectionArgs, current: &OsStr) -> Vec<CompletionCandidate> {
    let Some(current) = current.to_str() else { return vec![] };
    let names = names.that_begin(current, reach);
    names
        .into_iter()
        .map(|(name, about)| CompletionCandidate::new(name).help(about.map(Into::into)))
        .collect()
}

/// Returns the connection options that the words contain.
fn reach(words: &[OsString]) -> ConnectionArgs {
    let said = |option: &str| {
        let mut words = words.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
        let at_once = words.clone().find_map(|word| word.strip_prefix(option)?.strip_prefix('='));
        let then = || words.by_ref().skip_while(|word| *word != option).nth(1);
        at_once.or_else(then).filter(|value| !value.is_empty()).map(str::to_owned)
    };
    ConnectionArgs {
        context: said("--context"),
        addr: said("--addr"),
        socket: said("--socket").map(Into::into),
        ..ConnectionArgs::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(words: &[&str]) -> Vec<String> {
        let words: Vec<OsString> = words.iter().map(Into::into).collect();
        let mut command = with_names(Cli::command(), &words);
        command.build();
        let last = words.len() - 1;
        let found = clap_complete::engine::complete(&mut command, words, last, None).unwrap();
        found.iter().map(|candidate| candidate.get_value().to_string_lossy().into_owned()).collect()
    }

    #[test]
    fn commands_options_and_values_are_completed() {
        assert_eq!(complete(&["mill", "depl"]), ["deploy"]);
        assert_eq!(complete(&["mill", "logs", "--foll"]), ["--follow"]);
        assert_eq!(complete(&["mill", "completions", "z"]), ["zsh"]);
        assert_eq!(complete(&["mill", "secret", "ro"]), ["roll"]);
        assert!(!complete(&["mill", ""]).contains(&"man".to_owned()), "only package builds need it");
    }

    #[test]
    fn nobody_is_asked_but_whom_the_line_says() {
        let words = |words: &[&str]| reach(&words.iter().map(Into::into).collect::<Vec<_>>());
        assert_eq!(words(&["mill", "--context", "far", "logs", ""]).context.as_deref(), Some("far"));
        assert_eq!(
            words(&["mill", "logs", "--socket=/s", "we"]).socket.as_deref(),
            Some(std::path::Path::new("/s"))
        );
        assert_eq!(words(&["mill", "exec", "web", "--", "x", "--addr", "y"]).addr, None);
        assert_eq!(words(&["mill", "logs", "--context"]).context, None);
    }

    #[test]
    fn without_a_cluster_names_are_completed_by_nothing() {
        for words in [
            &["mill", "logs", "--socket", "/nothing/here", "we"][..],
            &["mill", "inspect", "--addr", "nowhere", "x"],
            &["mill", "secret", "get", "--socket", "/nothing/here", ""],
        ] {
            let found = complete(words);
            assert!(found.iter().all(|word| word.starts_with('-')), "{words:?}: {found:?}");
        }
    }

    #[test]
    fn each_script_asks_back_as_its_shell() {
        for wanted in SupportedShell::ALL {
            let mut screen = crate::tests::fixtures::Screen::default();
            run(&mut screen.ui(), &CompletionsArgs { shell: wanted }).unwrap();
            let asks = screen.data().contains(&format!("{ASKED_BY}={}", wanted.shell().name()))
                || screen.data().contains(&format!("{ASKED_BY}=\"{}\"", wanted.shell().name()));
            assert!(asks, "{wanted:?}: {}", screen.data());
        }
    }
}
