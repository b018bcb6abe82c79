//! Generates docs/reference/states.md from the definitions of all states, errors, warnings, findings and events.

use std::fmt::Write as _;
use std::path::Path;

use mill_api::Code;
use mill_api::client::ClientError;
use mill_api::deploys::DeployState;
use mill_api::doctor::Check;
use mill_api::error::ApiError;
use mill_api::events::Kind;
use mill_api::nodes::NodeState;
use mill_api::services::ServiceState;
use mill_api::status::Alarm;
use mill_api::tasks::TaskState;
use mill_model::notice::NoticeKind;
use mill_model::{Advice, ExecErrorKind, FailureKind, Phase};

use super::anchor;
use crate::exit::{self, Exit};
use crate::tests::golden;

const INTRODUCTION: &str = "\
# States and errors

<!-- Generated from the definition of each term: UPDATE_GOLDEN=1 cargo test -p mill docs. -->

This page explains the states, warnings, events and error codes that Mill reports. To start from a symptom, see
[Troubleshooting](../operate/troubleshooting.md).

";

type Line = (String, Advice);

fn states<T: Copy>(every: &[T], word: impl Fn(T) -> String, advice: impl Fn(T) -> Advice) -> Vec<Line> {
    every.iter().map(|one| (word(*one), advice(*one))).collect()
}

/// Title, what stands before the table, the words, and the table's heads.
struct Section {
    title: &'static str,
    about: &'static str,
    lines: Vec<Line>,
    heads: [&'static str; 3],
}

fn sections() -> Vec<Section> {
    let heads = ["State", "Meaning", "Action"];
    vec![
        Section {
            title: "Allocs",
            about: "An alloc is a service replica or task run assigned to a node. Shown by `mill allocs` and `mill inspect`.",
            lines: states(Phase::EVERY, |one| one.to_string(), Phase::advice),
            heads,
        },
        Section {
            title: "Alloc failure reasons",
            about: "Shown by `mill why` and `mill allocs`, and as `last_end.failure.kind` in JSON.",
            lines: states(FailureKind::EVERY, |one| one.as_str().to_owned(), FailureKind::advice),
            heads: ["Reason", "Meaning", "Action"],
        },
        Section {
            title: "Command start failures",
            about: "Shown as `last_end.failure.reason.kind` in JSON, if the reason is `no_such_command`.",
            lines: states(ExecErrorKind::EVERY, |one| one.as_str().to_owned(), ExecErrorKind::advice),
            heads: ["Reason", "Meaning", "Action"],
        },
        Section {
            title: "Services",
            about: "Shown by `mill services` and `mill status`.",
            lines: states(ServiceState::EVERY, |one| one.as_str().to_owned(), ServiceState::advice),
            heads,
        },
        Section {
            title: "Tasks",
            about: "Shown by `mill ps`.",
            lines: states(TaskState::EVERY, |one| one.as_str().to_owned(), TaskState::advice),
            heads,
        },
        Section {
            title: "Deploys",
            about: "Shown by `mill history` and `mill inspect '#14'`.",
            lines: states(DeployState::EVERY, |one| one.as_str().to_owned(), DeployState::advice),
            heads,
        },
        Section {
            title: "Nodes",
            about: "Shown by `mill nodes`.",
            lines: states(NodeState::EVERY, |one| one.as_str().to_owned(), NodeState::advice),
            heads,
        },
        Section {
            title: "Status warnings",
            about: "Each warning of `mill status` starts with one of these phrases, followed by details.",
            lines: states(Alarm::EVERY, |one| one.as_str().to_owned(), Alarm::advice),
            heads: ["Warning", "Meaning", "Action"],
        },
        Section {
            title: "Doctor checks",
            about: "Each `mill doctor` finding other than `ok` shows the problem, its impact and a fix that is more specific than the one \
                    below. `FAIL` means that Mill can't run until the problem is fixed.",
            lines: states(Check::EVERY, |one| one.as_str().to_owned(), Check::advice),
            heads: ["Check", "Impact", "Action"],
        },
        Section {
            title: "Events",
            about: "Shown by `mill events`, and as `kind` in JSON.",
            lines: states(Kind::EVERY, |one| format!("`{}`", one.as_str()), Kind::advice),
            heads: ["Event", "Meaning", "Action"],
        },
        Section {
            title: "Events about failures and data",
            about: "Shown in the same way. Deploys don't push these out.",
            lines: states(NoticeKind::EVERY, |one| format!("`{}`", one.as_str()), NoticeKind::advice),
            heads: ["Event", "Meaning", "Action"],
        },
    ]
}

fn write_section(text: &mut String, section: &Section) {
    let [word, means, todo] = section.heads;
    let _ = write!(
        text,
        "\n## {}\n\n{}\n\n| {word} | {means} | {todo} |\n|---|---|---|\n",
        section.title, section.about
    );
    for (word, advice) in &section.lines {
        let _ = writeln!(text, "| {word} | {} | {} |", cell(advice.means), cell(advice.todo));
    }
}

/// A bar would end the cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

fn write_errors(text: &mut String) {
    text.push_str(
        "\n## Errors\n\nAPI errors include a message, a cause and a hint. In JSON, `code` has one of the values below. Config \
         file errors have their own codes: see the [mill.kdl reference](config.md).\n\n| Code | Meaning | Action | Exit code |\n\
         |---|---|---|---|\n",
    );
    for code in Code::ALL {
        let exit = Exit::of(&ClientError::Refused(Box::new(ApiError::new(code, ""))));
        let word = serde_json::to_value(code).unwrap();
        let Advice { means, todo } = code.advice();
        let word = word.as_str().unwrap();
        let _ = writeln!(text, "| `{word}` | {} | {} | {} |", cell(means), cell(todo), exit.code());
    }
    text.push_str("\n## Exit codes\n\n```text\n");
    text.push_str(exit::HELP);
    text.push_str("\n```\n");
}

fn page() -> String {
    let mut text = INTRODUCTION.to_owned();
    for title in sections().iter().map(|section| section.title).chain(["Errors", "Exit codes"]) {
        let _ = writeln!(text, "- [{title}](#{})", anchor(title));
    }
    sections().iter().for_each(|section| write_section(&mut text, section));
    write_errors(&mut text);
    text
}

#[test]
fn states_page_is_up_to_date() {
    golden::check_file(
        Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/states.md")),
        &page(),
    );
}

#[test]
fn every_word_is_explained_once_and_what_is_to_be_mended_says_how() {
    for section in sections() {
        let mut words: Vec<&str> = section.lines.iter().map(|(word, _)| word.as_str()).collect();
        words.sort_unstable();
        let count = words.len();
        words.dedup();
        assert_eq!(words.len(), count, "{}: a word stands for two things", section.title);
        for (word, advice) in &section.lines {
            assert!(advice.means.len() > 5, "{word}: {advice:?}");
            assert!(
                !advice.means.ends_with('.') && !advice.todo.ends_with('.'),
                "{word}: a cell has no full stop"
            );
        }
    }
    for kind in ExecErrorKind::EVERY {
        assert_eq!(serde_json::to_value(kind).unwrap(), kind.as_str());
    }
    for check in Check::EVERY {
        assert!(!check.advice().todo.is_empty(), "{check:?} has no fix");
    }
    for alarm in Alarm::EVERY {
        assert!(!alarm.advice().todo.is_empty(), "{alarm:?} says not what to do");
    }
}
