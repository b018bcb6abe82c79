//! Implements the commands `mill compose top` and `images`.

use clap::Args;
use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_api::client::ExecEvent;
use mill_api::exec::{ExecAsk, ExecTold};
use mill_compose::hook_owner;
use mill_model::ImageRef;
use serde_json::{Value, json};

use super::containers::{Containers, definition, service_of, state};
use super::{Target, template};
use crate::error::CliError;
use crate::exit::Exit;
use crate::interactive::exec::failed;
use crate::ui::{Ui, image, printable};

/// Runs in the container, from the node's BusyBox.
const PS: [&str; 4] = ["busybox", "ps", "-o", "user,pid,ppid,tty,rss,args"];

/// The beginning of the processes with which Mill runs a command, such as `PS`.
const EXEC_HELPER: &str = "/dev/mill/init exec-";

/// Enough for the 4,096 processes that a container may have by default.
const PS_BYTES_MAX: usize = 8 << 20;

const TOP_TABLE: &str = "{{.Service}}\t{{.#}}\t{{.UID}}\t{{.PID}}\t{{.PPID}}\t{{.TTY}}\t{{.RSS}}\t{{.CMD}}";

const IMAGES_TABLE: &str = "{{.ContainerName}}\t{{.Repository}}\t{{.Tag}}\t{{.ID}}";

/// List the processes of running containers
#[derive(Debug, Args)]
pub(super) struct TopArgs {
    /// List only those of these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// List the images of the project's containers
#[derive(Debug, Args)]
pub(super) struct ImagesArgs {
    /// List only those of these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Print only their digests
    #[arg(short, long)]
    quiet: bool,

    /// Output format
    #[arg(long, default_value = "table", value_parser = ["table", "json"])]
    format: String,
}

pub(super) async fn top(ui: &mut Ui<'_>, target: &Target<'_>, args: &TopArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let named = target.names(&args.services)?;
    let Containers { current, one_offs, .. } = Containers::of(&api, &target.project).await?;
    let is_listed =
        |alloc: &&Alloc| state(alloc) == "running" && (named.is_empty() || named.contains(service_of(alloc)));

    let mut rows = vec![];
    for alloc in current.iter().chain(&one_offs).filter(is_listed) {
        for line in processes(&api, alloc).await?.lines().skip(1).map(printable) {
            let words: Vec<&str> = line.split_whitespace().collect();
            if let [user, pid, parent, tty, memory, command @ ..] = words.as_slice()
                && !command.ends_with(&PS)
                && !command.join(" ").starts_with(EXEC_HELPER)
            {
                rows.push(json!({
                    "Service": target.key(service_of(alloc)),
                    "#": alloc.index + 1,
                    "UID": user,
                    "PID": pid,
                    "PPID": parent,
                    "TTY": tty,
                    "RSS": memory,
                    "CMD": command.join(" "),
                }));
            }
        }
    }
    Ok(write!(ui.data, "{}", template::render(if ui.json { "json" } else { "table" }, TOP_TABLE, &rows)?)?)
}

pub(super) async fn images(ui: &mut Ui<'_>, target: &Target<'_>, args: &ImagesArgs) -> Result<(), CliError> {
    let named = target.names(&args.services)?;
    let Containers { spec, current, created, .. } =
        Containers::of(&target.invocation.api()?, &target.project).await?;
    let replicas =
        current.iter().map(|it| (&it.workload.name, it.index)).chain(created.iter().map(|name| (name, 0)));

    let mut rows = vec![];
    let mut digests = vec![];
    for (service, index) in replicas
        .filter(|(name, _)| named.contains(name) || named.is_empty() && hook_owner(name.as_str()).is_none())
    {
        let Some(used) = definition(spec.as_ref(), service).map(|it| &it.image) else { continue };
        digests.extend(
            used.digest
                .iter()
                .map(|digest| format!("{}\n", digest.hex()))
                .find(|line| !digests.contains(line)),
        );
        rows.push(json!({
            "ContainerName": target.replica_name(service, index),
            "Repository": image(&ImageRef { tag: None, digest: None, ..used.clone() }),
            "Tag": used.tag.as_deref().unwrap_or("<none>"),
            "ID": used.digest,
        }));
    }
    let text = match args.format.as_str() {
        _ if args.quiet => digests.concat(),
        "table" if !ui.json => template::render("table", IMAGES_TABLE, &rows)?,
        _ => format!("{}\n", Value::from(rows)),
    };
    Ok(write!(ui.data, "{text}")?)
}

async fn processes(api: &Api, alloc: &Alloc) -> Result<String, CliError> {
    let mut exec = api.debug(alloc.id.as_str()).await?;
    exec.ask(&ExecAsk::Begin { command: PS.map(str::to_owned).into(), terminal: None }).await?;
    let mut output = vec![];
    while output.len() < PS_BYTES_MAX {
        match exec.next().await? {
            ExecEvent::Output(bytes) | ExecEvent::Errors(bytes) => {
                output.extend_from_slice(&bytes);
                // The session may have ended already, which the next event tells.
                let _ = exec.ask(&ExecAsk::Read { bytes: bytes.len() }).await;
            }
            ExecEvent::Told(ExecTold::Ended { code: 0 }) => {
                return Ok(String::from_utf8_lossy(&output).into_owned());
            }
            ExecEvent::Told(ExecTold::Ended { .. }) => break,
            ExecEvent::Told(ExecTold::Failed { error, .. }) => return Err(failed(error, None)),
            ExecEvent::Told(_) => {}
        }
    }
    Err(CliError::new(Exit::Failed, format!("the processes of {} can't be listed", alloc.id))
        .hint(format!("try `mill debug {} ps`", alloc.id)))
}
