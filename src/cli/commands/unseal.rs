//! Implements the `mill unseal` command.

use std::path::PathBuf;

use clap::Args;
use mill_api::seal::{GET, SPLIT, SealStatus, SplitRequest, UNSEAL, UnsealRequest};
use mill_api::secrets::Value;
use mill_api::{Api, ClientError, Code};
use mill_model::{SecretBox, ShareScheme};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::membership::shares;
use crate::ui::secret_input::SecretSource;
use crate::ui::{Ui, hidden};

/// Beginning of a share, in either case.
const PREFIX: &str = "mill-share1";

/// Unseal a node with shares of the root key
///
/// A cluster created with `mill init --seal` is sealed after all of its nodes have been off at the same time. The node
/// collects shares until it has enough, so several people can each enter one. It then unseals the other nodes. Exits
/// with 1 if the node is still sealed.
#[derive(Debug, Args)]
pub(crate) struct UnsealArgs {
    /// Read shares from a file instead of prompting; `-` reads stdin [env: MILL_SHARES]
    #[arg(long, value_name = "FILE")]
    shares_file: Option<PathBuf>,

    /// Generate new shares instead: 3/5 prints five, of which three are needed. Requires root on an unsealed node.
    /// Earlier shares stay valid
    #[arg(long, value_name = "NEEDED/SHARES", conflicts_with = "shares_file")]
    split: Option<ShareScheme>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &UnsealArgs) -> Result<(), CliError> {
    if let Some(scheme) = args.split {
        return ui.answer(&api.call(SPLIT, &(), &SplitRequest { scheme }).await?, |it, _| shares(&it.shares));
    }
    let mut status = api.call(GET, &(), &()).await?;
    let source = SecretSource {
        what: "share",
        file: args.shares_file.as_deref(),
        option: "--shares-file",
        variable: "MILL_SHARES",
    };
    if status.sealed
        && source.file.is_none()
        && ui.asks.is_some()
        && std::env::var_os(source.variable).is_none()
    {
        status = ask(ui, api, status).await?;
    } else if status.sealed {
        let text = SecretBox::new(source.get(ui)?);
        // The file may be all that `mill init` printed.
        let words = text.expose().split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let found: Vec<&str> = words.filter(|word| word.to_ascii_lowercase().starts_with(PREFIX)).collect();
        found.first().ok_or_else(|| {
            CliError::usage("no share was given").hint(format!("each begins with `{PREFIX}`"))
        })?;
        for share in found {
            status = give(api, share.as_bytes()).await?;
        }
    }
    if status.sealed {
        return Err(CliError::new(Exit::Failed, format!("{} is still sealed", status.node))
            .because(format!("it holds {}", progress(&status)))
            .hint("enter more shares with `mill unseal` on the same node; it discards them if its daemon restarts"));
    }
    ui.answer(&status, |status, _| format!("{} is unsealed\n", status.node))
}

/// Asks for shares until there are enough, or the line is empty.
async fn ask(ui: &mut Ui<'_>, api: &Api, mut status: SealStatus) -> Result<SealStatus, CliError> {
    while status.sealed {
        ui.say(&format!("{} holds {}; enter an empty line to stop", status.node, progress(&status)))?;
        let line = hidden::ask(ui, "Share: ")?;
        if line.expose().trim_ascii().is_empty() {
            break;
        }
        match give(api, line.expose()).await {
            Ok(now) => status = now,
            Err(ClientError::Refused(error)) if error.code == Code::BadRequest => {
                ui.say(error.reason.as_deref().unwrap_or(&error.message))?;
                status = api.call(GET, &(), &()).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(status)
}

async fn give(api: &Api, share: &[u8]) -> Result<SealStatus, ClientError> {
    api.call(UNSEAL, &(), &UnsealRequest { share: Value::new(SecretBox::new(share.to_vec())) }).await
}

fn progress(status: &SealStatus) -> String {
    status.needed.map_or_else(
        || "no share".to_owned(),
        |needed| format!("{} of the {needed} shares that it needs", status.given),
    )
}
