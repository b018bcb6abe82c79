//! Shows the steps of building and sending images, in the columns of a deploy's progress.

use std::time::Instant;

use crate::error::CliError;
use crate::ui::live::Live;
use crate::ui::{Ui, duration, printable};

const COLUMNS: usize = 80;

pub(crate) struct Steps {
    live: Option<Live>,
    /// Of the longest name.
    width: usize,
    /// The name and the verb of the step that is under way, and its start.
    open: (String, &'static str, Instant),
}

impl Steps {
    pub(crate) fn new(ui: &Ui<'_>, width: usize) -> Self {
        Self { live: ui.live.then(Live::new), width, open: (String::new(), "", Instant::now()) }
    }

    pub(crate) fn widen(&mut self, width: usize) {
        self.width = self.width.max(width);
    }

    pub(crate) fn begin(&mut self, ui: &mut Ui<'_>, name: &str, verb: &'static str) -> Result<(), CliError> {
        self.open = (name.to_owned(), verb, Instant::now());
        self.update("");
        // A log would be silent for as long as it takes.
        if self.live.is_none() && verb == "building" {
            ui.say(&format!("  {name:0$}  {verb}", self.width))
        } else {
            Ok(())
        }
    }

    /// Shows how far the step is, where that can be drawn.
    pub(crate) fn update(&mut self, detail: &str) {
        let line = self.line(self.open.1, detail);
        self.live.iter_mut().for_each(|live| live.draw(std::slice::from_ref(&line)));
    }

    pub(crate) fn end(&mut self, ui: &mut Ui<'_>, verb: &str, detail: &str) -> Result<(), CliError> {
        self.clear();
        ui.say(&self.line(verb, detail))
    }

    pub(crate) fn warn(&mut self, ui: &mut Ui<'_>, message: &str) -> Result<(), CliError> {
        self.say(ui, &format!("warning: {message}"))
    }

    pub(crate) fn say(&mut self, ui: &mut Ui<'_>, line: &str) -> Result<(), CliError> {
        self.clear();
        ui.say(&printable(line))
    }

    fn clear(&mut self) {
        self.live.iter_mut().for_each(|live| live.draw(&[]));
    }

    fn line(&self, verb: &str, detail: &str) -> String {
        let (name, _, begun) = &self.open;
        let head = format!("  {name:0$}  {verb:10}", self.width);
        let room = COLUMNS.saturating_sub(head.len() + 9);
        format!("{head} {:room$.room$} {:>7}", printable(detail), duration(begun.elapsed()))
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        self.clear();
    }
}
