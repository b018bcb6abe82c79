//! Implements the `mill context` command.

use std::path::Path;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::connection;
use crate::connection::contexts::{self, Contexts};
use crate::connection::logins::{self, no_such};
use crate::error::CliError;
use crate::ui::{Align, Colour, Table, Terminal, Ui};

/// Manage contexts (saved cluster connections)
#[derive(Debug, Args)]
pub(crate) struct ContextArgs {
    #[command(subcommand)]
    command: Option<ContextCommand>,

    /// Print output as JSON
    #[arg(long, global = true, help_heading = "Output and connection")]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
enum ContextCommand {
    /// List contexts
    #[command(alias = "ls")]
    List,
    /// Set the current context
    #[command(alias = "switch")]
    Use {
        /// Name of the context
        name: String,
    },
    /// Show a context's cluster address and trusted CA
    Show {
        /// Name of the context (default: the current context)
        name: Option<String>,
    },
    /// Remove a context and its saved token
    #[command(alias = "rm", alias = "delete")]
    Remove {
        /// Name of the context
        name: String,
    },
}

/// A context, without its token.
#[derive(Debug, Serialize)]
struct ContextView {
    name: String,
    url: String,
    /// Other nodes, which are asked when that one doesn't answer.
    others: Vec<String>,
    /// SHA-256 of the CA's certificate.
    ca: String,
    in_use: bool,
}

pub(crate) fn run(ui: &mut Ui<'_>, args: &ContextArgs) -> Result<(), CliError> {
    on(ui, &contexts::path(&|name| std::env::var(name).ok())?, args)
}

fn on(ui: &mut Ui<'_>, path: &Path, args: &ContextArgs) -> Result<(), CliError> {
    let contexts = Contexts::load(path)?;
    match &args.command {
        None | Some(ContextCommand::List) => {
            ui.list(&all(&contexts), "no contexts; `mill login https://HOST:4400` creates one", list)
        }
        Some(ContextCommand::Use { name }) => {
            if !contexts.contexts.contains_key(name) {
                return Err(no_such(&contexts, name));
            }
            Contexts::change(path, |contexts| contexts.current = Some(name.clone()))?;
            ui.say(&format!("context `{name}` is in use"))?;
            connection::unheeded(name).map_or(Ok(()), |told| ui.say(&told))
        }
        Some(ContextCommand::Show { name }) => {
            let Some(name) = name.as_ref().or(contexts.current.as_ref()) else {
                return Err(CliError::usage("no context is in use")
                    .because(format!("{} names none", path.display()))
                    .hint("`mill context use NAME` selects a context, `mill login URL` creates one"));
            };
            let shown = all(&contexts).into_iter().find(|shown| shown.name == *name);
            ui.answer(&shown.ok_or_else(|| no_such(&contexts, name))?, show)
        }
        Some(ContextCommand::Remove { name }) => logins::forget(ui, path, Some(name)),
    }
}

fn all(contexts: &Contexts) -> Vec<ContextView> {
    let shown = contexts.contexts.iter().map(|(name, context)| ContextView {
        name: name.clone(),
        url: context.url.clone(),
        others: context.others.clone(),
        ca: context.token.ca.to_string(),
        in_use: contexts.current.as_ref() == Some(name),
    });
    shown.collect()
}

fn list(all: &[ContextView], terminal: &Terminal) -> String {
    let mut table = Table::new([("NAME", Align::Left), ("URL", Align::Left), ("IN USE", Align::Left)]);
    for shown in all {
        let row = table.row().cell(&shown.name).cell(&shown.url);
        row.painted(Colour::Green, if shown.in_use { "yes" } else { "" });
    }
    table.render(terminal)
}

fn show(shown: &ContextView, _: &Terminal) -> String {
    let ContextView { name, url, others, ca, in_use } = shown;
    let in_use = if *in_use { ", in use" } else { "" };
    let others = if others.is_empty() { String::new() } else { format!("Else: {}\n", others.join(", ")) };
    format!("Name: {name}{in_use}\nURL:  {url}\n{others}CA:   sha256 {ca}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::contexts::Context;
    use crate::tests::fixtures::Screen;
    use mill_api::Token;
    use mill_api::token::TokenKind;
    use mill_api::trust::Fingerprint;

    fn args(command: Option<ContextCommand>) -> ContextArgs {
        ContextArgs { command, json: false }
    }

    #[test]
    fn contexts_are_listed_chosen_and_shown_without_their_tokens() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("contexts.json");
        for (name, secret) in [("prod", 0xaa), ("test", 0xbb)] {
            let token = Token::new(TokenKind::Api, [secret; 20], Fingerprint::of(b"ca"));
            let context = Context::new(format!("https://{name}:4400"), token);
            Contexts::change(&path, |contexts| contexts.add(name, context)).unwrap();
        }
        let mut screen = Screen::default();
        on(&mut screen.ui(), &path, &args(Some(ContextCommand::Use { name: "prod".into() }))).unwrap();
        on(&mut screen.ui(), &path, &args(None)).unwrap();
        on(&mut screen.ui(), &path, &args(Some(ContextCommand::Show { name: None }))).unwrap();
        let shown = screen.data();
        assert!(shown.contains("prod  https://prod:4400  yes"), "{shown}");
        assert!(shown.contains("Name: prod, in use"), "{shown}");
        assert!(!shown.contains("aaaaaaaa") && !shown.contains("mill_t_"), "{shown}");
        for command in [
            ContextCommand::Use { name: "dev".into() },
            ContextCommand::Show { name: Some("dev".into()) },
            ContextCommand::Remove { name: "dev".into() },
        ] {
            let error = on(&mut screen.ui(), &path, &args(Some(command))).unwrap_err();
            assert_eq!(error.hint.as_deref(), Some("there are: prod, test"));
        }
        on(&mut screen.ui(), &path, &args(Some(ContextCommand::Remove { name: "prod".into() }))).unwrap();
        let error =
            on(&mut screen.ui(), &path, &args(Some(ContextCommand::Show { name: None }))).unwrap_err();
        assert!(error.hint.unwrap().contains("mill context use"));
    }
}
