//! Implements the `mill token` command.

mod grant;

use std::fmt::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::tokens::{CreateToken, CreatedToken, TokenInfo, scope};
use mill_model::{ProjectPattern, RoleName, TokenName};

use self::grant::GrantArgs;
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::ui::{Align, Colour, Table, Terminal, Ui, age, ahead};

/// Manage API tokens and join tokens
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create a token and print it once
    ///
    /// A viewer can read everything except secret values and access control data. A deployer can also change projects,
    /// read and write their secrets, and run commands in their containers. A project-scoped deployer can't see other
    /// projects. An admin has full access. A metrics token can only read `/v1/metrics`.
    ///
    /// Root on a node needs no token to run this command. Use that to regain access if the last admin token is lost.
    Create(Box<CreateArgs>),
    /// List tokens, without their secret values
    #[command(alias = "ls")]
    List(ListArgs),
    /// Revoke a token immediately
    ///
    /// Only root on a node can revoke the last admin token.
    #[command(alias = "rm", alias = "remove", alias = "delete")]
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Role of the token: viewer, deployer, admin or metrics
    #[arg(long, value_parser = parse_role, required_unless_present_any = ["join", "previews_of"])]
    role: Option<RoleName>,

    /// Create a join token and print the command to run on new nodes
    ///
    /// Treat the token like a root password: a machine that joins becomes a full member, receives the cluster's keys
    /// and can read every secret. By default, the token expires after a day.
    #[arg(long, conflicts_with_all = ["role", "projects", "GrantArgs"])]
    join: bool,

    /// Number of machines that can join with the token (default: unlimited)
    ///
    /// A machine that retries an interrupted join counts once.
    #[arg(long, value_name = "N", requires = "join", conflicts_with = "role", value_parser = clap::value_parser!(u32).range(1..))]
    uses: Option<u32>,

    /// Restrict a deployer token to this project, or to a pattern such as `notes-pr-*`. Can be repeated
    #[arg(long = "project", value_name = "PROJECT")]
    projects: Vec<ProjectPattern>,

    /// Token lifetime, such as `30d` or `12h` (default: no expiry, or one day for a join token)
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    expires: Option<Duration>,

    /// Token name for lists and the audit log (default: the role and a number)
    #[arg(long)]
    name: Option<TokenName>,
    #[command(flatten)]
    grant: GrantArgs,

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
    /// Token name or number from `mill token list`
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
        Some(RoleName::Join) => Err("use `--join` to create a join token".to_owned()),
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
            if ui.json {
                return ui.answer(&revoked, |_, _| String::new());
            }
            ui.say(&format!("token `{}` is revoked", revoked.name))?;
            if !revoked.auto_updates.is_empty() {
                ui.say("warning: it could set `auto-update` for these services, which still deploy what is pushed to their tags:")?;
            }
            revoked.auto_updates.iter().try_for_each(|service| ui.say(&format!("  {service}")))
        }
    }
}

async fn create(ui: &mut Ui<'_>, api: &Api, args: &CreateArgs) -> Result<(), CliError> {
    let role = args.role.unwrap_or(if args.join { RoleName::Join } else { RoleName::Deployer });
    let mut projects = args.projects.clone();
    let grant = args.grant.resolve(api, &mut projects).await?;
    if role != RoleName::Deployer && !projects.is_empty() {
        return Err(CliError::usage(format!("the {role} role can't be restricted to projects"))
            .because("only deployer tokens can be project-scoped")
            .hint("omit `--project`, or use `--role deployer`"));
    }
    let request = CreateToken {
        role,
        projects: (!projects.is_empty()).then(|| projects.iter().filter_map(ProjectPattern::exact).collect()),
        project_patterns: projects.iter().filter(|pattern| pattern.exact().is_none()).cloned().collect(),
        name: args.name.clone(),
        expires_in_ms: args.expires.map(|life| u64::try_from(life.as_millis()).unwrap_or(u64::MAX)),
        uses: args.uses,
        grant: (!grant.is_unlimited()).then_some(grant),
    };
    let made = api.create_token(&request).await?;
    ui.answer(&made, created)?;
    match (ui.json, args.join) {
        (true, _) => Ok(()),
        (false, true) => ui.say(
            "the token isn't shown again; run the join command as root on the new machine, and \
             enter the token at the prompt",
        ),
        (false, false) => ui.say("the token isn't shown again; use it with `mill login URL`"),
    }
}

fn created(made: &CreatedToken, _: &Terminal) -> String {
    let mut text = format!("Token: {}\nName:  {}, {}\n", made.token, made.info.name, may(&made.info));
    if let Some(end) = made.info.expires_at {
        let _ = writeln!(text, "Ends:  {end}");
    }
    if let Some(grant) = &made.info.grant {
        text.push_str(&grant::describe(grant));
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
            let scope = scope(Some(projects), &token.project_patterns);
            let projects: Vec<&str> = scope.iter().map(ProjectPattern::as_str).collect();
            let limits = if token.grant.is_some() { ", with limits" } else { "" };
            format!("{} of {}{limits}", token.role, projects.join(", "))
        }
    }
}

fn list(tokens: &[TokenInfo], terminal: &Terminal) -> String {
    let heads = ["ID", "NAME", "MAY", "MADE", "BY", "ENDS", "USED HERE"].map(|head| (head, Align::Left));
    let mut table = Table::new(heads).spare(&["ID", "BY", "MADE"]);
    for token in tokens {
        let row = table.row().cell(token.id.to_string()).cell(token.name.as_str()).cell(may(token));
        row.cell(age(token.created_at, terminal.now)).cell(&token.created_by);
        let ca_ends = token.ca_expires_at.filter(|end| token.expires_at.is_none_or(|own| *end < own));
        // The end of its CA doesn't revoke a token.
        let own = token.expires_at.map_or_else(|| "never".to_owned(), |end| ahead(end, terminal.now));
        match ca_ends {
            _ if token.expired => row.painted(Colour::Red, "expired"),
            Some(end) if end <= terminal.now => row.cell(format!("{own} (its CA has expired)")),
            Some(end) => row.cell(format!("{own} (its CA: {})", ahead(end, terminal.now))),
            None => row.cell(own),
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
    use crate::tests::{fixtures, golden};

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
