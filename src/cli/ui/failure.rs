//! Writes an error: as text for people, and as JSON for programs.

use std::fmt::Write as _;

use mill_compose::{Findings, Texts};
use mill_config::{Diagnostics, RenderOptions};
use serde::Serialize;

use super::hints::Scope;
use super::style::{Colour, Terminal, printable};
use crate::error::CliError;

impl CliError {
    /// As people read it: complaints drawn, then `error:`, `because:` and `hint:`.
    pub(crate) fn render(&self, terminal: &Terminal) -> String {
        let mut text = String::new();
        if let Some(config) = &self.config {
            let _ = writeln!(text, "{}", draw_in(&config.complaints, &config.texts, terminal));
        }
        let _ = writeln!(text, "{} {}", terminal.paint(Colour::Red, "error:"), printable(&self.message));
        for because in &self.because {
            let _ = writeln!(
                text,
                "{} {}",
                terminal.paint(Colour::Yellow, "because:"),
                printable(&because.reason)
            );
            for line in &because.log_tail {
                let _ = writeln!(text, "    {} {}", terminal.paint(Colour::Grey, "|"), printable(line));
            }
        }
        if let Some(hint) = &self.hint {
            let _ = writeln!(
                text,
                "{} {}",
                terminal.paint(Colour::Cyan, "hint:"),
                printable(&terminal.scope.qualify(hint))
            );
        }
        text
    }

    /// For programs: one object on a line of its own.
    pub(crate) fn json(&self, scope: &Scope) -> String {
        #[derive(Serialize)]
        struct ErrorObject<'a> {
            exit_code: u8,
            #[serde(flatten)]
            error: &'a CliError,
        }
        let shown = ErrorObject { exit_code: self.exit.code(), error: self };
        let mut object = serde_json::json!({ "error": shown });
        if let Some(serde_json::Value::String(hint)) = object.pointer_mut("/error/hint") {
            *hint = scope.qualify(hint);
        }
        object.to_string()
    }
}

/// Draws complaints with the lines that they are about.
pub(crate) fn draw(findings: &Findings, terminal: &Terminal) -> String {
    draw_in(&findings.diagnostics, &findings.texts, terminal)
}

fn draw_in(complaints: &Diagnostics, texts: &Texts, terminal: &Terminal) -> String {
    let columns = terminal.width.unwrap_or(RenderOptions::default().columns);
    complaints.render_in(
        &|file| texts.get(file).map_or("", String::as_str),
        RenderOptions { color: terminal.colour, columns },
    )
}

#[cfg(test)]
mod tests {
    use mill_api::{ApiError, ClientError, Code};

    use super::*;
    use crate::error::Because;
    use crate::exit::Exit;

    fn refused() -> CliError {
        let error = ApiError::new(Code::Conflict, "shop is being deployed").because("#13 is at work");
        ClientError::Refused(Box::new(error.hint("wait for it, or `--replace` it"))).into()
    }

    #[test]
    fn interruption_names_the_steps_that_were_left_out() {
        let detached = CliError::new(Exit::Interrupted, "detached").hint("follow it");
        assert_eq!(
            detached
                .if_interrupted("no data was deleted")
                .if_interrupted("nothing was deployed")
                .render(&Terminal::plain()),
            "error: detached\nbecause: no data was deleted\nbecause: nothing was deployed\n\
             hint: follow it; to do the rest, repeat the command\n"
        );
        assert_eq!(refused().if_interrupted("no data was deleted").hint, refused().hint);
    }

    #[test]
    fn an_error_says_what_why_and_what_to_do() {
        let text = refused().render(&Terminal::plain());
        assert_eq!(
            text,
            "error: shop is being deployed\nbecause: #13 is at work\nhint: wait for it, or `--replace` it\n"
        );
        assert_eq!(
            refused().json(&Scope::NONE),
            r##"{"error":{"because":[{"reason":"#13 is at work"}],"exit_code":4,"hint":"wait for it, or `--replace` it","message":"shop is being deployed"}}"##
        );
    }

    #[test]
    fn what_a_container_wrote_can_not_paint_the_terminal() {
        let mut error = CliError::new(Exit::Failed, "it failed");
        error.because.push(Because { reason: "so".into(), log_tail: vec!["\x1b[2Jboom\u{7}\tx".into()] });
        assert_eq!(error.render(&Terminal::plain()), "error: it failed\nbecause: so\n    | boom\tx\n");
    }
}
