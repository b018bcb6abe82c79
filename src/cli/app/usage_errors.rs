//! Reports a command line that can't be parsed.

use std::ffi::OsString;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::unknown_command;
use crate::commands::compose;
use crate::interactive::attach;
use crate::{Cli, CliError, Exit, report};

/// Says what is wrong with a line, or the help that it asks for.
pub(crate) fn tell(wrong: &clap::Error, args: &[OsString]) -> Exit {
    let of = |error| with_own_exit_code(error, args);
    match (misread(wrong, args), wants_json(args)) {
        (Some(error), json) => report(&of(error), json),
        (None, true) if wrong.use_stderr() => report(&of(usage(wrong)), true),
        (None, _) => {
            // If even this can't be written, there is no way left to report the failure.
            drop(wrong.print());
            if wrong.use_stderr() { of(CliError::usage("")).exit } else { Exit::Ok }
        }
    }
}

/// Gives an error the exit code that the command has for Mill's own failures.
pub(crate) fn with_own_exit_code(error: CliError, args: &[OsString]) -> CliError {
    let is_of_docker = command_of(args) == Some("compose")
        && (args.iter().any(|arg| arg == compose::link::OPTION)
            || !args.iter().any(|arg| arg == "config" || arg == "convert"));
    match is_followed(args) {
        true => attach::of_mill(error),
        false if is_of_docker => compose::as_docker(error),
        false => error,
    }
}

/// Returns true if an unreadable command line was to end with a program's exit code. Its own failures have another
/// exit code then.
fn is_followed(args: &[OsString]) -> bool {
    let has = |names: [&str; 2]| args.iter().any(|arg| names.iter().any(|name| arg == name));
    match command_of(args) {
        Some("run") => !has(["-d", "--detach"]),
        Some("spawn") => has(["-w", "--wait"]),
        _ => false,
    }
}

/// The command of a line that can't be read.
fn command_of(args: &[OsString]) -> Option<&str> {
    args.iter().skip(1).find(|arg| !is_option(arg))?.to_str()
}

/// Returns true if an unreadable command line requests JSON.
pub(crate) fn wants_json(args: &[OsString]) -> bool {
    args.iter().take_while(|arg| *arg != "--").any(|arg| arg == "--json")
}

/// clap's complaint for a program: its first paragraph says what is wrong, its tips and its usage what to do.
pub(crate) fn usage(wrong: &clap::Error) -> CliError {
    let text = wrong.to_string();
    let mut paragraphs = text.split("\n\n").map(|part| part.split_whitespace().collect::<Vec<_>>().join(" "));
    let message = paragraphs.next().unwrap_or_default();
    let error = CliError::usage(message.strip_prefix("error: ").unwrap_or(&message));
    let advice = |part: &str| {
        part.strip_prefix("tip: ").or_else(|| part.strip_prefix("For more information, ")).map(str::to_owned)
    };
    paragraphs.fold(error, |error, part| match (part.starts_with("Usage: "), &error.hint, advice(&part)) {
        (true, _, _) => error.because(part),
        (false, None, Some(advice)) => error.hint(advice),
        _ => error,
    })
}

/// For a first word that is no command, and for options that other tools have, a better answer than clap's.
pub(crate) fn misread(wrong: &clap::Error, args: &[OsString]) -> Option<CliError> {
    if wrong.kind() == ErrorKind::UnknownArgument {
        let (Some(ContextValue::String(typed)), Some(command)) =
            (wrong.get(ContextKind::InvalidArg), command_of(args))
        else {
            return None;
        };
        let (why, todo) = unknown_command::untaken(command, typed)?;
        return Some(CliError::usage(format!("`mill {command}` takes no `{typed}`")).because(why).hint(todo));
    }
    if wrong.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let Some(ContextValue::String(typed)) = wrong.get(ContextKind::InvalidSubcommand) else { return None };
    if command_of(args) == Some("compose") {
        return compose::unsupported::explain(typed);
    }
    let line = args.iter().skip(1).filter(|arg| !is_option(arg));
    let line: Vec<String> = line.map(|arg| arg.to_string_lossy().into_owned()).collect();
    if line.first() == Some(typed) {
        let word = unknown_command::look_up(&line)
            .unwrap_or_else(|| unknown_command::slip_of(typed, &Cli::command()));
        return Some(word.answer(typed));
    }
    // Below a command of ours: `mill node status`, `mill node drain`.
    Some(unknown_command::look_up(&line)?.answer(&line.get(..2)?.join(" ")))
}

fn is_option(arg: &OsString) -> bool {
    arg.to_str().is_some_and(|arg| arg.starts_with('-'))
}
