//! Draws the console: a headline, the tabs, the page, and a line for keys, questions and errors.

use clap::ValueEnum as _;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{List, ListState};
use unicode_width::UnicodeWidthChar as _;

use super::Tab;
use super::pages::{Action, Item, Page, View};
use super::state::{Console, Prompt};
use crate::ui::{Colour, Terminal, count, printable};

/// Spaces before the further lines of a wrapped row.
const INDENT: &str = "    ";

pub(super) fn frame(frame: &mut Frame<'_>, console: &mut Console, colour: bool) {
    let (terminal, width) = (Terminal { colour, ..Terminal::plain() }, usize::from(frame.area().width));
    if let (View::List(Tab::Problems), Some(found)) = (console.view(), &console.problems) {
        console.current.replace(Page::of_problems(found, &terminal));
    }
    let foot = wrap(&foot(console, &terminal), width);
    let head = console.current.page.as_ref().and_then(|page| page.head.clone());
    let lines = |count: usize| Constraint::Length(u16::try_from(count).unwrap_or(u16::MAX));
    let heights = [lines(1), lines(1), lines(1), Constraint::Fill(1), lines(foot.height().min(4))];
    let [top, tabs, heads, body, bottom] = Layout::vertical(heights).areas(frame.area());

    let health = line(&health(console, &terminal));
    let [left, right] = Layout::horizontal([Constraint::Fill(1), lines(health.width() + 1)]).areas(top);
    frame.render_widget(
        Line::from(vec!["mill ".bold(), printable(&title(console)).into_owned().into()]),
        left,
    );
    frame.render_widget(health.right_aligned(), right);
    let tab = |(number, tab): (u8, &Tab)| {
        let name = Span::from(format!("{number} {tab:?}"));
        [if *tab == console.tab() { name.reversed() } else { name }, " ".into()]
    };
    frame.render_widget((1..).zip(Tab::value_variants()).flat_map(tab).collect::<Line<'_>>(), tabs);
    frame.render_widget(line(head.as_deref().unwrap_or_default()), heads);
    rows(frame, body, console, head.is_none());
    frame.render_widget(foot, bottom);
}

/// Only the rows around the cursor are laid out: a log has thousands.
fn rows(frame: &mut Frame<'_>, area: Rect, console: &mut Console, wraps: bool) {
    let (place, height) = (&mut console.current, usize::from(area.height));
    console.height = height.max(1);
    let (rows, at) = (place.rows(), place.position());
    if rows.is_empty() {
        let text = match &place.page {
            None => "Loading…",
            Some(_) if place.search.is_empty() => "Nothing yet.",
            Some(_) => "No matching rows. Esc clears the search.",
        };
        return frame.render_widget(text, area);
    }
    let first = at.saturating_sub(height);
    let texts = rows.iter().skip(first).take(2 * height + 1).map(|row| {
        let mut text = if wraps { wrap(&row.text, usize::from(area.width)) } else { line(&row.text).into() };
        // A list leaves out a row that is higher than itself.
        text.lines.truncate(height);
        text
    });
    let cursor = if place.follows() { Style::new() } else { Style::new().reversed() };
    let offset = place.offset.min(rows.len().saturating_sub(if wraps { 1 } else { height }));
    let mut state =
        ListState::default().with_offset(offset.saturating_sub(first)).with_selected(Some(at - first));
    frame.render_stateful_widget(List::new(texts).highlight_style(cursor), area, &mut state);
    place.offset = first + state.offset();
}

fn title(console: &Console) -> String {
    let subject = match console.view() {
        View::List(_) | View::Actors(None) => return console.title.clone(),
        View::Actors(Some(node)) => format!("actors of {node}"),
        View::Detail(Item::Service(service)) => service.to_string(),
        View::Detail(Item::Alloc(alloc)) => alloc.to_string(),
        View::Detail(Item::Node(node)) => node.to_string(),
        View::Detail(Item::Deploy(project, deploy)) => format!("{project} #{deploy}"),
        View::Detail(Item::Actor(node, path)) => format!("{path} of {node}"),
        View::Logs(name) => format!("output of {name}"),
        View::Help => "keys".to_owned(),
    };
    format!("{} > {subject}", console.title)
}

fn health(console: &Console, terminal: &Terminal) -> String {
    let (colour, text) = match (&console.troubles, &console.problems) {
        ([_, Some(_)], _) => (Colour::Red, "no answer".to_owned()),
        (_, None) => return String::new(),
        (_, Some(found)) => {
            match (found.problems.len(), found.problems.iter().filter(|it| it.is_urgent).count()) {
                (0, _) => (Colour::Green, "no problems".to_owned()),
                (all, 0) => (Colour::Yellow, count(all, "problem")),
                (all, urgent) => (Colour::Red, format!("{}, {urgent} urgent", count(all, "problem"))),
            }
        }
    };
    terminal.paint(colour, &text).into_owned()
}

fn foot(console: &Console, terminal: &Terminal) -> String {
    let search = &console.current.search;
    let (colour, text) = match (&console.prompt, &console.notice, console.troubles.iter().flatten().next()) {
        (Some(Prompt::Search), ..) => (Colour::Bold, format!("/{search}_")),
        (Some(Prompt::Replicas(service, number)), ..) => {
            (Colour::Bold, format!("Replicas of {service}, then Enter: {number}_"))
        }
        (Some(Prompt::Confirm(action)), ..) => (Colour::Bold, format!("{}? [y/N]", question(action))),
        (_, Some(Ok(done)), _) => (Colour::Cyan, done.clone()),
        (_, Some(Err(error)), _) => (Colour::Red, error.clone()),
        (.., Some(trouble)) => (Colour::Red, format!("Not current: {trouble}")),
        _ => {
            let keys = match console.item() {
                Some(Item::Service(_)) => "Enter why  l logs  s scale  r restart  b roll back  ",
                Some(Item::Alloc(_)) => "Enter details  l logs  ",
                Some(Item::Node(_)) => "Enter allocs  a actors  ",
                Some(Item::Deploy(_, id)) => match console.deploy_action(id) {
                    Some(Action::Promote(..)) => "Enter details  p promote  ",
                    Some(_) => "Enter details  b roll back to it  ",
                    None => "Enter details  ",
                },
                Some(Item::Actor(..)) => "Enter state  r restart  ",
                None if console.view().is_stream() && !console.current.follows() => "G follow  ",
                None => "",
            };
            let search =
                if search.is_empty() { "/ search".to_owned() } else { format!("Esc clears /{search}") };
            (Colour::Grey, format!("{keys}{search}  ? keys  q quit"))
        }
    };
    terminal.paint(colour, &printable(&text)).into_owned()
}

fn question(action: &Action) -> String {
    match action {
        Action::Scale(service, replicas) => format!("Scale {service} to {replicas}"),
        Action::Restart(service) => format!("Replace all replicas of {service}"),
        Action::Rollback(project, None) => format!("Roll all of {project} back to its previous config"),
        Action::Rollback(project, Some(to)) => format!("Roll all of {project} back to the config of #{to}"),
        Action::Promote(project, id) => format!("Promote deploy #{id} of {project}"),
        Action::RestartActor(node, path) => format!("Restart {path} of {node}"),
    }
}

/// Reads the colours of [`Terminal::paint`], and drops all other control characters.
fn cells(text: &str) -> Vec<(char, Style)> {
    let style = |colour| match colour {
        Colour::Green => Style::new().green(),
        Colour::Yellow => Style::new().yellow(),
        Colour::Red => Style::new().red().bold(),
        Colour::Cyan => Style::new().cyan(),
        Colour::Grey => Style::new().dark_gray(),
        Colour::Bold => Style::new().bold(),
    };
    let mut cells = vec![];
    for (index, part) in text.split("\x1b[").enumerate() {
        let (code, text) = part.split_once('m').filter(|_| index > 0).unwrap_or(("", part));
        let style =
            Colour::ALL.into_iter().find(|colour| colour.code() == code).map(style).unwrap_or_default();
        cells.extend(printable(text).replace('\t', INDENT).chars().map(|cell| (cell, style)));
    }
    cells
}

fn spans(cells: &[(char, Style)]) -> impl Iterator<Item = Span<'static>> {
    let span = |run: &[(char, Style)]| {
        Some(Span::styled(run.iter().map(|(cell, _)| cell).collect::<String>(), run.first()?.1))
    };
    cells.chunk_by(|one, next| one.1 == next.1).filter_map(span)
}

pub(crate) fn line(text: &str) -> Line<'static> {
    spans(&cells(text)).collect()
}

/// Breaks lines after a space where it can.
fn wrap(text: &str, width: usize) -> Text<'static> {
    let mut lines = vec![];
    for cells in text.split('\n').map(cells) {
        let (mut rest, mut indent) = (cells.as_slice(), "");
        loop {
            let mut used = indent.len();
            let fits = rest.iter().take_while(|(cell, _)| {
                used += cell.width().unwrap_or_default();
                used <= width
            });
            let fits = fits.count();
            let space = rest
                .iter()
                .take(fits)
                .rposition(|(cell, _)| *cell == ' ')
                .filter(|at| fits < rest.len() && *at > fits / 2);
            let (now, later) =
                rest.split_at_checked(space.map_or(fits.max(1), |at| at + 1)).unwrap_or((rest, &[]));
            lines.push(std::iter::once(indent.into()).chain(spans(now)).collect::<Line<'_>>());
            (rest, indent) = (later, INDENT);
            if rest.is_empty() {
                break;
            }
        }
    }
    lines.into()
}
