//! Following a deploy to its end.
//!
//! Progress is talk: it goes to stderr, drawn in place where that is a terminal. The outcome is the answer and goes
//! to stdout. With `--json` each event is a line of JSON on stdout, the last one being the outcome.

mod board;
mod draw;
mod outcome;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use mill_api::Api;
use mill_api::client::StreamEvent;
use mill_api::deploys::Deploy;
use mill_api::plan::Warning;
use mill_api::progress::{Progress, Step};
use mill_model::Timestamp;
use tokio::time::Instant;

use self::board::{Board, Row};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::live::Live;
use crate::ui::signals::interrupted;
use crate::ui::{Terminal, Ui, escape};

/// Interval for redrawing the times of open rows. Tenths of a second are shown.
const DRAW_EVERY: Duration = Duration::from_millis(100);

/// Minimum interval between lines about the progress of pulls if nothing can be drawn. It keeps the log of a slow
/// pull short.
const PULL_LINE_EVERY: Duration = Duration::from_secs(3);

/// Shows a deploy that was just begun; follows it to its end unless `detach`.
///
/// One that is over already was never begun: nothing would have changed.
pub(crate) async fn begun(ui: &mut Ui<'_>, api: &Api, deploy: &Deploy, detach: bool) -> Result<(), CliError> {
    say_warnings(ui, &deploy.warnings)?;
    if deploy.state.is_over() {
        return ui.answer(deploy, |deploy, _| format!("nothing changed in {}\n", deploy.project));
    }
    if !detach {
        return follow(ui, api, deploy, interrupted()).await;
    }
    ui.answer_with_hints(deploy, |deploy, _| {
        let (project, id) = (&deploy.project, deploy.id);
        format!("{project} #{id} is in progress; `mill deploy --attach {id}` follows it\n")
    })
}

pub(crate) fn say_warnings(ui: &mut Ui<'_>, warnings: &[Warning]) -> Result<(), CliError> {
    for warning in warnings {
        ui.say(&format!("warning: {}", escape::line(&warning.message)))?;
        if let Some(hint) = &warning.hint {
            ui.say(&format!("   hint: {}", escape::line(hint)))?;
        }
    }
    Ok(())
}

/// Follows a deploy to its end, or until interrupted.
pub(crate) async fn follow(
    ui: &mut Ui<'_>,
    api: &Api,
    deploy: &Deploy,
    interrupted: impl Future<Output = ()>,
) -> Result<(), CliError> {
    let mut interrupted = pin!(interrupted);
    let mut stream = api.progress(deploy.id).await?;
    let mut view = View::new(ui);
    loop {
        let heard = {
            let mut next = pin!(stream.next());
            loop {
                tokio::select! {
                    // Ctrl-C comes before the events that wait.
                    biased;
                    () = &mut interrupted => return Err(view.leave(deploy)),
                    heard = &mut next => break heard,
                    () = tokio::time::sleep(DRAW_EVERY), if view.live.is_some() => view.redraw(),
                }
            }
        };
        match heard {
            Ok(StreamEvent::Item(progress)) => view.show(ui, &progress)?,
            Ok(StreamEvent::Lost { .. }) => view.write(ui, "  connection lost; reconnecting")?,
            Ok(StreamEvent::Reset(reset)) => view.write(ui, &format!("  {}", reset.message))?,
            Ok(StreamEvent::End) => break,
            Err(error) => {
                view.clear();
                let id = deploy.id;
                let mut error = CliError::from(error);
                error.hint =
                    Some(format!("the deploy continues; follow it with `mill deploy --attach {id}`"));
                return Err(error);
            }
        }
    }
    view.clear();
    let text = match outcome::outcome(deploy, &view.board) {
        Ok(text) => text,
        Err(error) => return Err(outcome::with_previous_version(error, api, deploy, &view.board).await),
    };
    if !ui.json {
        writeln!(ui.data, "{text}")?;
    }
    match outcome::lost_replicas(api, deploy).await {
        Ok(warnings) => warnings.iter().try_for_each(|warning| ui.say(&format!("warning: {warning}")))?,
        // The deploy has succeeded, so the exit code stays.
        Err(error) => ui.say(&format!("warning: the replicas can't be checked: {error}"))?,
    }
    Ok(())
}

/// A board and where it is shown.
struct View {
    board: Board,
    live: Option<Live>,
    terminal: Terminal,
    /// The last event's time, and when it came: the server's clock, as well as it is known.
    heard: Option<(Timestamp, Instant)>,
    announced: Vec<Row>,
    /// Time of the last line about a pull's progress, by the server's clock. At first it is the time when the first
    /// pull began.
    pull_line_at: Option<Timestamp>,
}

impl View {
    fn new(ui: &Ui<'_>) -> Self {
        Self {
            board: Board::default(),
            live: ui.live.then(Live::new),
            terminal: ui.talk_terminal.clone(),
            heard: None,
            announced: vec![],
            pull_line_at: None,
        }
    }

    fn show(&mut self, ui: &mut Ui<'_>, progress: &Progress) -> Result<(), CliError> {
        let written = self.board.apply(progress);
        self.heard = Some((progress.at, Instant::now()));
        if ui.json {
            return ui.line(progress, |_, _| String::new());
        }
        let width = self.board.service_width();
        for row in &written {
            self.write(ui, &draw::line(row, row.took, width, &self.terminal))?;
        }
        match self.live {
            Some(_) => self.redraw(),
            None => {
                self.announce(ui)?;
                self.tell_pull(ui, progress)?;
            }
        }
        Ok(())
    }

    /// Without a drawing, what may take for ever is written when it begins.
    fn announce(&mut self, ui: &mut Ui<'_>) -> Result<(), CliError> {
        let open: Vec<Row> = self.board.open().iter().filter(|row| row.is_announced()).cloned().collect();
        let width = self.board.service_width();
        for row in open.iter().filter(|row| !self.announced.contains(row)) {
            writeln!(ui.talk, "{}", draw::line(row, None, width, &self.terminal))?;
        }
        self.announced = open;
        Ok(())
    }

    /// Without a drawing, a pull that takes long says at times how far it is.
    fn tell_pull(&mut self, ui: &mut Ui<'_>, progress: &Progress) -> Result<(), CliError> {
        let Step::Pulling { node, .. } = &progress.step else { return Ok(()) };
        let last = *self.pull_line_at.get_or_insert(progress.at);
        let row = self.board.pull(progress.service.as_ref(), node);
        let Some(row) = row.filter(|_| progress.at.since(last) >= PULL_LINE_EVERY) else { return Ok(()) };
        self.pull_line_at = Some(progress.at);
        let took = Some(Board::open_for(row, progress.at));
        writeln!(ui.talk, "{}", draw::line(row, took, self.board.service_width(), &self.terminal))?;
        Ok(())
    }

    fn write(&self, ui: &mut Ui<'_>, line: &str) -> Result<(), CliError> {
        match &self.live {
            Some(live) => live.write(line)?,
            None => writeln!(ui.talk, "{line}")?,
        }
        Ok(())
    }

    fn redraw(&mut self) {
        let now = self.heard.map_or(Timestamp(0), |(at, since)| at.after(since.elapsed()));
        let lines = draw::open_lines(&self.board, now, &self.terminal);
        if let Some(live) = &mut self.live {
            live.draw(&lines);
        }
    }

    fn clear(&mut self) {
        if let Some(live) = &mut self.live {
            live.draw(&[]);
        }
    }

    fn leave(&mut self, deploy: &Deploy) -> CliError {
        self.clear();
        let (project, id) = (&deploy.project, deploy.id);
        CliError::new(
            Exit::Interrupted,
            format!("detached from deploy {project} #{id}, which is still running"),
        )
        .hint(format!(
            "follow it with `mill deploy --attach {id}`, or cancel it with `mill deploy --cancel {id}`"
        ))
    }
}
