//! Implements the `mill recover` command.

use std::fmt::Write as _;

use clap::Args;
use mill_api::recovery::{Quorum, Recovery, StateConflict};

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::machines::membership::{no_daemon, unanswered};
use crate::ui::{Terminal, Ui};

/// Recover from a permanent loss of quorum
///
/// A cluster accepts changes only while more than half of its voters are up. Containers keep running without a quorum.
/// If the lost nodes won't return, run this command as root on a surviving node to make it the only voter. It keeps its
/// copy of the projects, secrets, tokens and history. Nodes that do return receive its state.
///
/// After the leader was restored from a snapshot, run it on the node whose state you want to keep.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    args: &RecoverArgs,
) -> Result<(), CliError> {
    let api = invocation.api().map_err(no_daemon)?;
    let quorum = api.quorum().await.map_err(unanswered)?;
    if let Some(leader) = &quorum.leader {
        return Err(CliError::new(Exit::Failed, "the cluster needs no recovery")
            .because(format!("it has a leader, {leader}"))
            .hint("`mill remove NODE` removes a node that is permanently down"));
    }
    ui.say(&describe(&quorum))?;
    ui.confirm(&format!("Make {} the only voter?", quorum.node), args.yes)?;
    ui.answer(&api.recover().await.map_err(unanswered)?, render)
}

/// Describes what is lost, what the recovery does, and its risk.
fn describe(quorum: &Quorum) -> String {
    let here = &quorum.node;
    let loss = match &quorum.conflicts_with {
        Some(StateConflict { node, is_newer: true }) => format!(
            "{here} was restored to an earlier state. All later changes, which {node} has, will be lost: deploys, secrets \
             and the locations of volumes. To keep them, run this command on {node} instead."
        ),
        Some(StateConflict { node, is_newer: false }) => format!(
            "{node} was restored to an earlier state, and will get the state of {here}. Changes that only {node} has \
             accepted since will be lost."
        ),
        None => describe_lost_quorum(quorum),
    };
    loss + "\nA mirrored volume may continue with an older copy, and the newer one is then set aside. `mill status` shows \
            whether a volume needs a failover."
}

fn describe_lost_quorum(quorum: &Quorum) -> String {
    let (up, away) = (quorum.voters_that_are(true), quorum.voters_that_are(false));
    let up = if up.is_empty() { "none".to_owned() } else { up.join(", ") };
    let mut text = format!(
        "The cluster has no quorum: {} of {} voters are needed, and these are up: {up}.\n",
        quorum.needed(),
        quorum.voters.len()
    );
    if !away.is_empty() {
        text += &format!(
            "Writes that only {} had will be lost. Make sure that these machines are off or \
             unrecoverable: if they are running but unreachable from this one, you will have two clusters.\n",
            away.join(", ")
        );
    }
    text + "Containers keep running."
}

fn render(recovered: &Recovery, _: &Terminal) -> String {
    let mut text = format!("{} is the leader, and the cluster accepts changes again\n", recovered.node);
    if !recovered.away.is_empty() {
        let away: Vec<&str> = recovered.away.iter().map(|node| node.as_str()).collect();
        let _ = writeln!(
            text,
            "unreachable: {}; run `mill remove NODE` for each node that won't return, and `mill join` on new machines",
            away.join(", ")
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn what_is_lost_and_at_risk_is_said_before_the_question() {
        let text = describe(&fixtures::quorum());
        assert!(
            text.starts_with(
                "The cluster has no quorum: 2 of 3 voters are needed, and these are up: node-1."
            )
        );
        assert!(text.contains("Writes that only node-2, node-3 had will be lost."), "{text}");
    }
}
