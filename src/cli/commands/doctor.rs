//! Implements `mill doctor` for a remote node, and prints reports. The checks themselves are in the `mill` crate.

use clap::Args;
use mill_api::Api;
use mill_api::doctor::{Level, Report};

use crate::connection::invocation::Invocation;
use crate::connection::shell::Shell;
use crate::connection::{Connection, ConnectionArgs};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Colour, Terminal, Ui, count, printable};

/// Check this machine and its daemon for problems
///
/// Each finding explains its impact and how to fix it. The daemon doesn't have to be running. Use `--addr` or
/// `--context` to check a remote node.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Data directory to check [env: MILL_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,

    #[command(flatten)]
    pub reach: ConnectionArgs,
}

impl DoctorArgs {
    /// Returns true if the command checks this machine, not a remote node.
    pub(crate) fn is_on_node(&self) -> bool {
        Connection { args: &self.reach, shell: &Shell::of_process(), pinned: None }.is_on_node()
    }

    pub fn api(&self) -> Result<Api, CliError> {
        Connection { args: &self.reach, shell: &Shell::of_process(), pinned: None }.api()
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation) -> Result<(), CliError> {
    answer(ui, &invocation.api()?.doctor().await?)
}

/// Prints a report.
///
/// # Errors
/// A check has failed.
pub fn answer(ui: &mut Ui<'_>, report: &Report) -> Result<(), CliError> {
    ui.answer(report, render)?;
    match report.is_failed() {
        false => Ok(()),
        // The report says it, and an error would be a second document.
        true if ui.json => Err(CliError::new(Exit::Failed, "")),
        true => Err(CliError::new(Exit::Failed, "Mill can't run on this machine yet")
            .because(failures(report))
            .hint("fix the failed checks above")),
    }
}

fn failures(report: &Report) -> String {
    let failed: Vec<&str> =
        report.findings.iter().filter(|f| f.level == Level::Fail).map(|f| f.check.as_str()).collect();
    format!("{} failed: {}", count(failed.len(), "check"), failed.join(", "))
}

/// Narrower than this, what was seen goes below the name of the check and not beside it.
const NARROW: usize = 64;

/// Column at which the text after a level begins.
const INDENT: usize = 6;

pub fn render(report: &Report, terminal: &Terminal) -> String {
    let width = report.findings.iter().map(|finding| finding.check.chars().count()).max().unwrap_or_default();
    let is_narrow = terminal.width.is_some_and(|columns| columns < NARROW);
    let column = if is_narrow { INDENT } else { INDENT + width + 2 };
    let mut text = String::new();
    for finding in &report.findings {
        let (colour, word) = match finding.level {
            Level::Ok => (Colour::Green, "ok  "),
            Level::Warn => (Colour::Yellow, "warn"),
            Level::Fail => (Colour::Red, "FAIL"),
        };
        let gap = match is_narrow {
            true => format!("\n{:INDENT$}", ""),
            false => " ".repeat(width.saturating_sub(finding.check.chars().count()) + 2),
        };
        let what = hang(&finding.what, column, 0, terminal);
        text.push_str(&format!("{}  {}{gap}{what}\n", terminal.paint(colour, word), finding.check));
        for (head, colour, said) in
            [("why:", Colour::Grey, &finding.why), ("fix:", Colour::Cyan, &finding.fix)]
        {
            let Some(said) = said else { continue };
            let said = hang(said, column, head.len() + 1, terminal);
            text.push_str(&format!("{:column$}{} {said}\n", "", terminal.paint(colour, head)));
        }
    }
    text
}

/// Wraps text so that it continues at `column` in the next line when it reaches the border of a terminal.
/// Its first line begins `used` columns later.
fn hang(text: &str, column: usize, used: usize, terminal: &Terminal) -> String {
    let text = printable(text);
    let Some(columns) = terminal.width else { return text.into_owned() };
    let (mut hung, mut at) = (String::new(), column + used);
    for word in text.split(' ') {
        let length = word.chars().count();
        match hung.is_empty() {
            true => {}
            false if at + 1 + length > columns => {
                hung.push_str(&format!("\n{:column$}", ""));
                at = column;
            }
            false => {
                hung.push(' ');
                at += 1;
            }
        }
        hung.push_str(word);
        at += length;
    }
    hung
}
