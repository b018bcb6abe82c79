//! Implements the `mill notify` command.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mill_api::Api;
use mill_api::notify::{ADD, LIST, REMOVE, Receiver, ReceiverRequest, SmtpRequest, TEST};
use mill_api::secrets::Value;
use mill_model::SecretBox;
use mill_model::names::ReceiverName;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::secret_input::SecretSource;
use crate::ui::{Align, Colour, Table, Terminal, Ui};

const NONE: &str = "no receivers; `mill notify add https://…` adds one";

/// Send alerts to a webhook, Slack or email
///
/// Each problem shown by `mill console` is sent once with a hint, and again when it is resolved.
#[derive(Debug, Args)]
pub(crate) struct NotifyArgs {
    #[command(subcommand)]
    command: NotifyCommand,
}

#[derive(Debug, Subcommand)]
enum NotifyCommand {
    /// Add an alert receiver or change its address
    ///
    /// The address and password are stored as cluster secrets. For Slack: `mill notify add https://hooks.slack.com/…`.
    /// For email: `mill notify add mailto:ops@example.com --smtp smtp://mail.example.com --smtp-user mill`.
    Add(Box<AddArgs>),
    /// List alert receivers and delivery errors
    #[command(alias = "ls")]
    List(ConnectionArgs),
    /// Send a test message
    Test(TestArgs),
    /// Remove an alert receiver
    #[command(alias = "rm", alias = "delete")]
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
struct AddArgs {
    /// URL of a webhook, or `mailto:` with one or more addresses; `-` reads it from stdin
    url: String,

    /// Name of the receiver (default: its kind)
    #[arg(long)]
    name: Option<ReceiverName>,

    /// Use Slack's message format even if the URL isn't a Slack URL
    #[arg(long, conflicts_with = "smtp")]
    slack: bool,

    /// Request the URL every 30 seconds instead of sending alerts, so that Healthchecks or Uptime Kuma notices when the cluster is down
    #[arg(long, conflicts_with_all = ["smtp", "slack"])]
    heartbeat: bool,

    /// Mail server: `smtp://HOST[:587]` with STARTTLS, or `smtps://HOST[:465]`
    #[arg(long, value_name = "URL")]
    smtp: Option<String>,

    /// Sender address (default: the first recipient)
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    from: Option<String>,

    /// SMTP username
    #[arg(long, value_name = "USER", requires = "smtp")]
    smtp_user: Option<String>,

    /// Read the SMTP password from a file instead of prompting; `-` reads stdin [env: MILL_SMTP_PASSWORD]
    #[arg(long, value_name = "FILE", requires = "smtp_user")]
    password_file: Option<PathBuf>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct TestArgs {
    /// Receiver to test (default: all)
    receiver: Option<ReceiverName>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Args)]
struct RemoveArgs {
    /// Name of the receiver
    receiver: ReceiverName,

    #[command(flatten)]
    reach: ConnectionArgs,
}

impl NotifyArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.command {
            NotifyCommand::Add(args) => &args.reach,
            NotifyCommand::List(reach)
            | NotifyCommand::Test(TestArgs { reach, .. })
            | NotifyCommand::Remove(RemoveArgs { reach, .. }) => reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &NotifyArgs) -> Result<(), CliError> {
    match &args.command {
        NotifyCommand::Add(args) => {
            let added = api.call(ADD, &(), &request(ui, args)?).await?;
            ui.answer_with_hints(&added, |Receiver { name, description, .. }, _| {
                format!("{name}: {description}\n`mill notify test {name}` sends a test message\n")
            })
        }
        NotifyCommand::List(_) => ui.list(&api.call(LIST, &(), &()).await?, NONE, list),
        NotifyCommand::Test(args) => test(ui, api, args.receiver.clone()).await,
        NotifyCommand::Remove(RemoveArgs { receiver, .. }) => ui
            .answer_with_hints(&api.call(REMOVE, receiver, &()).await?, |_, _| {
                format!("{receiver} is removed\n")
            }),
    }
}

fn request(ui: &mut Ui<'_>, args: &AddArgs) -> Result<ReceiverRequest, CliError> {
    let value = |text: String| Value::new(SecretBox::new(text.into_bytes()));
    let url = match args.url.as_str() {
        "-" => {
            SecretSource { what: "address", file: Some(Path::new("-")), option: "-", variable: "" }.get(ui)?
        }
        url => url.to_owned(),
    };
    let (file, option, variable) = (args.password_file.as_deref(), "--password-file", "MILL_SMTP_PASSWORD");
    let source = SecretSource { what: "password for the mail server", file, option, variable };
    let password = args.smtp_user.as_ref().map(|_| source.get(ui).map(value)).transpose()?;
    let smtp =
        |server| SmtpRequest { server, from: args.from.clone(), user: args.smtp_user.clone(), password };
    Ok(ReceiverRequest {
        name: args.name.clone(),
        url: value(url),
        is_slack: args.slack,
        is_heartbeat: args.heartbeat,
        smtp: args.smtp.clone().map(smtp),
    })
}

async fn test(ui: &mut Ui<'_>, api: &Api, name: Option<ReceiverName>) -> Result<(), CliError> {
    let names = match name {
        Some(name) => vec![name],
        None => api.call(LIST, &(), &()).await?.into_iter().map(|receiver| receiver.name).collect(),
    };
    if names.is_empty() {
        return Err(CliError::new(Exit::Failed, "the cluster has no receivers")
            .hint("`mill notify add https://…` adds one"));
    }
    let tested = futures::future::try_join_all(names.iter().map(|name| api.call(TEST, name, &()))).await?;
    let failed: Vec<String> =
        tested.iter().filter_map(|it| Some(format!("{}: {}", it.name, it.trouble.as_ref()?))).collect();
    if failed.is_empty() || !ui.json {
        ui.answer_with_hints(&tested, |all, _| {
            all.iter()
                .filter(|it| it.trouble.is_none())
                .map(|it| it.name.to_string() + ": delivered\n")
                .collect()
        })?;
    }
    let error = CliError::new(Exit::Failed, "a test message can't be delivered")
        .hint("every node must reach it; `mill notify add --name NAME` gives it another address");
    if failed.is_empty() { Ok(()) } else { Err(failed.into_iter().fold(error, CliError::because)) }
}

fn list(all: &[Receiver], terminal: &Terminal) -> String {
    let mut table = Table::new([
        ("RECEIVER", Align::Left),
        ("ADDRESS", Align::Left),
        ("OPEN PROBLEMS", Align::Right),
        ("LAST DELIVERY FAILED", Align::Left),
    ]);
    for receiver in all {
        let row = table.row().cell(receiver.name.to_string()).cell(&receiver.description);
        row.cell(receiver.open_problems.to_string())
            .painted(Colour::Red, receiver.trouble.clone().unwrap_or_default());
    }
    table.render(terminal)
}
