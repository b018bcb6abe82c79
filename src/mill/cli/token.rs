//! Implements the `mill token` command.

use std::fmt::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::tokens::{CreateToken, CreatedToken, TokenInfo};
use mill_model::{ProjectName, RoleName, TokenName};

use super::connection::ConnectionArgs;
use super::error::CliError;
use super::ui::{Align, Colour, Table, Terminal, Ui, age, ahead};

/// Make, list and revoke the tokens that open the API
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Make a token, which is shown this once
    ///
    /// A viewer sees everything but secrets' values and who may do what. A deployer also changes projects, sets and gets
    /// their secrets and runs programs in their containers: all projects, or those that are named, and then sees no
    /// others. An admin may everything. A token for metrics opens `/v1/metrics` alone.
    ///
    /// As root on a node no token is needed to make one: that is the way back in when the last admin token is lost.
    Create(CreateArgs),
    /// List the tokens, without what proves them
    #[command(alias = "ls")]
    List(ListArgs),
    /// Revoke a token: from then on it is good for nothing
    ///
    /// The last admin token can only be revoked as root on a node.
    #[command(alias = "rm", alias = "remove", alias = "delete")]
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Role of the token: viewer, deployer, admin or metrics
    #[arg(long, value_parser = parse_role, required_unless_present = "join")]
    role: Option<RoleName>,

    /// Make a join token, and say what to type on the machines that join
    ///
    /// Treat it like a root password: a machine that joins becomes a full member. It gets the cluster's keys, and can read
    /// every secret. The token lives for a day by default.
    #[arg(long, conflicts_with_all = ["role", "projects"])]
    join: bool,

    /// Number of machines that may join with it; any number by default
    ///
    /// A machine that joins again after an interruption is counted once.
    #[arg(long, value_name = "N", requires = "join", conflicts_with = "role", value_parser = clap::value_parser!(u32).range(1..))]
    uses: Option<u32>,

    /// Hold a deployer to this project; give it again for more
    #[arg(long = "project", value_name = "PROJECT")]
    projects: Vec<ProjectName>,

    /// Lifetime: `30d`, `12h`; until it is revoked by default, a day for a join token
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    expires: Option<Duration>,

    /// Name of the token in lists and in the audit log; its role and a number by default
    #[arg(long)]
    name: Option<TokenName>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct RevokeArgs {
    /// Its name or number, as `mill token list` shows them
    token: String,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl TokenArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            TokenCommand::Create(args) => &args.reach,
            TokenCommand::List(args) => &args.reach,
            TokenCommand::Revoke(args) => &args.reach,
        }
    }
}

fn parse_role(text: &str) -> Result<RoleName, String> {
    let found = RoleName::ALL.into_iter().find(|role| role.as_str() == text);
    match found {
        Some(RoleName::Join) => Err("`--join` makes a token for machines".to_owned()),
        Some(role) => Ok(role),
        None => Err("a role is viewer, deployer, admin or metrics".to_owned()),
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &TokenArgs) -> Result<(), CliError> {
    match &args.command {
        TokenCommand::Create(args) => create(ui, api, args).await,
        TokenCommand::List(_) => ui.answer(&api.tokens().await?, |tokens, terminal| list(tokens, terminal)),
        TokenCommand::Revoke(args) => {
            let revoked = api.revoke_token(&args.token).await?;
            match ui.json {
                true => ui.answer(&revoked, |_, _| String::new()),
                false => ui.say(&format!("token `{}` is revoked", revoked.name)),
            }
        }
    }
}

async fn create(ui: &mut Ui<'_>, api: &Api, args: &CreateArgs) -> Result<(), CliError> {
    // Without a role it is one for machines: clap asks for one of both.
    let role = args.role.unwrap_or(RoleName::Join);
    if role != RoleName::Deployer && !args.projects.is_empty() {
        return Err(CliError::usage(format!("a {role} can't be held to projects"))
            .because("only deployers are")
            .hint("leave `--project` away, or make it `--role deployer`"));
    }
    let request = CreateToken {
        role,
        projects: Some(args.projects.iter().cloned().collect()).filter(|_| !args.projects.is_empty()),
        name: args.name.clone(),
        expires_in_ms: args.expires.map(|life| u64::try_from(life.as_millis()).unwrap_or(u64::MAX)),
        uses: args.uses,
    };
    let made = api.create_token(&request).await?;
    ui.answer(&made, created)?;
    match (ui.json, args.join) {
        (true, _) => Ok(()),
        (false, true) => ui.say(
            "it isn't shown again; type the last line on the other machine, as root: it asks for the token",
        ),
        (false, false) => ui.say("it isn't shown again; `mill login URL` takes it"),
    }
}

fn created(made: &CreatedToken, _: &Terminal) -> String {
    let mut text = format!("Token: {}\nName:  {}, {}\n", made.token, made.info.name, may(&made.info));
    if let Some(end) = made.info.expires_at {
        let _ = writeln!(text, "Ends:  {end}");
    }
    if let Some(address) = &made.join_at {
        // Printed without the token, which `mill join` asks for: other users of that machine could read it there.
        let _ = writeln!(text, "Join:  mill join {address}");
    }
    text
}

/// Describes the permissions of a token in words.
pub(crate) fn may(token: &TokenInfo) -> String {
    match (&token.projects, token.uses_left) {
        (None, None) => token.role.to_string(),
        (None, Some(0)) => format!("{}, used up", token.role),
        (None, Some(1)) => format!("{}, 1 use left", token.role),
        (None, Some(uses)) => format!("{}, {uses} uses left", token.role),
        (Some(projects), _) => {
            let projects: Vec<&str> = projects.iter().map(ProjectName::as_str).collect();
            format!("{} of {}", token.role, projects.join(", "))
        }
    }
}

fn list(tokens: &[TokenInfo], terminal: &Terminal) -> String {
    let heads = ["ID", "NAME", "MAY", "MADE", "BY", "ENDS", "USED HERE"].map(|head| (head, Align::Left));
    let mut table = Table::new(heads).spare(&["ID", "BY", "MADE"]);
    for token in tokens {
        let row = table.row().cell(token.id.to_string()).cell(token.name.as_str()).cell(may(token));
        row.cell(age(token.created_at, terminal.now)).cell(&token.created_by);
        match token.expires_at {
            _ if token.expired => row.painted(Colour::Red, "expired"),
            Some(end) => row.cell(ahead(end, terminal.now)),
            None => row.cell("never"),
        };
        match &token.last_used {
            Some(used) => row.cell(format!("{} from {}", age(used.at, terminal.now), used.from)),
            None => row.cell("-"),
        };
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{fixtures, golden};

    #[test]
    fn tokens_are_shown_with_what_they_may_and_when_they_were_used() {
        golden::check("tokens", &list(&fixtures::tokens(), &fixtures::terminal()));
        golden::check("token_created", &created(&fixtures::created_token(), &fixtures::terminal()));
        golden::check("token_join", &created(&fixtures::join_token(), &fixtures::terminal()));
    }

    #[test]
    fn role_is_one_of_four_words() {
        assert_eq!(parse_role("deployer"), Ok(RoleName::Deployer));
        assert!(parse_role("root").unwrap_err().contains("viewer, deployer, admin or metrics"));
        assert!(parse_role("join").unwrap_err().contains("--join"));
    }
}
