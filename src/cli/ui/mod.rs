//! Writes the output of a command: data to one stream, messages to the other. Each may be a terminal.
//!
//! Code belongs here if it formats, prints, asks or waits for a signal, and sends no request to a cluster.

pub(crate) mod command_groups;
pub mod escape;
pub(crate) mod failure;
pub(crate) mod hidden;
pub(crate) mod hints;
pub(crate) mod live;
pub(crate) mod render;
pub(crate) mod screen;
pub(crate) mod secret_input;
pub(crate) mod signals;
pub(crate) mod stderr;
pub(crate) mod style;
mod table;
pub(crate) mod target_line;
mod units;

use std::io::{self, IsTerminal as _, Write};
use std::time::SystemTime;

use mill_compose::Findings;
use mill_local::terminal::{self, Stream};
use mill_model::Timestamp;
use mill_project::Audience;
use serde::Serialize;

pub use self::hints::Scope;
pub(crate) use self::style::printable;
pub use self::style::{Colour, Terminal};
pub use self::table::{Align, Table};
pub use self::target_line::TargetLine;
pub(crate) use self::units::{age, ahead, cores, duration, image, micros, percent_of, transfer};
pub use self::units::{count, memory};
use crate::error::CliError;

/// Returns true if the environment allows colours: <https://no-color.org>, and terminals that can't show them.
fn wants_colour(is_terminal: bool, env: &dyn Fn(&str) -> Option<String>) -> bool {
    let set = |name| env(name).is_some_and(|value| !value.is_empty());
    is_terminal && !set("NO_COLOR") && env("TERM").is_none_or(|term| term != "dumb")
}

/// Returns true if progress can be drawn in place.
fn can_draw(is_terminal: bool, env: &dyn Fn(&str) -> Option<String>) -> bool {
    is_terminal && env("TERM").is_none_or(|term| term != "dumb")
}

pub struct Ui<'a> {
    /// Answers: what a script reads.
    pub data: &'a mut dyn Write,
    /// Talk: progress, questions, warnings, errors.
    pub talk: &'a mut dyn Write,
    /// The far end of `data`.
    pub data_terminal: Terminal,
    /// The far end of `talk`.
    pub talk_terminal: Terminal,
    /// True if progress may be drawn in place, on `talk`.
    pub live: bool,
    /// Input for questions to the user. `None` if there is no user to ask.
    pub asks: Option<&'a mut dyn io::BufRead>,
    /// True if answers are wanted as JSON.
    pub json: bool,
    pub target_line: TargetLine,
}

/// The process's own outputs and input.
pub(crate) struct Process {
    out: io::Stdout,
    err: io::Stderr,
    input: io::BufReader<io::Stdin>,
    json: bool,
}

impl Process {
    pub(crate) fn new(json: bool) -> Self {
        Self { out: io::stdout(), err: io::stderr(), input: io::BufReader::new(io::stdin()), json }
    }

    pub(crate) fn ui(&mut self) -> Ui<'_> {
        let env = |name: &str| std::env::var(name).ok();
        let (out_is, err_is) = (self.out.is_terminal(), self.err.is_terminal());
        let now = Timestamp::from(SystemTime::now());
        let has_sequences = terminal::enable_escape_sequences();
        let terminal = |is: bool, width: Option<usize>| Terminal {
            width: width.filter(|_| is),
            colour: wants_colour(is && has_sequences, &env),
            now,
            scope: Scope::NONE,
        };
        let asks = self.input.get_ref().is_terminal() && err_is;
        Ui {
            data_terminal: terminal(out_is, columns(Stream::Stdout)),
            talk_terminal: terminal(err_is, columns(Stream::Stderr)),
            data: &mut self.out,
            talk: &mut self.err,
            live: can_draw(err_is && has_sequences, &env) && !self.json,
            asks: if asks { Some(&mut self.input) } else { None },
            json: self.json,
            target_line: TargetLine::default(),
        }
    }
}

impl<'a> Ui<'a> {
    /// Returns outputs that aren't terminals, without a user to ask.
    pub fn plain(data: &'a mut dyn Write, talk: &'a mut dyn Write) -> Self {
        Self {
            data,
            talk,
            data_terminal: Terminal::plain(),
            talk_terminal: Terminal::plain(),
            live: false,
            asks: None,
            json: false,
            target_line: TargetLine::default(),
        }
    }

    /// The answer: `value` as JSON, or what `render` makes of it.
    pub fn answer<T: Serialize>(
        &mut self,
        value: &T,
        render: impl FnOnce(&T, &Terminal) -> String,
    ) -> Result<(), CliError> {
        match self.json {
            true => {
                serde_json::to_writer_pretty(&mut *self.data, value)?;
                writeln!(self.data)?;
            }
            false => write!(self.data, "{}", self.data_terminal.escape(&render(value, &self.data_terminal)))?,
        }
        self.data.flush()?;
        Ok(())
    }

    /// As [`Self::answer`], for a text that suggests commands.
    pub(crate) fn answer_with_hints<T: Serialize>(
        &mut self,
        value: &T,
        render: impl FnOnce(&T, &Terminal) -> String,
    ) -> Result<(), CliError> {
        self.answer(value, |value, terminal| terminal.scope.qualify(&render(value, terminal)))
    }

    /// The answer is a list. If it is empty, `nothing` says so: a table without rows would look like a failure.
    pub(crate) fn list<T: Serialize>(
        &mut self,
        all: &[T],
        nothing: &str,
        render: impl FnOnce(&[T], &Terminal) -> String,
    ) -> Result<(), CliError> {
        if all.is_empty() {
            self.say(nothing)?;
            return self.answer(&all, |_, _| String::new());
        }
        self.answer(&all, |all, terminal| render(all, terminal))
    }

    /// One of many answers: a line of JSON, or of text.
    pub(crate) fn line<T: Serialize>(
        &mut self,
        value: &T,
        render: impl FnOnce(&T, &Terminal) -> String,
    ) -> Result<(), CliError> {
        match self.json {
            true => {
                serde_json::to_writer(&mut *self.data, value)?;
                writeln!(self.data)?;
            }
            false => {
                writeln!(self.data, "{}", self.data_terminal.escape(&render(value, &self.data_terminal)))?;
            }
        }
        self.data.flush()?;
        Ok(())
    }

    /// Says something that isn't an answer.
    pub fn say(&mut self, text: &str) -> Result<(), CliError> {
        writeln!(self.talk, "{}", self.talk_terminal.escape(&self.talk_terminal.scope.qualify(text)))?;
        Ok(())
    }

    /// Draws the warnings about a project's files, with the lines that they are about.
    pub(crate) fn draw_warnings(&mut self, warnings: &Findings) -> Result<(), CliError> {
        if warnings.diagnostics.list.is_empty() {
            return Ok(());
        }
        self.say(&failure::draw(warnings, &self.talk_terminal))
    }

    /// Returns the kind of user who reads this output. `yes` is the value of `--yes`.
    pub(crate) const fn audience(&self, yes: bool) -> Audience {
        if yes {
            Audience::Consenting
        } else if self.asks.is_some() {
            Audience::Terminal
        } else {
            Audience::Script
        }
    }

    /// Asks a question that needs a yes. `--yes` answers it if there is no user to ask.
    pub fn confirm(&mut self, question: &str, yes: bool) -> Result<(), CliError> {
        if yes {
            return Ok(());
        }
        let Some(input) = &mut self.asks else {
            return Err(CliError::usage("nothing was done")
                .because(format!("\"{question}\" needs an answer, and there is no terminal here"))
                .hint("add `--yes` to confirm"));
        };
        write!(self.talk, "{} [y/N] ", self.talk_terminal.escape(question))?;
        self.talk.flush()?;
        let mut answer = String::new();
        input.read_line(&mut answer)?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(CliError::new(crate::exit::Exit::Refused, "not done")
                .because("the question was not answered with `y`")
                .hint("nothing was changed")),
        }
    }

    /// Asks a question whose default answer is yes. Returns false without a terminal, and at the end of the input.
    pub(crate) fn offer(&mut self, question: &str) -> Result<bool, CliError> {
        let Some(input) = &mut self.asks else { return Ok(false) };
        write!(self.talk, "{} [Y/n] ", self.talk_terminal.escape(question))?;
        self.talk.flush()?;
        let mut answer = String::new();
        let has_answer = input.read_line(&mut answer)? > 0;
        Ok(has_answer && matches!(answer.trim().to_ascii_lowercase().as_str(), "" | "y" | "yes"))
    }
}

/// Returns when the reader of the output has gone (`mill logs -f | head`). A stream would only notice at its next
/// line.
pub(crate) async fn reader_gone() {
    let (gone, told) = tokio::sync::oneshot::channel();
    // A thread, since it may have to wait for ever: the process's end ends it.
    let watch = move || {
        if terminal::wait_for_stdout_to_close() {
            // The command may have ended meanwhile.
            let _ = gone.send(());
        }
    };
    let started = std::thread::Builder::new().name("reader".to_owned()).spawn(watch).is_ok();
    if !started || told.await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn columns(stream: Stream) -> Option<usize> {
    terminal::size(stream).map(|size| size.columns.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_for_terminals_that_want_them() {
        for (is_terminal, name, value, coloured, drawn) in [
            (true, "TERM", "xterm", true, true),
            (true, "NO_COLOR", "1", false, true),
            (true, "NO_COLOR", "", true, true),
            (true, "TERM", "dumb", false, false),
            (false, "TERM", "xterm", false, false),
        ] {
            let env = |asked: &str| (asked == name).then(|| value.to_owned());
            assert_eq!(wants_colour(is_terminal, &env), coloured, "{name}={value}");
            assert_eq!(can_draw(is_terminal, &env), drawn, "{name}={value}");
        }
    }

    #[test]
    fn a_question_is_answered_by_yes_only() {
        for (typed, yes, done) in [
            ("y\n", false, true),
            ("YES\n", false, true),
            ("n\n", false, false),
            ("", false, false),
            ("", true, true),
        ] {
            let (mut data, mut talk, mut input) = (vec![], vec![], typed.as_bytes());
            let mut ui = Ui { asks: Some(&mut input), ..Ui::plain(&mut data, &mut talk) };
            assert_eq!(ui.confirm("Remove it?", yes).is_ok(), done, "{typed:?}");
            ui.asks = None;
            assert_eq!(ui.confirm("Remove it?", yes).is_ok(), yes, "there is no terminal");
        }
    }

    #[test]
    fn answers_and_messages_are_escaped() {
        let mut data = vec![];
        let mut talk = vec![];
        let mut process = Process::new(false);
        let mut ui = Ui { data: &mut data, talk: &mut talk, ..process.ui() };
        ui.answer(&(), |(), _| "\x1b[2J".to_owned()).unwrap();
        ui.line(&(), |(), _| "\r".to_owned()).unwrap();
        ui.say("\x07").unwrap();
        assert_eq!(data, b"\\u{1b}[2J\\r\n");
        assert_eq!(talk, b"\\u{7}\n");
    }
}
