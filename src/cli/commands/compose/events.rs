//! Implements the `mill compose events` command.

use std::pin::pin;

use clap::Args;
use mill_api::allocs::AllocQuery;
use mill_api::client::StreamEvent;
use mill_api::events::Kind;
use serde_json::json;

use super::Target;
use super::containers::exit_code;
use crate::error::CliError;
use crate::ui::signals::interrupted;
use crate::ui::{Ui, reader_gone};

/// Docker's names for the events of a container.
const ACTIONS: [(Kind, &str); 8] = [
    (Kind::AllocPlaced, "create"),
    (Kind::AllocRunning, "start"),
    (Kind::AllocHealthy, "health_status: healthy"),
    (Kind::AllocUnhealthy, "health_status: unhealthy"),
    (Kind::AllocStopping, "kill"),
    (Kind::AllocWaiting, "die"),
    (Kind::AllocStopped, "die"),
    (Kind::AllocFailed, "die"),
];

/// Follow the events of the project's containers
#[derive(Debug, Args)]
pub(super) struct EventsArgs {
    /// Show only those of these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn run(ui: &mut Ui<'_>, target: &Target<'_>, args: &EventsArgs) -> Result<(), CliError> {
    let named = target.names(&args.services)?;
    let api = target.invocation.api()?;
    let mut stream = api.follow_events(api.events(None).await?.last().map(|event| event.id)).await?;
    let mut interrupted = pin!(interrupted());
    let mut gone = pin!(reader_gone());
    loop {
        let next = tokio::select! {
            next = stream.next() => next?,
            () = &mut interrupted => return Ok(()),
            () = &mut gone => return Ok(()),
        };
        let event = match next {
            StreamEvent::Item(event) => event,
            StreamEvent::Lost { .. } => {
                ui.say("connection lost; reconnecting")?;
                continue;
            }
            StreamEvent::Reset(reset) => {
                ui.say(&reset.message)?;
                continue;
            }
            StreamEvent::End => return Ok(()),
        };
        let Some((_, action)) = ACTIONS.iter().find(|(kind, _)| kind.as_str() == event.kind) else {
            continue;
        };
        let is_named = named.is_empty() || event.service.as_ref().is_some_and(|name| named.contains(name));
        if !is_named || event.project.as_ref() != Some(&target.project) {
            continue;
        }

        let allocs =
            api.allocs(&AllocQuery { project: event.project, service: event.service, all: true }).await?;
        let Some(alloc) =
            allocs.iter().find(|it| Some(&it.id) == event.alloc.as_ref() && it.one_off.is_none())
        else {
            continue;
        };
        let mut attributes = vec![("name", target.container_name(alloc))];
        if *action == "die" {
            attributes.push(("exitCode", exit_code(alloc).to_string()));
        }
        let listed: Vec<String> = attributes.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let row = json!({
            "time": event.at.to_string(),
            "type": "container",
            "action": action,
            "id": alloc.id,
            "service": target.key(&alloc.workload.name),
            "attributes": serde_json::Value::from_iter(attributes),
        });
        ui.line(&row, |_, _| {
            format!("{} container {action} {} ({})", event.at, alloc.id, listed.join(", "))
        })?;
    }
}
