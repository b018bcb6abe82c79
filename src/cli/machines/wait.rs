//! Waits for a cluster to get into a state, and says what is missing meanwhile.

use std::time::Duration;

use mill_api::Api;
use mill_api::allocs::WorkloadKind;
use mill_api::services::Service;
use mill_api::status::Status;
use mill_model::NodeName;
use mill_model::availability::{FailureOutcome, Verdict};
use tokio::time::{Instant, sleep};

use super::selection::is_up;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, duration};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An obstacle that passes sooner isn't mentioned.
const MENTION_AFTER: Duration = Duration::from_secs(3);

/// The cluster must be healthy for this long. It exceeds the 3 s after which a silent node is down.
const HEALTHY_FOR: Duration = Duration::from_secs(5);

/// The reason for which a state isn't reached yet, if any.
pub(crate) type Obstacle = Option<String>;

/// Polls until `check` finds no obstacle. An unreachable cluster or machine counts as one.
pub(crate) async fn until(
    ui: &mut Ui<'_>,
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<Obstacle, CliError>,
) -> Result<(), CliError> {
    let begun = Instant::now();
    let (mut last, mut since, mut is_mentioned) = (String::new(), begun, false);
    loop {
        let obstacle = match check().await {
            Ok(None) => return Ok(()),
            Ok(Some(obstacle)) => obstacle,
            Err(error) if error.exit == Exit::Unreachable => error.in_a_line(),
            Err(error) => return Err(error),
        };
        if begun.elapsed() >= limit {
            return Err(CliError::new(Exit::Failed, format!("gave up waiting after {}", duration(limit)))
                .because(obstacle));
        }
        if obstacle != last {
            (last, since, is_mentioned) = (obstacle, Instant::now(), false);
        } else if !is_mentioned && !last.is_empty() && since.elapsed() >= MENTION_AFTER {
            ui.say(&format!("  waiting: {last}"))?;
            is_mentioned = true;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the cluster is as healthy as `before`, `also` finds nothing, and both stay so. Returns the new status.
pub(crate) async fn recovery(
    ui: &mut Ui<'_>,
    api: &Api,
    before: &Status,
    limit: Duration,
    also: impl Fn(&Status) -> Obstacle,
) -> Result<Status, CliError> {
    let (begun, mut latest, mut healthy_since) = (Instant::now(), before.clone(), None::<Instant>);
    let check = async || {
        let since = healthy_since.take();
        latest = api.status().await?;
        if let Some(obstacle) = also(&latest)
            .or_else(|| regression(before, &latest))
            .or_else(|| lost_availability(before, &latest))
        {
            return Ok(Some(obstacle));
        }
        let since = *healthy_since.insert(since.unwrap_or_else(Instant::now));
        let is_late = begun.elapsed() >= limit;
        Ok((since.elapsed() < HEALTHY_FOR)
            .then(|| if is_late { "the cluster doesn't stay healthy" } else { "" }.to_owned()))
    };
    until(ui, limit + HEALTHY_FOR, check).await?;
    Ok(latest)
}

/// Finds a project that doesn't survive the next node's reboot yet, as while its mirror catches up.
fn lost_availability(before: &Status, now: &Status) -> Obstacle {
    let survives = |verdict: &Verdict| verdict.required && verdict.outcome == FailureOutcome::Survives;
    let survived = |project| before.availability.iter().any(|old| old.project == project && survives(old));
    let verdict =
        now.availability.iter().find(|it| it.required && !survives(it) && survived(it.project.clone()))?;
    Some(format!("{}: {}", verdict.summary(), verdict.causes.first()?.reason))
}

/// Finds something that worked before and doesn't now. Earlier problems must not block maintenance.
pub(crate) fn regression(before: &Status, now: &Status) -> Obstacle {
    if now.leader.is_none() {
        return Some("the cluster has no leader".to_owned());
    }
    let was_up = |name: &NodeName| before.nodes.iter().any(|node| node.name == *name && is_up(node));
    if let Some(node) = now.nodes.iter().find(|node| !is_up(node) && was_up(&node.name)) {
        return Some(format!("{} is {}", node.name, node.state.as_str()));
    }
    let is_worse = |service: &&Service| {
        let old = before.services.iter().find(|old| old.workload == service.workload);
        service.kind == WorkloadKind::Service
            && old.is_some_and(|old| service.healthy < old.healthy.min(service.wanted))
    };
    let Service { workload, healthy, wanted, .. } = now.services.iter().find(is_worse)?;
    Some(format!("{workload} has {healthy} of {wanted} healthy replicas; see `mill why {workload}`"))
}

#[cfg(test)]
mod tests {
    use mill_api::nodes::NodeState;

    use super::*;
    use crate::tests::fixtures::{self, Screen};

    #[test]
    fn only_new_problems_are_regressions() {
        let status = |state, healthy, wanted| {
            let mut status = fixtures::status();
            status.nodes[0].state = state;
            status.services[0] =
                Service { kind: WorkloadKind::Service, healthy, wanted, ..status.services[0].clone() };
            status
        };
        let (good, degraded) = (status(NodeState::Ready, 3, 3), status(NodeState::Down, 1, 3));
        assert_eq!(regression(&degraded, &degraded), None);
        assert_eq!(regression(&good, &status(NodeState::Draining, 1, 1)), None, "it was scaled down");
        assert!(regression(&good, &degraded).unwrap().ends_with("is down"));
        assert!(regression(&good, &status(NodeState::Ready, 2, 3)).unwrap().contains("has 2 of 3 healthy"));
        assert!(regression(&good, &Status { leader: None, ..good.clone() }).unwrap().contains("no leader"));
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_obstacle_is_mentioned_once_and_is_the_cause_of_the_timeout() {
        let mut screen = Screen::default();
        let unreachable = async || Err(CliError::new(Exit::Unreachable, "no route"));
        let error = until(&mut screen.ui(), Duration::from_secs(20), unreachable).await.unwrap_err();
        assert_eq!((error.because[0].reason.as_str(), error.exit), ("no route", Exit::Failed));
        assert_eq!(screen.talk(), "  waiting: no route\n");
    }
}
