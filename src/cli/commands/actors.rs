//! Implements the `mill actors` command.

use clap::{Args, Subcommand};
use mill_api::actors::{Actor, Actors};
use mill_api::client::ClientError;
use mill_api::names::closest;
use mill_api::{Api, Code};
use mill_model::NodeName;
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::interactive::console;
use crate::ui::Ui;
use crate::ui::render::actors::render;

/// Show the live actor trees of a node
///
/// Lists the actors of the daemon and the data plane with their state, queued messages, messages per second, p99
/// latency, restarts, activity and last error. On a terminal, opens the actors page of `mill console`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ActorsArgs {
    #[command(subcommand)]
    action: Option<Action>,

    /// Print the trees once and exit
    #[arg(short = 'n', long)]
    once: bool,

    /// Print the trees once, with the state that each actor reports
    #[arg(short, long)]
    observed: bool,

    /// Target node (default: the connected node)
    #[arg(long, value_name = "NODE")]
    node: Option<NodeName>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    Restart(RestartArgs),
}

/// Restart an actor
///
/// This is safe: the supervisor starts the actor again, and the actor resumes its work as it does after a crash.
#[derive(Debug, Args)]
struct RestartArgs {
    /// Path of the actor as `mill actors` shows it, such as daemon/agent/images
    path: String,

    /// Target node (default: the connected node)
    #[arg(long, value_name = "NODE")]
    node: Option<NodeName>,

    #[command(flatten)]
    reach: ConnectionArgs,
}

/// The answer to a restart, for programs.
#[derive(Serialize)]
struct RestartAnswer<'a> {
    /// Path of the actor to restart.
    path: &'a str,
}

impl ActorsArgs {
    pub(crate) const fn reach(&self) -> &ConnectionArgs {
        match &self.action {
            Some(Action::Restart(args)) => &args.reach,
            None => &self.reach,
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &ActorsArgs) -> Result<(), CliError> {
    let of =
        |node: &Option<NodeName>| node.clone().map_or_else(|| api.clone(), |node| api.clone().of_node(node));
    if let Some(Action::Restart(restart)) = &args.action {
        restart_actor(&of(&restart.node), &restart.path).await?;
        return match ui.json {
            true => ui.answer(&RestartAnswer { path: &restart.path }, |_, _| String::new()),
            false => ui.say(&format!("restarted {}", restart.path)),
        };
    }
    let actors = of(&args.node).actors().await?;
    if !args.once && !args.observed && console::has_terminal(ui) {
        return console::show(ui, api, console::View::Actors(args.node.clone())).await;
    }
    ui.answer(&actors, |actors, terminal| render(actors, args.observed, terminal))
}

async fn restart_actor(api: &Api, path: &str) -> Result<(), CliError> {
    let Err(error) = api.restart_actor(path).await else { return Ok(()) };
    let is_unknown = matches!(&error, ClientError::Refused(refused) if refused.code == Code::NotFound);
    let error = CliError::from(error);
    if !is_unknown {
        return Err(error);
    }
    // Without the trees the error stands as it is.
    let similar = api.actors().await.map(|actors| similar(&actors, path)).unwrap_or_default();
    Err(match similar.is_empty() {
        true => error,
        false => error.hint(format!("did you mean {}?", similar.join(" or "))),
    })
}

/// The actors whose paths end like one that isn't there, or nearly so.
fn similar(actors: &Actors, typed: &str) -> Vec<String> {
    fn paths<'a>(actor: &'a Actor, into: &mut Vec<&'a str>) {
        into.push(&actor.path);
        actor.children.iter().for_each(|child| paths(child, into));
    }
    let mut all = vec![];
    std::iter::once(&actors.daemon).chain(&actors.plane).for_each(|root| paths(root, &mut all));
    if all.contains(&typed) {
        return vec![];
    }
    let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let near = closest(&name(typed), all.iter().map(|path| name(path)));
    let similar = all.iter().filter(|path| near.contains(&name(path)));
    similar.take(3).map(|path| format!("`{path}`")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn a_path_that_is_not_there_is_answered_with_those_that_end_alike() {
        let actors = fixtures::actors();
        for (typed, similar_ones) in [
            ("agent", vec!["`daemon/agent`"]),
            ("daemon/agnet", vec!["`daemon/agent`"]),
            ("daemon/agent", vec![]),
            ("nonsense", vec![]),
        ] {
            assert_eq!(similar(&actors, typed), similar_ones, "{typed}");
        }
    }
}
