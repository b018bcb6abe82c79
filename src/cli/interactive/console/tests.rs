//! Presses keys and reads the screen, without a terminal and without a cluster.

use mill_model::limits::CONSOLE_LINES_MAX;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::KeyCode;

use super::pages::{Action, Item, Page, Update};
use super::*;

fn services(console: &mut Console, names: &[&str]) {
    let items = names.iter().map(|name| Some(Item::Service(service(name))));
    console.update(Update::Page(Ok(Page::of_table(&format!("SERVICE\n{}", names.join("\n")), items, ""))));
}

fn service(name: &str) -> mill_model::Workload {
    mill_model::Workload { project: "shop".parse().unwrap(), name: name.parse().unwrap() }
}

/// Returns the effect of the last key.
fn press(console: &mut Console, keys: &str) -> Effect {
    let code = |key| match key {
        '\n' => KeyCode::Enter,
        '\x1b' => KeyCode::Esc,
        key => KeyCode::Char(key),
    };
    keys.chars().fold(Effect::None, |_, key| console.press(code(key).into()))
}

fn screen(console: &mut Console, width: u16, height: u16) -> String {
    let mut screen = ratatui::Terminal::new(TestBackend::new(width, height)).unwrap();
    screen.draw(|frame| draw::frame(frame, console, true)).unwrap();
    screen.backend().to_string()
}

#[test]
fn change_needs_a_yes_and_hits_the_row_that_was_chosen() {
    let mut console = Console::new(String::new(), View::List(Tab::Services));
    services(&mut console, &["db", "web"]);
    press(&mut console, "j");
    services(&mut console, &["api", "db", "web"]);
    for refusal in ["r\n", "rn", "r\x1b", "s\n", "s3\x1b"] {
        assert_eq!((press(&mut console, refusal), &console.prompt), (Effect::None, &None), "{refusal:?}");
    }
    assert_eq!(press(&mut console, "s1x2\n"), Effect::Run(Action::Scale(service("web"), 12)));
    press(&mut console, "/DB\nr");
    services(&mut console, &["db-2", "web"]);
    assert_eq!(press(&mut console, "y"), Effect::Run(Action::Restart(service("db"))));
}

#[test]
fn deploy_offers_only_the_action_that_the_cluster_would_accept() {
    let shop = service("web").project;
    let mut history = crate::tests::fixtures::history();
    let since = history[0].started_at;
    history[0].trials =
        vec![mill_api::deploys::Trial { service: service("web").name, is_canary: true, since, until: None }];
    let ids: Vec<_> = history.iter().map(|entry| entry.id).collect();
    let deploys =
        history.into_iter().map(|entry| mill_api::projects::ProjectDeploy { project: shop.clone(), entry });
    let items = ids.iter().map(|id| Some(Item::Deploy(shop.clone(), *id)));
    let page = Page::of_table("DEPLOY\ncanary\ncurrent\nfailed\nearlier", items, "")
        .with_deploys(&Vec::from_iter(deploys));
    let mut console = Console::new(String::new(), View::List(Tab::Deploys));
    console.update(Update::Page(Ok(page)));

    assert_eq!(press(&mut console, "by"), Effect::None);
    assert_eq!(press(&mut console, "py"), Effect::Run(Action::Promote(shop.clone(), ids[0])));
    for row in ["current", "failed"] {
        assert_eq!(
            (press(&mut console, "jby"), press(&mut console, "py")),
            (Effect::None, Effect::None),
            "{row}"
        );
        assert!(!screen(&mut console, 80, 24).contains("roll back"), "{row}");
    }
    assert_eq!(press(&mut console, "jby"), Effect::Run(Action::Rollback(shop, Some(ids[3]))));
}

#[test]
fn page_stays_and_is_marked_while_the_node_does_not_answer() {
    let mut console = Console::new(String::new(), View::List(Tab::Services));
    services(&mut console, &["web"]);
    console.update(Update::Page(Err("no daemon answers".to_owned())));
    let shown = screen(&mut console, 80, 24);
    assert!(shown.contains("web") && shown.contains("Not current: no daemon answers"), "{shown}");
    services(&mut console, &["web"]);
    assert!(!screen(&mut console, 80, 24).contains("Not current"));
}

#[test]
fn log_is_bounded_follows_its_end_and_stands_still_when_scrolled() {
    let mut console = Console::new(String::new(), View::Logs("web".to_owned()));
    let write = |console: &mut Console, lines: std::ops::Range<usize>| {
        lines.for_each(|number| drop(console.update(Update::Line(format!("line {number}.")))));
        screen(console, 80, 24)
    };
    assert!(write(&mut console, 0..4000).contains("line 3999."));
    press(&mut console, "k");
    let scrolled = write(&mut console, 4000..7000);
    assert!(
        scrolled.contains("line 3998.") && console.current.rows().len() <= CONSOLE_LINES_MAX,
        "{scrolled}"
    );
    press(&mut console, "G");
    assert!(write(&mut console, 7000..7001).contains("line 7000."));
}

#[test]
fn any_text_is_drawn_as_text_at_any_size() {
    let mut console = Console::new("\x1b]0;title\x07".to_owned(), View::Logs("web".to_owned()));
    for text in ["界".repeat(3000), String::new(), format!("\x1b[2J\r\ttab {} end", "word ".repeat(30))] {
        console.update(Update::Line(text));
    }
    for (width, height) in [(1, 1), (3, 6), (300, 100)] {
        assert!(!screen(&mut console, width, height).contains(['\x1b', '\x07', '\r', '\t']));
    }
    assert!(screen(&mut console, 80, 24).contains("word  end"));
}
