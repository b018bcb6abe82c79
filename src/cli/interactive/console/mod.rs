//! Implements the `mill console` command.
//!
//! [`pages`] turns answers of the API into rows, [`state`] turns keys into requests, and [`draw`] shows both.
//!
//! # Why
//! - **A page is the text of a command**, so the console and the command line can't disagree.
//! - **No key waits for the network.** Each page has one request under way at a time, and only cells that change are sent to the
//!   terminal. So a slow link on either side only makes the numbers older.

mod draw;
mod pages;
mod state;
#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal as _};

use clap::ValueEnum;
use futures::stream::{FuturesUnordered, StreamExt as _};
use mill_api::Api;
use mill_model::Timings;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::Event;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::draw::line;
pub(crate) use self::pages::View;
use self::state::{Console, Effect};
use crate::error::CliError;
use crate::ui::screen::{read_events, take_over, told_to_end};
use crate::ui::{Terminal, Ui};

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Tab {
    #[default]
    Problems,
    Services,
    Deploys,
    Nodes,
    Volumes,
    Routes,
    Events,
    Actors,
}

pub(crate) fn has_terminal(ui: &Ui<'_>) -> bool {
    let can_draw = std::env::var("TERM").is_ok_and(|term| term != "dumb");
    can_draw && !ui.json && io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Runs the console until its user ends it, and puts the terminal back as it was.
pub(crate) async fn show(ui: &mut Ui<'_>, api: &Api, view: View) -> Result<(), CliError> {
    // A wrong address or token is an error of the command, and no empty screen.
    let caller = api.whoami().await?;
    let console = Console::new(format!("{} as {}", caller.node, caller.role), view);
    Ok(take_over(async |screen| interact(screen, api, console, ui.data_terminal.colour).await).await?)
}

async fn interact(
    screen: &mut DefaultTerminal,
    api: &Api,
    mut console: Console,
    colour: bool,
) -> io::Result<()> {
    let terminal = |screen: &DefaultTerminal| {
        let width = screen.size().ok().map(|size| usize::from(size.width));
        Terminal { width, colour, now: std::time::SystemTime::now().into(), ..Terminal::plain() }
    };
    let (mut events, mut ends, mut actions) =
        (read_events(), std::pin::pin!(told_to_end()), FuturesUnordered::new());
    let (mut problems, mut page) =
        (pages::problems(api), pages::updates(api, console.view(), terminal(screen)));
    let (mut next_frame, mut is_drawn) = (Instant::now(), false);
    loop {
        let effect = tokio::select! {
            biased;
            () = &mut ends => Effect::Quit,
            event = events.recv() => {
                next_frame = Instant::now();
                match event {
                    // Windows also reports the release of a key.
                    Some(Event::Key(key)) if !key.is_release() => console.press(key),
                    Some(Event::Resize(..)) if !console.view().is_stream() => Effect::Load,
                    Some(_) => Effect::None,
                    None => Effect::Quit,
                }
            }
            // A timer that is due fires only at the runtime's next turn, which a flood of output delays.
            () = async { if next_frame > Instant::now() { sleep_until(next_frame).await } }, if !is_drawn => {
                screen.draw(|frame| draw::frame(frame, &mut console, colour))?;
                (next_frame, is_drawn) = (Instant::now() + Timings::default().console_frame, true);
                continue;
            }
            Some(update) = actions.next() => console.update(update),
            Some(update) = problems.next() => console.update(update),
            Some(update) = page.next() => console.update(update),
        };
        is_drawn = false;
        match effect {
            Effect::None => {}
            Effect::Load => page = pages::updates(api, console.view(), terminal(screen)),
            Effect::Run(action) => actions.push(action.run(api)),
            Effect::Quit => return Ok(()),
        }
    }
}
