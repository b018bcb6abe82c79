//! Sends the answers of a step to stderr, for commands whose stdout belongs to a container or a script.

use std::cell::RefCell;
use std::io;

use super::Ui;

/// Runs a step whose answers a script doesn't expect on stdout.
pub(crate) async fn on_stderr<T>(ui: &mut Ui<'_>, step: impl AsyncFnOnce(&mut Ui<'_>) -> T) -> T {
    let stderr = RefCell::new(&mut *ui.talk);
    let mut inner = Ui {
        data: &mut SharedWriter(&stderr),
        talk: &mut SharedWriter(&stderr),
        data_terminal: ui.talk_terminal.clone(),
        talk_terminal: ui.talk_terminal.clone(),
        live: ui.live,
        asks: ui.asks.as_deref_mut().map(|input| -> &mut dyn io::BufRead { input }),
        json: ui.json,
        target_line: ui.target_line.clone(),
    };
    step(&mut inner).await
}

struct SharedWriter<'a, W>(&'a RefCell<W>);

impl<W: io::Write> io::Write for SharedWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.borrow_mut().flush()
    }
}
