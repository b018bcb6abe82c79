//! The references in docs/: cli.md, written from the same definitions that read the command line, and api.md, from the
//! table of routes, the codes, and values of each shape.

mod operations;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use mill_api::access::Access;
use mill_api::client::ClientError;
use mill_api::{ApiError, Code, openapi, table};
use mill_model::{Projects, Role};
use serde_json::Value;

use super::exit::Exit;
use super::{Cli, golden};

/// Help texts are wrapped here, whatever the terminal of the test.
const COLUMNS: usize = 100;

fn reference() -> String {
    let mut cli = Cli::command().term_width(COLUMNS);
    cli.build();
    let mut text = String::from(
        "# The command line\n\n<!-- Written by a test from the program's own help: UPDATE_GOLDEN=1 cargo test -p mill. -->\n\n\
         Answers go to stdout, all else to stderr. `--json` makes answers JSON; an error is then an object with\n\
         `error.message`, `error.because`, `error.hint`, `error.exit_code` and, for a bad config file,\n\
         `error.complaints`. Streams (`logs`, `events -f`, a deploy's progress) are an object a line.\n\n",
    );
    write_command(&mut text, &mut cli, "mill", 2);
    text
}

fn write_command(text: &mut String, command: &mut Command, name: &str, depth: usize) {
    let help = command.render_long_help().to_string();
    let help: Vec<&str> = help.lines().map(str::trim_end).collect();
    let _ = writeln!(text, "{} {name}\n\n```text\n{}\n```\n", "#".repeat(depth), help.join("\n").trim_end());
    let visible: Vec<String> = command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
        .map(|sub| sub.get_name().to_owned())
        .collect();
    for sub in visible {
        if let Some(sub_command) = command.find_subcommand_mut(&sub) {
            write_command(text, sub_command, &format!("{name} {sub}"), (depth + 1).min(4));
        }
    }
}

#[test]
fn the_reference_is_what_the_help_says() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/cli.md"));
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

const API_INTRODUCTION: &str = "# The HTTP API\n\n<!-- Written by a test from the table of routes: UPDATE_GOLDEN=1 cargo test -p mill docs. -->\n\n\
         A node serves it on its root-only socket `/run/mill/mill.sock`, without a token, and with TLS on port 4400, where\n\
         each request carries `Authorization: Bearer TOKEN`. The certificate is the cluster's own: the token carries the\n\
         fingerprint of the CA that signed it.\n\n\
         JSON throughout. Moments are RFC 3339, durations are milliseconds and say so in their name. Fields are only ever\n\
         added: ignore those that you don't know. A stream is server-sent events, one JSON document in each `data`; it goes\n\
         on where it was cut when asked with `Last-Event-ID`, over restarts of the daemon too, and ends with an event `end`: a\n\
         body that just stops was cut. An event `reset` says that what came after that id is forgotten in part, and from\n\
         where the stream goes on.\n\n\
         `/v1/logs` has the output of programs as text. With `Accept: application/vnd.mill.event-stream` it has their bytes: an\n\
         event then has a field `bytes`, and so many bytes follow the blank line that ends the event. They may hold many lines.\n\n\
         All of this as OpenAPI 3.1, with schemas and the refusals of each route: `GET /v1/openapi.json`.\n\n\
         A write with the header `Idempotency-Key: RANDOM` is done once: the same request with the same key gets the same\n\
         answer within 24 hours, over restarts of the daemon too; another request with it is a `conflict`. A refused write\n\
         may be asked for again. The cluster remembers the last 2,000. `mill` sends one with each write. Starting an actor\n\
         again, running programs in containers, sending them signals and making a cluster aren't remembered.\n\n\
         ```console\n\
         $ curl --unix-socket /run/mill/mill.sock http://mill/v1/services\n\
         $ curl --unix-socket /run/mill/mill.sock -N 'http://mill/v1/logs?name=web&follow=true'\n\
         ```\n\n## Routes\n\n| | | what it does | body or query | answer | who may |\n|---|---|---|---|---|---|\n";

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
        "\n## Roles\n\nWho comes over the socket is root on the node, and may do everything. Tokens of the role \
         `join` are for machines that join.\n\n| who may | that is | join | metrics | viewer | deployer | deployer of some projects | \
         admin |\n|---|---|---|---|---|---|---|---|\n",
    );
    for access in Access::ALL {
        let held = Role::Deployer(Projects::Only(std::collections::BTreeSet::new()));
        let may = |role: &Role| match (access, access.admits(role, None), role == &held) {
            (_, false, _) => "no",
            (_, true, false) | (Access::Public, ..) => "yes",
            (Access::See, true, true) => "sees its projects and the nodes",
            (_, true, true) => "its projects",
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
        "\n## Refusals\n\nEvery answer that isn't a success has this body: what, and as far as they are known why and what \
         to do.\n\n",
    );
    let refusal = ApiError::new(Code::Conflict, "shop is being deployed").because("#13 is at work");
    write_json(&mut text, &serde_json::to_value(refusal.hint("wait for it, or `--replace` it")).unwrap());
    text.push_str(
        "\nThe last column is how `mill` ends that was refused so.\n\n| `code` | status | | try again | exit code |\n\
         |---|---|---|---|---|\n",
    );
    for code in Code::ALL {
        let exit = Exit::of(&ClientError::Refused(Box::new(ApiError::new(code, ""))));
        let name = serde_json::to_value(code).unwrap();
        let again = if code.is_transient() { "a little later" } else { "" };
        let _ = writeln!(
            text,
            "| `{}` | {} | {} | {again} | {} |",
            name.as_str().unwrap(),
            code.status().as_u16(),
            code.meaning(),
            exit.code()
        );
    }
    text.push_str("\n## Shapes\n\nBy example: each is a value as a server sends it.\n");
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
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/api.md"));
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
        "actors allocs backup cert clean completions compose console context cp daemon debug deploy dev dns doctor down drain events exec halt history image init inspect join \
         kill leave login logout logs man mesh node nodes notify plan plane port-forward promote provider ps rebalance recover registry remove restart resume rollback routes run scale secret \
         services settings ship spawn start status stop token top undeploy unseal up volume why"
    );
}
