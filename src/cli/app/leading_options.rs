//! Lets connection options stand before the command, as users of docker and kubectl type them: `mill --context prod ps`.
//!
//! # Why
//! Each command that asks a cluster declares these options itself. If the program declared them, commands that ask none
//! (`mill dev`, `mill completions`) would offer and ignore them.

use std::ffi::OsString;

use clap::Command;

/// Moves connection options that stand before the command behind it, where `program` expects them.
pub(crate) fn move_behind_command(mut args: Vec<OsString>, program: &Command) -> Vec<OsString> {
    let mut begin = 1;
    while let Some(words) = args.get(begin).and_then(|word| words_of_option(word.to_str()?)) {
        begin += words;
    }
    let mut command = program;
    let mut end = begin;
    while let Some(sub) = args.get(end).and_then(|word| command.find_subcommand(word)) {
        command = sub;
        end += 1;
    }
    if end == begin {
        return args;
    }
    // `mill compose` has options before its own command too.
    let inner = args.iter().skip(end).position(|word| command.find_subcommand(word).is_some());
    let before_inner = end..end + inner.unwrap_or_default();
    for (_, word) in args.iter_mut().enumerate().filter(|(at, _)| *at < begin || before_inner.contains(at)) {
        spell_out_environment(word);
    }
    let part = |from, to| args.get(from..to).unwrap_or_default();
    [part(0, 1), part(begin, end), part(1, begin), part(end, args.len())].concat()
}

/// Behind some commands, `--env` sets a container's variable. All of them have `--environment`.
fn spell_out_environment(word: &mut OsString) {
    let rest = word.to_str().and_then(|word| word.strip_prefix("--env"));
    if let Some(rest) = rest.filter(|rest| rest.is_empty() || rest.starts_with('=')) {
        *word = format!("--environment{rest}").into();
    }
}

/// Number of words that a connection option takes; `None` for any other word.
fn words_of_option(word: &str) -> Option<usize> {
    match word.split_once('=').map_or(word, |(option, _)| option) {
        "--json" => Some(1),
        "--context" | "--addr" | "--socket" | "--env" | "--environment" | "--like" => {
            Some(if word.contains('=') { 1 } else { 2 })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn connection_options_may_stand_before_the_command() {
        for (typed, read) in [
            ("mill --context prod status", "mill status --context prod"),
            ("mill --json --addr=https://a secrets list", "mill secrets list --json --addr=https://a"),
            ("mill --socket /s exec web -- ls --json", "mill exec --socket /s web -- ls --json"),
            ("mill --env staging exec --env A=1 web", "mill exec --environment staging --env A=1 web"),
            ("mill compose --env=a run --env A web", "mill compose --environment=a run --env A web"),
            ("mill status --context prod", "mill status --context prod"),
            ("mill --context prod", "mill --context prod"),
            ("mill --context", "mill --context"),
            ("mill --context prod nonsense", "mill --context prod nonsense"),
            ("mill --version", "mill --version"),
        ] {
            let words = typed.split(' ').map(OsString::from).collect();
            let moved = move_behind_command(words, &crate::Cli::command());
            assert_eq!(moved.join(std::ffi::OsStr::new(" ")), read, "{typed}");
        }
    }
}
