//! The state of the console: keys and updates go in, effects come out.

use clap::ValueEnum as _;
use mill_api::status::Problems;
use mill_model::limits::CONSOLE_LINES_MAX;
use mill_model::{DeployId, Workload};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::Tab;
use super::pages::{Action, Item, Page, Row, Update, View};
use crate::ui::printable;

pub(super) struct Console {
    /// The node that is asked, and the caller's role.
    pub(super) title: String,
    pub(super) current: Place,
    /// The places to which Esc goes back, the first one first.
    earlier: Vec<Place>,
    pub(super) problems: Option<Problems>,
    /// The reasons for which the page and the problems aren't current.
    pub(super) troubles: [Option<String>; 2],
    pub(super) prompt: Option<Prompt>,
    /// The result of the last action. It stays until the next key.
    pub(super) notice: Option<Result<String, String>>,
    /// Rows that the screen had room for.
    pub(super) height: usize,
}

/// A view with the position in it.
pub(super) struct Place {
    pub(super) view: View,
    /// `None` until its first answer.
    pub(super) page: Option<Page>,
    pub(super) search: String,
    /// Position among the rows that match the search. `None`: the last one, also when more come.
    cursor: Option<usize>,
    /// The first row on the screen.
    pub(super) offset: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Prompt {
    Search,
    Replicas(Workload, String),
    Confirm(Action),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// Fetch the current view from now on.
    Load,
    Run(Action),
    Quit,
}

impl Console {
    pub(super) fn new(title: String, view: View) -> Self {
        let (current, troubles) = (Place::new(view), Default::default());
        Self {
            title,
            current,
            earlier: vec![],
            problems: None,
            troubles,
            prompt: None,
            notice: None,
            height: 1,
        }
    }

    pub(super) const fn view(&self) -> &View {
        &self.current.view
    }

    pub(super) fn tab(&self) -> Tab {
        match self.earlier.first().unwrap_or(&self.current).view {
            View::List(tab) => tab,
            _ => Tab::Actors,
        }
    }

    /// Returns what the keys act on: the row's item, or else that of the page.
    pub(super) fn item(&self) -> Option<Item> {
        let of_page = || if let View::Detail(item) = self.view() { Some(item.clone()) } else { None };
        self.current.item().or_else(of_page)
    }

    pub(super) fn deploy_action(&self, deploy: DeployId) -> Option<&Action> {
        self.current.page.as_ref()?.deploy_actions.get(&deploy)
    }

    pub(super) fn update(&mut self, update: Update) -> Effect {
        let [of_page, of_problems] = &mut self.troubles;
        match update {
            Update::Page(page) => *of_page = page.map(|page| self.current.replace(page)).err(),
            Update::Problems(found) => *of_problems = found.map(|found| self.problems = Some(found)).err(),
            Update::Line(text) => self.current.append(text),
            Update::Done(result) => self.notice = Some(result),
        }
        Effect::None
    }

    pub(super) fn press(&mut self, KeyEvent { code, modifiers, .. }: KeyEvent) -> Effect {
        if modifiers.intersects(KeyModifiers::CONTROL | KeyModifiers::ALT) {
            return if matches!(code, KeyCode::Char('c' | 'd')) { Effect::Quit } else { Effect::None };
        }
        self.notice = None;
        if let Some(prompt) = self.prompt.take() {
            return self.answer(prompt, code);
        }
        let (at, tabs) = (self.current.position(), Tab::value_variants().len());
        match code {
            KeyCode::Char('q') => return Effect::Quit,
            KeyCode::Char(digit @ '1'..='8') => return self.switch(digit as usize - '1' as usize),
            KeyCode::Tab | KeyCode::Right => return self.switch((self.tab() as usize + 1) % tabs),
            KeyCode::BackTab | KeyCode::Left => return self.switch((self.tab() as usize + tabs - 1) % tabs),
            KeyCode::Char('?') if *self.view() != View::Help => return self.open(View::Help),
            KeyCode::Char('/') => self.prompt = Some(Prompt::Search),
            KeyCode::Esc if !self.current.search.is_empty() => self.current.search_for(String::clear),
            KeyCode::Esc | KeyCode::Backspace => return self.back(),
            KeyCode::Down | KeyCode::Char('j') => self.current.move_to(at + 1),
            KeyCode::Up | KeyCode::Char('k') => self.current.move_to(at.saturating_sub(1)),
            KeyCode::PageDown | KeyCode::Char(' ') => self.current.move_to(at + self.height),
            KeyCode::PageUp => self.current.move_to(at.saturating_sub(self.height)),
            KeyCode::Home | KeyCode::Char('g') => self.current.move_to(0),
            KeyCode::End | KeyCode::Char('G') => self.current.move_to(usize::MAX),
            code => return self.item().map_or(Effect::None, |item| self.act_on(item, code)),
        }
        Effect::None
    }

    fn act_on(&mut self, item: Item, code: KeyCode) -> Effect {
        self.prompt = Some(match (code, item) {
            (KeyCode::Enter, item) if *self.view() != View::Detail(item.clone()) => {
                return self.open(View::Detail(item));
            }
            (KeyCode::Char('l'), Item::Service(service)) => {
                return self.open(View::Logs(service.to_string()));
            }
            (KeyCode::Char('l'), Item::Alloc(alloc)) => return self.open(View::Logs(alloc.to_string())),
            (KeyCode::Char('a'), Item::Node(node)) => return self.open(View::Actors(Some(node))),
            (KeyCode::Char('s'), Item::Service(service)) => Prompt::Replicas(service, String::new()),
            (KeyCode::Char('r'), Item::Service(service)) => Prompt::Confirm(Action::Restart(service)),
            (KeyCode::Char('r'), Item::Actor(node, path)) => {
                Prompt::Confirm(Action::RestartActor(node, path))
            }
            (KeyCode::Char('b'), Item::Service(service)) => {
                Prompt::Confirm(Action::Rollback(service.project, None))
            }
            (KeyCode::Char(key), Item::Deploy(_, id)) => match (key, self.deploy_action(id)) {
                ('b', Some(action @ Action::Rollback(..))) | ('p', Some(action @ Action::Promote(..))) => {
                    Prompt::Confirm(action.clone())
                }
                _ => return Effect::None,
            },
            _ => return Effect::None,
        });
        Effect::None
    }

    fn answer(&mut self, mut prompt: Prompt, code: KeyCode) -> Effect {
        match (&mut prompt, code) {
            (Prompt::Confirm(action), KeyCode::Char('y' | 'Y')) => return self.run(action.clone()),
            (Prompt::Search, KeyCode::Esc) => {
                self.current.search_for(String::clear);
                return Effect::None;
            }
            (Prompt::Confirm(_), _) | (_, KeyCode::Esc) | (Prompt::Search, KeyCode::Enter) => {
                return Effect::None;
            }
            (Prompt::Search, KeyCode::Char(typed)) => self.current.search_for(|text| text.push(typed)),
            (Prompt::Search, KeyCode::Backspace) => self.current.search_for(|text| _ = text.pop()),
            (Prompt::Replicas(_, number), KeyCode::Char(digit @ '0'..='9')) if number.len() < 4 => {
                number.push(digit);
            }
            (Prompt::Replicas(_, number), KeyCode::Backspace) => _ = number.pop(),
            (Prompt::Replicas(service, number), KeyCode::Enter) => {
                return number
                    .parse()
                    .map_or(Effect::None, |replicas| self.run(Action::Scale(service.clone(), replicas)));
            }
            _ => {}
        }
        self.prompt = Some(prompt);
        Effect::None
    }

    fn run(&mut self, action: Action) -> Effect {
        self.notice = Some(Ok("waiting for the cluster's answer".to_owned()));
        Effect::Run(action)
    }

    fn switch(&mut self, tab: usize) -> Effect {
        self.earlier.clear();
        self.go_to(Place::new(View::of(Tab::value_variants().get(tab).copied().unwrap_or_default())));
        Effect::Load
    }

    fn open(&mut self, view: View) -> Effect {
        let left = self.go_to(Place::new(view));
        self.earlier.push(left);
        Effect::Load
    }

    fn back(&mut self) -> Effect {
        let Some(place) = self.earlier.pop() else { return Effect::None };
        // A stream begins again.
        self.go_to(if place.view.is_stream() { Place::new(place.view) } else { place });
        Effect::Load
    }

    /// Returns the place that is left.
    fn go_to(&mut self, place: Place) -> Place {
        let [of_page, _] = &mut self.troubles;
        *of_page = None;
        std::mem::replace(&mut self.current, place)
    }
}

impl Place {
    fn new(view: View) -> Self {
        let (page, cursor) = if view.is_stream() { (Some(Page::default()), None) } else { (None, Some(0)) };
        Self { view, page, search: String::new(), cursor, offset: 0 }
    }

    /// The rows that match the search, whatever their case.
    pub(super) fn rows(&self) -> Vec<&Row> {
        let search = self.search.to_lowercase();
        let matches = |row: &&Row| search.is_empty() || printable(&row.text).to_lowercase().contains(&search);
        self.page.iter().flat_map(|page| &page.rows).filter(matches).collect()
    }

    pub(super) fn position(&self) -> usize {
        self.cursor.unwrap_or(usize::MAX).min(self.rows().len().saturating_sub(1))
    }

    pub(super) const fn follows(&self) -> bool {
        self.cursor.is_none()
    }

    /// The cursor stays on its item, so that a key never hits one that has just taken its row.
    pub(super) fn replace(&mut self, page: Page) {
        let (item, at) = (self.item(), self.position());
        self.page = Some(page);
        let rows = self.rows();
        let same = rows.iter().enumerate().filter(|(_, row)| item.is_some() && row.item == item);
        self.cursor = same.map(|(index, _)| index).min_by_key(|index| index.abs_diff(at)).or(Some(at));
    }

    fn item(&self) -> Option<Item> {
        self.rows().get(self.position())?.item.clone()
    }

    fn append(&mut self, text: String) {
        let rows = &mut self.page.get_or_insert_default().rows;
        rows.push(Row { text, item: None });
        if rows.len() > CONSOLE_LINES_MAX {
            let before = self.rows().len();
            self.page.get_or_insert_default().rows.drain(..CONSOLE_LINES_MAX / 10);
            let gone = before - self.rows().len();
            (self.cursor, self.offset) =
                (self.cursor.map(|at| at.saturating_sub(gone)), self.offset.saturating_sub(gone));
        }
    }

    fn move_to(&mut self, row: usize) {
        let last = self.rows().len().saturating_sub(1);
        self.cursor = (row < last || !self.view.is_stream()).then_some(row.min(last));
    }

    fn search_for(&mut self, change: impl FnOnce(&mut String)) {
        change(&mut self.search);
        (self.cursor, self.offset) = ((!self.view.is_stream()).then_some(0), 0);
    }
}
