//! Redraws lines of progress in place.

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Redraws the progress of running work in place, below the permanent output.
pub(crate) struct Live {
    drawing: MultiProgress,
    bars: Vec<ProgressBar>,
    style: ProgressStyle,
}

impl Live {
    /// A drawing on stderr, which must be a terminal.
    pub(crate) fn new() -> Self {
        // The only way for the template to be wrong is a change of this line; the default draws too.
        let style =
            ProgressStyle::with_template("{wide_msg}").unwrap_or_else(|_| ProgressStyle::default_bar());
        Self { drawing: MultiProgress::with_draw_target(ProgressDrawTarget::stderr()), bars: vec![], style }
    }

    /// Writes a line that stays.
    pub(crate) fn write(&self, line: &str) -> std::io::Result<()> {
        self.drawing.println(line)
    }

    /// Draws these lines in place of the last ones.
    pub(crate) fn draw(&mut self, lines: &[String]) {
        while self.bars.len() > lines.len() {
            if let Some(bar) = self.bars.pop() {
                bar.finish_and_clear();
                self.drawing.remove(&bar);
            }
        }
        while self.bars.len() < lines.len() {
            let bar = self.drawing.add(ProgressBar::new_spinner());
            bar.set_style(self.style.clone());
            self.bars.push(bar);
        }
        for (bar, line) in self.bars.iter().zip(lines) {
            bar.set_message(line.clone());
            bar.tick();
        }
    }
}
