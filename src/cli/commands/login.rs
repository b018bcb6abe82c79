//! `mill login`, `mill logout`

use std::path::PathBuf;

use clap::Args;
use mill_api::client::Address;
use mill_api::token::TokenKind;
use mill_api::tokens::Whoami;
use mill_api::{ClientError, Token};
use serde::Serialize;

use crate::connection;
use crate::connection::contexts::{self, Context, Contexts};
use crate::connection::logins::{self, forget};
use crate::connection::shell::Shell;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::secret_input::SecretSource;
use crate::ui::{Terminal, Ui};

/// Log in to a cluster and make it the current context
///
/// Prompts for a token without echoing it. The token contains the fingerprint of the cluster CA, which verifies the
/// server's identity. It is saved in a file that only you can read. The other nodes' addresses are saved too, as
/// fallbacks for when URL is unreachable.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// Address of the cluster's API: `https://10.0.0.1:4400`, or `ssh://USER@HOST` if only SSH is open
    url: String,

    /// Name of the context (default: the node's name)
    #[arg(long, value_name = "CONTEXT")]
    name: Option<String>,

    /// Read the token from a file; `-` reads stdin [env: MILL_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// Print output as JSON
    #[arg(long, help_heading = "Output and connection")]
    pub(crate) json: bool,
}

/// Log out of a cluster, removing its context and saved token
#[derive(Debug, Args)]
pub(crate) struct LogoutArgs {
    /// Name of the context (default: the current context)
    name: Option<String>,

    /// Print output as JSON
    #[arg(long, help_heading = "Output and connection")]
    pub(crate) json: bool,
}

/// Result of a login: the identity and the cluster.
#[derive(Debug, Serialize)]
struct LoggedIn {
    context: String,
    url: String,
    #[serde(flatten)]
    who: Whoami,
}

pub(crate) async fn login(ui: &mut Ui<'_>, args: &LoginArgs) -> Result<(), CliError> {
    let address: Address = args.url.parse().map_err(|wrong: mill_api::client::AddressError| {
        CliError::usage("invalid address").source(&wrong).hint("`mill login https://10.0.0.1:4400`")
    })?;
    // Found out first: a token that can't be kept is better not typed.
    let path = contexts::path(&|name| std::env::var(name).ok())?;
    let contexts = Contexts::load(&path)?;
    let url = address.to_string();
    if let Some(name) = &args.name {
        logins::check_name(name)?;
        if contexts.contexts.get(name).is_some_and(|other| !other.is_at(&url)) {
            return Err(CliError::usage(format!("context `{name}` belongs to another cluster"))
                .because("the context has a different address")
                .hint(format!("choose another name, or remove the context with `mill logout {name}`")));
        }
    }
    let (option, variable) = ("--token-file", "MILL_TOKEN");
    let wanted = SecretSource { what: "token", file: args.token_file.as_deref(), option, variable };
    let mut token = token(&wanted.get(ui)?)?;
    let api = connection::remote::connect(address, &token, &Shell::of_process())?;
    let who = api.whoami().await.map_err(|error| not_let_in(error, &url))?;
    let name = args.name.clone().unwrap_or_else(|| who.node.clone());
    // The cluster's CA may be another by now, and the one that the token carries trusted for a while only.
    token.ca = who.ca.unwrap_or(token.ca);
    let mut context = Context::new(url.clone(), token);
    // Who may not see them has one node to ask.
    context.learn(&api.nodes().await.unwrap_or_default());
    let context = Contexts::change(&path, |contexts| contexts.add(&name, context))?;
    let unheeded = connection::unheeded(&context);
    ui.answer(&LoggedIn { context, url, who }, render)?;
    unheeded.map_or(Ok(()), |told| ui.say(&told))
}

/// A token as it was typed.
fn token(text: &str) -> Result<Token, CliError> {
    let token: Token = text.parse().map_err(|wrong: mill_api::token::TokenError| {
        CliError::usage("the token can't be used")
            .source(&wrong)
            .hint("check that you copied the whole token")
    })?;
    match token.kind {
        TokenKind::Api => Ok(token),
        TokenKind::Join => Err(CliError::usage("the token can't be used")
            .because("it is a join token, which can only add nodes")
            .hint("create an API token with `mill token create`, as root on a node")),
    }
}

/// Nothing is kept of a login that failed.
fn not_let_in(error: ClientError, url: &str) -> CliError {
    let mut error = CliError::from(error);
    if error.exit == Exit::Refused {
        error.message = format!("not logged in to {url}: {}", error.message);
    }
    error
}

fn render(logged_in: &LoggedIn, _: &Terminal) -> String {
    let LoggedIn { context, url, who } = logged_in;
    let scope = mill_api::tokens::scope(who.projects.as_ref(), &who.project_patterns);
    let projects: Vec<&str> = scope.iter().map(mill_model::ProjectPattern::as_str).collect();
    let of = if projects.is_empty() { String::new() } else { format!(" of {}", projects.join(", ")) };
    let end = who.expires_at.map_or_else(String::new, |end| format!(", until {end}"));
    format!("logged in to {url} as `{}`, {}{of}{end}; context `{context}` is in use\n", who.name, who.role)
}

pub(crate) fn logout(ui: &mut Ui<'_>, args: &LogoutArgs) -> Result<(), CliError> {
    let path = contexts::path(&|name| std::env::var(name).ok())?;
    forget(ui, &path, args.name.as_deref())
}

#[cfg(test)]
mod tests {
    use mill_api::trust::Fingerprint;

    use super::*;
    use crate::tests::fixtures::Screen;

    fn context(url: &str) -> Context {
        Context::new(url.into(), Token::new(TokenKind::Api, [7; 20], Fingerprint::of(b"ca")))
    }

    #[test]
    fn only_a_whole_token_for_people_is_taken() {
        let good = context("x").token;
        assert_eq!(token(&good.to_string()).unwrap(), good);
        let join = Token::new(TokenKind::Join, [7; 20], good.ca).to_string();
        for bad in ["", "mill_t_12", "hunter2", &join] {
            let error = token(bad).unwrap_err();
            assert_eq!(error.exit, Exit::Usage);
            assert!(!format!("{error:?}").contains("hunter2"));
        }
    }

    #[test]
    fn who_logs_out_of_the_cluster_in_use_uses_none() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("contexts.json");
        for name in ["a", "b"] {
            let context = context(&format!("https://{name}:4400"));
            Contexts::change(&path, |contexts| contexts.add(name, context)).unwrap();
        }
        let mut screen = Screen::default();
        forget(&mut screen.ui(), &path, None).unwrap();
        let left = Contexts::load(&path).unwrap();
        assert_eq!((left.current, left.contexts.len()), (None, 1));
        assert!(screen.talk().contains("`b` is removed"));
        assert_eq!(forget(&mut screen.ui(), &path, None).unwrap_err().exit, Exit::Usage);
        let error = forget(&mut screen.ui(), &path, Some("c")).unwrap_err();
        assert!(error.hint.unwrap().contains("there are: a"));
        forget(&mut screen.ui(), &path, Some("a")).unwrap();
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default());
    }
}
