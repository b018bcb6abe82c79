//! Implements the `mill rebalance` command.

use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::rebalance::{Rebalance, RebalanceState, ReplicaMove};
use tokio::time::{Instant, sleep};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::signals::interrupted;
use crate::ui::{Align, Table, Terminal, Ui};

/// Interval for asking how far it is. A small container moves within a fifth of a second.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Rebalance replicas across nodes
///
/// Replicas move one at a time, and each stops only when its replacement is healthy. Services with a persistent volume
/// or `order="stop-first"` aren't moved. The cluster rebalances automatically 30 seconds after a node joins or returns,
/// unless you disabled this with `mill settings rebalance=off`.
#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// List the planned moves without making them
    #[arg(long, conflicts_with_all = ["stop", "detach"])]
    plan: bool,

    /// Stop rebalancing. Completed moves aren't undone
    #[arg(long, conflicts_with = "detach")]
    stop: bool,

    /// Don't wait for the operation to finish
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &RebalanceArgs) -> Result<(), CliError> {
    if args.plan {
        let now = api.rebalance().await?;
        return match ui.json {
            true => ui.answer(&now, |_, _| String::new()),
            false => ui.list(&now.next, "no replicas need to move", list),
        };
    }
    let begun = match args.stop {
        true => api.stop_rebalance().await?,
        false => api.begin_rebalance().await?,
    };
    if args.stop || args.detach {
        return match (ui.json, args.stop) {
            (true, _) => ui.answer(&begun, |_, _| String::new()),
            (false, true) => ui.say("rebalancing is stopped"),
            (false, false) => ui.say("replicas are being moved"),
        };
    }
    follow(ui, api).await
}

async fn follow(ui: &mut Ui<'_>, api: &Api) -> Result<(), CliError> {
    let (mut interrupted, mut said) = (std::pin::pin!(interrupted()), None);
    loop {
        let asked = Instant::now();
        match api.rebalance().await {
            Ok(now) if now.state != RebalanceState::Active => return end(ui, &now),
            Ok(now) => {
                let moving = now.moving.filter(|moving| moving.to.is_some());
                if let Some(moving) = moving.filter(|moving| said.as_ref() != Some(&moving.alloc)) {
                    ui.say(&describe(&moving))?;
                    said = Some(moving.alloc);
                }
            }
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        tokio::select! {
            // A cluster with many services takes a while to answer.
            () = sleep(LOOK_EVERY.max(asked.elapsed() * 3)) => {}
            () = &mut interrupted => {
                return Err(CliError::new(Exit::Interrupted, "replicas are still being moved")
                    .hint("`mill rebalance --stop` stops the rebalancing"));
            }
        }
    }
}

fn end(ui: &mut Ui<'_>, now: &Rebalance) -> Result<(), CliError> {
    let moved = match now.moved {
        0 => "no replica was moved".to_owned(),
        1 => "1 replica was moved".to_owned(),
        count => format!("{count} replicas were moved"),
    };
    match now.state {
        RebalanceState::Stopped => Err(CliError::new(Exit::Failed, format!("stopped: {moved}"))),
        RebalanceState::Failed => {
            Err(CliError::new(Exit::Failed, format!("not all replicas could be moved: {moved}"))
                .because(now.reason.clone().unwrap_or_default())
                .hint("`mill rebalance` continues with the others"))
        }
        _ if ui.json => ui.answer(now, |_, _| String::new()),
        _ => ui.say(&format!("the nodes are balanced: {moved}")),
    }
}

fn describe(moving: &ReplicaMove) -> String {
    let ReplicaMove { alloc, service, from, to } = moving;
    let to = to.as_ref().map(|to| format!(" to {to}")).unwrap_or_default();
    format!("{alloc} of {service} moves from {from}{to}")
}

fn list(moves: &[ReplicaMove], terminal: &Terminal) -> String {
    let mut table = Table::new(["ALLOC", "SERVICE", "FROM", "TO"].map(|head| (head, Align::Left)));
    for next in moves {
        let row = table.row().cell(next.alloc.to_string()).cell(next.service.to_string());
        row.cell(next.from.to_string()).cell(next.to.as_ref().map_or("-".to_owned(), ToString::to_string));
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn moves_are_listed_with_both_nodes() {
        golden::check("rebalance", &list(&fixtures::rebalance().next, &fixtures::terminal()));
    }
}
