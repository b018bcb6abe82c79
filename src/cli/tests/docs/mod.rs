//! Generates pages of docs/reference: cli.md from the argument parser's definitions, and api.md from the route table,
//! the error codes and an example of each type.

mod confirmations;
mod pages;
mod states;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use mill_api::access::Access;
use mill_api::client::ClientError;
use mill_api::{ApiError, Code, openapi, table};
use mill_model::{Projects, Role};
use serde_json::Value;

use super::golden;
use crate::Cli;
use crate::exit::{self, Exit};

/// Help texts are wrapped here, whatever the terminal of the test.
const COLUMNS: usize = 100;

const CLI_INTRODUCTION: &str = "\
# CLI reference

<!-- Generated from the CLI's help: UPDATE_GOLDEN=1 cargo test -p mill docs. -->

This page contains the help of every command, which `mill help COMMAND` also prints. See also
[global options](#global-options), [output](#output) and [exit codes](#exit-codes).

## Commands

| Command | Description |
|---|---|
";

const GLOBAL_OPTIONS: &str = "
## Global options

Every command accepts `-h` for a summary and `--help` for the full help. `mill --help-all` lists all commands and the exit
codes, and `mill --version` (`-V`) prints the version.

Commands that connect to a cluster also accept these options:
";

const CONNECTION_AND_OUTPUT: &str = "\
Mill selects the cluster from the first of these that applies:

1. `--socket`, `--addr` or `--context`.
2. `MILL_SOCKET`, `MILL_ADDR` or `MILL_CONTEXT`, in this order.
3. The context that the Compose file [pins](../guides/environments.md#pin-the-cluster).
4. The local daemon's socket, if it exists and you are root.
5. The current context, set by `mill login` or `mill context use`.

In `mill exec`, `run`, `spawn` and `compose`, `--env` sets a container's variable. For these commands, put the environment
first, as in `mill --env staging exec web -- sh`, or write `--environment`.

## Output

Results go to stdout, and all other messages to stderr. With `--json`, results are JSON. An error is then an object with
`error.message`, `error.because`, `error.hint`, `error.exit_code` and, for an invalid config file, `error.complaints`.
Streams (`mill logs`, `mill events -f`, deploy progress) print one object per line.
";

fn reference() -> String {
    let mut cli = Cli::command().term_width(COLUMNS);
    cli.build();
    let mut text = CLI_INTRODUCTION.to_owned();
    write_index(&mut text, &cli, "mill");
    let global = global_options(&cli);
    let _ = writeln!(text, "{GLOBAL_OPTIONS}\n```text\n{}\n```\n\n{CONNECTION_AND_OUTPUT}", global.trim());
    let _ = writeln!(text, "## Exit codes\n\n```text\n{}\n```", exit::HELP);
    for command in visible_subcommands(&cli) {
        write_command(&mut text, command, "mill", &global);
    }
    text
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
}

fn write_index(text: &mut String, parent: &Command, parent_name: &str) {
    for command in visible_subcommands(parent) {
        let name = format!("{parent_name} {}", command.get_name());
        let about = command.get_about().unwrap();
        let _ = writeln!(text, "| [`{name}`](#{}) | {about} |", anchor(&name));
        write_index(text, command, &name);
    }
}

/// Returns the link anchor of a heading by GitHub's rules.
fn anchor(heading: &str) -> String {
    heading.to_lowercase().replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "").replace(' ', "-")
}

/// Returns a command's long help without the entry for `--help`.
fn long_help(command: &Command) -> String {
    let help = command.clone().render_long_help().to_string();
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    let help = lines.join("\n");
    let paragraphs: Vec<&str> = help
        .trim_end()
        .split("\n\n")
        .filter(|paragraph| !paragraph.trim_start_matches("Options:\n").starts_with("  -h, --help"))
        .collect();
    paragraphs.join("\n\n")
}

/// Returns the help section of the global options, which is the last one of `mill status`.
fn global_options(cli: &Command) -> String {
    let mut help = long_help(cli.find_subcommand("status").unwrap());
    let start = help.find("\n\nOutput and connection:").unwrap();
    help.split_off(start)
}

fn write_command(text: &mut String, command: &Command, parent_name: &str, global: &str) {
    let name = format!("{parent_name} {}", command.get_name());
    let level = "#".repeat(name.split(' ').count());
    // The section on global options explains this spelling.
    let help = long_help(command).replace("--environment <NAME>", "--env <NAME>");
    let _ = writeln!(text, "\n{level} {name}\n\n```text\n{}\n```", help.replace(global, ""));
    if help.contains(global) {
        text.push_str("\nAccepts the [global options](#global-options).\n");
    }
    for sub in visible_subcommands(command) {
        write_command(text, sub, &name, global);
    }
}

#[test]
fn cli_reference_describes_global_options_once() {
    assert_eq!(reference().matches("--context <NAME>").count(), 1);
}

#[test]
fn the_reference_is_what_the_help_says() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md"));
    golden::check_file(path, &reference());
}

/// The word of a shape within what a route takes or answers.
fn shape_in(text: &str) -> Option<&str> {
    text.split([' ', ';']).find(|word| word.starts_with(char::is_uppercase))
}

fn linked(text: &str) -> String {
    match shape_in(text) {
        Some(shape) => text.replacen(shape, &format!("[{shape}](#{})", shape.to_lowercase()), 1),
        None => text.to_owned(),
    }
}

const API_INTRODUCTION: &str = "\
# HTTP API reference

<!-- Generated from the route table: UPDATE_GOLDEN=1 cargo test -p mill docs. -->

Every node serves the HTTP API that the CLI uses. This page lists its [endpoints](#endpoints), [roles](#roles),
[errors](#errors) and [types](#types). `GET /v1/openapi.json` returns an OpenAPI 3.1 description with the schemas and
errors of each endpoint.

```console
$ sudo curl --unix-socket /run/mill/mill.sock http://mill/v1/services
$ sudo curl --unix-socket /run/mill/mill.sock -N 'http://mill/v1/logs?name=web&follow=true'
```

## Authentication

- **Unix socket `/run/mill/mill.sock`:** only root can connect, and no token is needed.
- **HTTPS on port 4400:** send `Authorization: Bearer TOKEN` with each request. The server certificate is signed by the
  cluster's own CA, whose fingerprint is part of the token.

## Data formats

Requests and responses are JSON. Timestamps use RFC 3339. Durations are in milliseconds, with the unit in the field name.
New versions only add fields, so clients must ignore unknown fields.

## Streaming

Streams use server-sent events, with one JSON document in each `data` field.

- A complete stream finishes with an `end` event. A response without one was interrupted.
- To resume a stream, send the `Last-Event-ID` header. This also works across daemon restarts.
- A `reset` event means that some events after that ID are no longer available. It gives the position where the stream
  resumes.

`/v1/logs` returns container logs as text. For raw bytes, send `Accept: application/vnd.mill.event-stream`. An event then
has a `bytes` field, and that number of bytes follows the blank line that ends the event. They can contain several lines.

## Idempotent requests

To retry a write safely, send the header `Idempotency-Key` with a random value. The CLI does this for every write.

- Repeating a request with the same key within 24 hours returns the original response, even after a daemon restart.
- Reusing a key for a different request fails with `conflict`. A rejected write can be retried.
- The cluster stores the last 2,000 keys.
- Keys have no effect on restarting an actor, running a command in a container, sending a signal or creating a cluster.

## Endpoints

| Method | Path | Description | Body or query | Response | [Permission](#roles) |
|---|---|---|---|---|---|
";

fn api_reference() -> String {
    let mut text = API_INTRODUCTION.to_owned();
    for route in table::routes() {
        let _ = writeln!(
            text,
            "| {} | `{}` | {} | {} | {} | {} |",
            route.method,
            route.path,
            route.summary,
            linked(&openapi::input_in_words(route)),
            linked(&openapi::answer_in_words(route)),
            route.access.word()
        );
    }
    text.push_str(
        "\n## Roles\n\nRequests over the Unix socket come from root and have full access. Tokens with the `join` role \
         are for adding nodes.\n\n| Permission | Granted to | join | metrics | viewer | deployer | project-scoped deployer | \
         admin |\n|---|---|---|---|---|---|---|---|\n",
    );
    for access in Access::ALL {
        let held = Role::Deployer(Projects::Only(std::collections::BTreeSet::new()));
        let may = |role: &Role| match (access, access.admits(role, None), role == &held) {
            (_, false, _) => "no",
            (_, true, false) | (Access::Public, ..) => "yes",
            (Access::See, true, true) => "own projects, and nodes",
            (_, true, true) => "own projects",
        };
        let all = Role::Deployer(Projects::All);
        let [join, metrics, viewer, deployer, some, admin] =
            [&Role::Join, &Role::Metrics, &Role::Viewer, &all, &held, &Role::Admin].map(may);
        let (word, who) = (access.word(), access.who());
        let _ = writeln!(
            text,
            "| {word} | {who} | {join} | {metrics} | {viewer} | {deployer} | {some} | {admin} |"
        );
    }
    text.push_str(
        "\n## Errors\n\nEvery error response has this body. `message` says what failed. Where known, `reason` gives the \
         cause and `hint` suggests a fix.\n\n",
    );
    let refusal = ApiError::new(Code::Conflict, "shop is being deployed").because("#13 is in progress");
    write_json(&mut text, &serde_json::to_value(refusal.hint("wait, or use `--replace`")).unwrap());
    text.push_str(
        "\nThe last column is the CLI's exit code. [States and errors](states.md#errors) suggests fixes.\n\n\
         | `code` | HTTP status | Meaning | Retry | Exit code |\n\
         |---|---|---|---|---|\n",
    );
    for code in Code::ALL {
        let exit = Exit::of(&ClientError::Refused(Box::new(ApiError::new(code, ""))));
        let name = serde_json::to_value(code).unwrap();
        let again = if code.is_transient() { "after a short delay" } else { "" };
        let _ = writeln!(
            text,
            "| `{}` | {} | {} | {again} | {} |",
            name.as_str().unwrap(),
            code.status().as_u16(),
            code.meaning(),
            exit.code()
        );
    }
    text.push_str("\n## Types\n\nEach request and response type is shown as an example value.\n");
    for (name, value) in serde_json::from_str::<BTreeMap<String, Value>>(openapi::EXAMPLES).unwrap() {
        let _ = write!(text, "\n### {name}\n\n");
        write_json(&mut text, &value);
    }
    text
}

fn write_json(text: &mut String, value: &Value) {
    let _ = writeln!(text, "```json\n{}\n```", serde_json::to_string_pretty(value).unwrap());
}

#[test]
fn the_api_reference_is_what_is_served() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/api.md"));
    golden::check_file(path, &api_reference());
}

#[test]
fn every_command_says_what_it_does_and_so_does_every_argument() {
    fn check(command: &Command, name: &str) {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        assert!(!about.is_empty(), "{name} doesn't say what it does");
        assert!(!about.ends_with('.'), "{name}: a heading has no full stop");
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            assert!(argument.get_help().is_some(), "{name}: {} doesn't say what it is", argument.get_id());
        }
        for sub in command.get_subcommands() {
            check(sub, &format!("{name} {}", sub.get_name()));
        }
    }
    Cli::command().debug_assert();
    check(&Cli::command(), "mill");
}

#[test]
fn all_commands_of_this_version_are_there() {
    let command = Cli::command();
    let mut names: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
    names.sort_unstable();
    assert_eq!(
        names.join(" "),
        "actors adopt allocs backup cert clean completions compose console context cp daemon debug deploy dev dns doctor domain down drain env events exec halt history image init inspect join \
         kill leave login logout logs maintenance man mesh node nodes notify package plan plane port-forward promote provider ps rebalance reboot recover registry remove restart resume rollback routes run scale secret \
         services settings ship spawn start status stop token top ui undeploy unseal up upgrade version volume why"
    );
}
