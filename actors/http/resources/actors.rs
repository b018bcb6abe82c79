//! Both trees of actors, and restarting one by hand.

use mill_actors::kit::{ActorInfo, LifecycleState, RestartError};
use mill_api::actors::{self, Actor, ActorError, ActorStatus, Actors, Busy, RestartActor};
use mill_api::endpoint::EmptyAnswer;
use mill_api::{ApiError, Code};

use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(actors::GET, trees).serve(actors::RESTART, restart);
}

async fn trees(Call { server, .. }: Call) -> Answer<Actors> {
    both(&server).await
}

/// Both trees as they are now.
pub(super) async fn both(server: &Server) -> Result<Actors, ApiError> {
    let daemon = server.backend.daemon_actors().ok_or_else(starting)?;
    let (daemon, plane) = tokio::join!(daemon.tree(), server.backend.plane_actors());
    let (plane, plane_problem) = match plane {
        Ok(plane) => (Some(actor(plane)), None),
        Err(error) => (None, Some(error.reason.unwrap_or(error.message))),
    };
    Ok(Actors { node: server.node_name(), daemon: actor(daemon), plane, plane_problem })
}

async fn restart(
    Call { server, caller, .. }: Call,
    RestartActor { path }: RestartActor,
) -> Answer<EmptyAnswer> {
    // It changes nothing that is replicated, so this node's log is where it is written down.
    tracing::info!(token = %caller.name, %path, "actor restarted by hand");
    if path == "plane" || path.starts_with("plane/") {
        server.backend.restart_plane_actor(&path).await?;
        return Ok(EmptyAnswer {});
    }
    let daemon = server.backend.daemon_actors().ok_or_else(starting)?;
    let own = server.path.as_str();
    if own == path || own.strip_prefix(path.as_str()).is_some_and(|rest| rest.starts_with('/')) {
        // This answer would end with the actor that gives it, so it goes first.
        let farewell = server.timings.api_farewell;
        tokio::spawn(async move {
            tokio::time::sleep(farewell).await;
            if let Err(error) = daemon.restart(&path).await {
                tracing::warn!(%path, %error, "actor not restarted");
            }
        });
        return Ok(EmptyAnswer {});
    }
    daemon.restart(&path).await.map_err(|error| refused(&error))?;
    Ok(EmptyAnswer {})
}

fn starting() -> ApiError {
    ApiError::new(Code::Unavailable, "the daemon is starting").hint("try again in a moment")
}

/// Returns the API error for an actor that wasn't restarted.
pub(super) fn refused(error: &RestartError) -> ApiError {
    let (code, hint) = match error {
        RestartError::NoSuchActor { .. } => (Code::NotFound, "`mill actors` shows the paths"),
        RestartError::Stopping { .. } => (Code::Conflict, "`mill actors` shows whether it comes back"),
    };
    ApiError::new(code, error.to_string()).hint(hint)
}

fn actor(info: ActorInfo) -> Actor {
    Actor {
        path: info.path.as_str().to_owned(),
        kind: info.kind,
        status: match info.status {
            LifecycleState::Starting => ActorStatus::Starting,
            LifecycleState::Running => ActorStatus::Running,
            LifecycleState::Restarting => ActorStatus::Restarting,
            LifecycleState::Stopping => ActorStatus::Stopping,
            LifecycleState::Stopped => ActorStatus::Stopped,
        },
        mailbox_depth: info.mailbox_depth,
        handled: info.handled,
        rate: info.rate,
        p50_us: info.p50_us,
        p99_us: info.p99_us,
        restarts: info.restarts,
        last_error: info.last_error.map(|error| ActorError { text: error.text, at: error.at }),
        busy_with: info.busy_with.map(|busy| Busy { message: busy.message, for_ms: busy.for_ms }),
        observed: info.observed,
        children: info.children.into_iter().map(actor).collect(),
    }
}
