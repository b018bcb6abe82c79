//! `mill top`
//!
//! Two looks at counters make rates ([`rates`]); those make a page ([`page`]), which is printed, or drawn again and again
//! on a terminal.

mod page;
mod rates;

use std::io;
use std::time::Duration;

use clap::{Args, ValueEnum};
use mill_api::Api;
use mill_api::top::Top;
use mill_model::ProjectName;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::text::Text;
use tokio::time::Instant;

use self::page::View;
use self::rates::{PreviousSample, Sample};
use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::interactive::console::line;
use crate::ui::screen::{read_events, take_over, told_to_end};
use crate::ui::{Terminal, Ui};

/// Show live resource usage of nodes and allocs
///
/// CPU is shown in cores and as a percentage of the alloc's limit, or of the node if there is no limit. Memory excludes
/// reclaimable page cache, as in `docker stats`. DISK is the data that an alloc wrote outside its persistent volumes,
/// or a node's total used space.
///
/// REQ/S, 5XX and P99 cover requests through ingress routes.
///
/// Keys: c, m, d, t, n and r sort by CPU, memory, disk, traffic, name and restarts; the arrow keys, j and k scroll; q
/// quits. Without a terminal, prints one table.
#[derive(Debug, Clone, Args)]
pub(crate) struct TopArgs {
    /// Filter by project
    #[arg(short, long, value_name = "PROJECT", value_parser = crate::source::names::parse_project)]
    project: Option<ProjectName>,

    /// Sort order of the list
    #[arg(short, long, value_enum, default_value_t, value_name = "BY")]
    sort: Sort,

    /// Print one table and exit
    #[arg(short = 'n', long)]
    once: bool,

    /// Refresh interval, at least 500ms. Values are averaged over the interval
    #[arg(short, long, value_name = "DURATION", default_value = "1s", value_parser = every)]
    every: Duration,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// Sort order of the list.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sort {
    /// Highest CPU usage first
    #[default]
    Cpu,
    /// Most memory first
    Memory,
    /// Most disk space first
    Disk,
    /// Most requests first
    Traffic,
    /// By project, service and number
    Name,
    /// Most restarts first
    Restarts,
}

impl Sort {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Traffic => "traffic",
            Self::Name => "name",
            Self::Restarts => "restarts",
        }
    }
}

fn every(text: &str) -> Result<Duration, String> {
    let shortest = mill_model::Timings::default().usage_shared_for;
    let every = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    match every < shortest {
        true => Err(format!("the interval must be at least {}", humantime::format_duration(shortest))),
        false => Ok(every),
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &TopArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let args = &TopArgs { project: invocation.project(args.project.as_ref()).cloned(), ..args.clone() };
    let draws = ui.data_terminal.width.is_some() && std::env::var("TERM").is_ok_and(|term| term != "dumb");
    if ui.json || args.once || !draws {
        let sample = once(api, args).await?;
        return ui.answer(&sample, page::whole);
    }
    let state = State::new(args, &api.top().await?);
    Ok(take_over(async |screen| live(screen, api, state, &ui.data_terminal).await).await?)
}

/// The mean between two looks.
async fn once(api: &Api, args: &TopArgs) -> Result<Sample, CliError> {
    let first = api.top().await?;
    let second = loop {
        tokio::time::sleep(args.every).await;
        let next = api.top().await?;
        // Another client may have triggered the node's measurement just before.
        if next.at_us != first.at_us {
            break next;
        }
    };
    let mut sample = rates::sample(&PreviousSample::of(&first), &second, args.project.as_ref());
    rates::sort(&mut sample.allocs, args.sort);
    Ok(sample)
}

/// Measures and draws until the user quits.
async fn live(
    screen: &mut DefaultTerminal,
    api: &Api,
    mut state: State<'_>,
    terminal: &Terminal,
) -> io::Result<()> {
    let mut events = read_events();
    let mut ends = std::pin::pin!(told_to_end());
    let mut due = Instant::now() + Duration::from_millis(500).min(state.args.every);
    loop {
        let size = screen.size()?;
        let lines = page::screen(&state.view, &state.sample, size, terminal);
        let text: Text<'_> = lines.iter().map(|text| line(text)).collect();
        screen.draw(|frame| frame.render_widget(text, frame.area()))?;
        let look = async {
            tokio::time::sleep_until(due).await;
            api.top().await
        };
        tokio::select! {
            looked = look => {
                due = Instant::now() + state.args.every;
                state.looked(looked.map_err(CliError::from));
            }
            event = events.recv() => match event {
                Some(Event::Key(key)) if quits(key) => return Ok(()),
                Some(Event::Key(key)) if !key.is_release() => state.pressed(key.code, size.height.into()),
                Some(_) => {}
                None => return Ok(()),
            },
            () = &mut ends => return Ok(()),
        }
    }
}

fn quits(key: KeyEvent) -> bool {
    // Ctrl-\ arrives as Ctrl-4.
    matches!(key.code, KeyCode::Esc | KeyCode::Char('q' | 'Q'))
        || key.modifiers == KeyModifiers::CONTROL && matches!(key.code, KeyCode::Char('c' | 'd' | '4'))
}

/// State of the screen.
struct State<'a> {
    args: &'a TopArgs,
    since: PreviousSample,
    sample: Sample,
    view: View,
}

impl<'a> State<'a> {
    fn new(args: &'a TopArgs, first: &Top) -> Self {
        let since = PreviousSample::of(first);
        let sample = rates::sample(&since, first, args.project.as_ref());
        let mut state = Self { args, since, sample, view: View::new(args.sort) };
        rates::sort(&mut state.sample.allocs, args.sort);
        state
    }

    fn looked(&mut self, looked: Result<Top, CliError>) {
        match looked {
            // The same look again, which says nothing new.
            Ok(top) if top.at_us == self.since.at_us() && top.node == self.sample.node => {}
            Ok(top) => {
                self.sample = rates::sample(&self.since, &top, self.args.project.as_ref());
                self.since = PreviousSample::of(&top);
                self.view.trouble = None;
                rates::sort(&mut self.sample.allocs, self.view.sort);
            }
            // What was seen last stays, and it is asked again: a daemon that is restarted is back in a moment.
            Err(error) => self.view.trouble = Some(error.message),
        }
    }

    fn pressed(&mut self, key: KeyCode, rows: usize) {
        let last = self.sample.allocs.len().saturating_sub(1);
        let page = rows.saturating_sub(8).max(1);
        match key {
            KeyCode::Char('c' | 'C' | 'P') => self.sort(Sort::Cpu),
            KeyCode::Char('m' | 'M') => self.sort(Sort::Memory),
            KeyCode::Char('d' | 'D') => self.sort(Sort::Disk),
            KeyCode::Char('t' | 'T') => self.sort(Sort::Traffic),
            KeyCode::Char('n' | 'N') => self.sort(Sort::Name),
            KeyCode::Char('r' | 'R') => self.sort(Sort::Restarts),
            KeyCode::Up | KeyCode::Char('k') => self.view.first = self.view.first.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => self.view.first = (self.view.first + 1).min(last),
            KeyCode::PageUp | KeyCode::Char('b') => self.view.first = self.view.first.saturating_sub(page),
            KeyCode::PageDown | KeyCode::Char(' ') => self.view.first = (self.view.first + page).min(last),
            _ => {}
        }
    }

    fn sort(&mut self, sort: Sort) {
        self.view.sort = sort;
        self.view.first = 0;
        rates::sort(&mut self.sample.allocs, sort);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};
    use crate::ui::Terminal;

    #[test]
    fn a_table_for_scripts_and_a_page_for_terminals() {
        let (first, second) = fixtures::tops();
        let mut sample = rates::sample(&PreviousSample::of(&first), &second, None);
        rates::sort(&mut sample.allocs, Sort::Cpu);
        golden::check("top", &page::whole(&sample, &fixtures::terminal()));
        let mut view = View::new(Sort::Cpu);
        let terminal = Terminal { width: Some(80), ..fixtures::terminal() };
        let size = ratatui::layout::Size::new(80, 24);
        golden::check("top_on_a_terminal", &page::screen(&view, &sample, size, &terminal).join("\n"));
        view.trouble = Some("no daemon answers at /run/mill/mill.sock".into());
        let narrow = Terminal { width: Some(40), colour: true, ..fixtures::terminal() };
        let size = ratatui::layout::Size::new(40, 10);
        let lines = page::screen(&view, &sample, size, &narrow);
        assert_eq!(lines.len(), 10, "{lines:#?}");
        golden::check("top_narrow", &lines.join("\n"));
    }

    #[test]
    fn keys_sort_and_move_within_what_there_is() {
        let (first, second) = fixtures::tops();
        let args = TopArgs {
            project: None,
            sort: Sort::Cpu,
            once: false,
            every: Duration::from_secs(1),
            reach: ConnectionArgs::default(),
        };
        let mut state = State::new(&args, &first);
        assert!(state.sample.allocs.iter().all(|row| row.cpu.is_none()), "one look is no rate");
        state.looked(Ok(second.clone()));
        let firsts = |state: &State<'_>| state.sample.allocs[0].id.to_string();
        assert_eq!(firsts(&state), "web-7k2f");
        for (sort, id) in [
            (Sort::Memory, "db-2b2b"),
            (Sort::Disk, "web-7k2f"),
            (Sort::Restarts, "web-9x9x"),
            (Sort::Name, "db-2b2b"),
        ] {
            state.pressed(KeyCode::Char(sort.as_str().chars().next().unwrap()), 24);
            assert_eq!(firsts(&state), id, "{}", sort.as_str());
        }
        for _ in 0..9 {
            state.pressed(KeyCode::Down, 24);
        }
        assert_eq!(state.view.first, 2);
        state.pressed(KeyCode::PageUp, 24);
        assert_eq!(state.view.first, 0);
        state.looked(Err(CliError::usage("gone")));
        assert_eq!((state.view.trouble.as_deref(), firsts(&state).as_str()), (Some("gone"), "db-2b2b"));
        state.looked(Ok(second));
        assert!(state.view.trouble.is_some(), "the look from before isn't news");
    }

    #[test]
    fn nobody_looks_more_often_than_nodes_do() {
        assert_eq!(every("2s"), Ok(Duration::from_secs(2)));
        for wrong in ["100ms", "x", ""] {
            assert!(every(wrong).is_err(), "{wrong}");
        }
    }
}
