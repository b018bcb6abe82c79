//! Generates docs/reference/confirmations.md from the table of the kinds of findings.

use std::fmt::Write as _;
use std::path::Path;

use mill_project::{Action, Audience, FindingKind, Level, rule};

use crate::deploy::review::exit_of;
use crate::tests::golden;

const INTRODUCTION: &str = "\
# Confirmations

<!-- Generated from src/project/policy.rs. -->

`mill up`, `mill deploy`, `mill compose up`, `mill compose run`, `mill restart` and `mill adopt` make a plan before they change
anything. `mill plan` and `--dry-run` print that plan. This page lists the findings of a plan, and what each does to the command.

On a terminal, a command prints all findings and asks at most one question. Enter declines, except for the
[choices of a first deploy](../start/servers.md#the-choices-of-a-first-deploy). A command that is refused or declined changes nothing.
A refusal exits with 4, and so does `mill plan` then. An error in the files exits with 2, and `mill compose` has Docker's exit codes.
A restart still takes place if you decline to upload its files, or if they can't be uploaded. It keeps the deployed ones, and warns.

| Finding | Terminal | Script | With `--yes` |
|---|---|---|---|
";

#[test]
fn table_of_confirmations_is_up_to_date() {
    let mut page = INTRODUCTION.to_owned();
    for kind in FindingKind::EVERY {
        let (level, description) = rule(*kind);
        let cell = |audience| match level.action(audience) {
            Action::Note if level == Level::Proposal => "takes the files as they are".to_owned(),
            Action::Note => "note".to_owned(),
            Action::Offer => "proposes safe choices".to_owned(),
            Action::Warn => "warns".to_owned(),
            Action::Ask => "asks".to_owned(),
            Action::RequireYes => format!("exits with {}", exit_of(level).code()),
            Action::Refuse => "refuses".to_owned(),
        };
        let cells = [Audience::Terminal, Audience::Script, Audience::Consenting].map(cell);
        writeln!(page, "| {description} | {} |", cells.join(" | ")).unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/confirmations.md");
    golden::check_file(Path::new(path), &page);
}
