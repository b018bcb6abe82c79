//! Prints an event as one line, in the colour of its kind.

use mill_api::events::Event;

use crate::ui::{Colour, Terminal, printable};

pub(crate) fn colour(event: &Event) -> Colour {
    let bad = ["fail", "lost", "crash", "unhealthy", "down", "behind", "discarded"]
        .iter()
        .any(|word| event.kind.contains(word));
    if bad { Colour::Red } else { Colour::Green }
}

pub(crate) fn render(event: &Event, terminal: &Terminal) -> String {
    let at = event.at.to_string();
    let kind = format!("{:<18}", event.kind);
    let subject = match (&event.alloc, &event.project, &event.service, &event.node) {
        (Some(alloc), ..) => alloc.to_string(),
        (_, Some(project), Some(service), _) => format!("{project}/{service}"),
        (_, Some(project), ..) => project.to_string(),
        (.., Some(node)) => node.to_string(),
        _ => "-".to_owned(),
    };
    format!(
        "{}  {}  {subject:<16}  {}",
        terminal.paint(Colour::Grey, &at),
        terminal.paint(colour(event), &kind),
        printable(&event.message)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn an_event_is_a_line() {
        let lines: Vec<String> =
            fixtures::events().iter().map(|event| render(event, &fixtures::terminal()) + "\n").collect();
        golden::check("events", &lines.concat());
    }
}
