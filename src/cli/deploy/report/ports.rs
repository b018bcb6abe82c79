//! Reports the published ports that nodes can't open.

use std::collections::BTreeSet;

use mill_api::routes::{PortState, PortStatus};
use mill_api::{Api, ClientError, Code};
use mill_model::ProjectSpec;
use mill_model::route::{ANY_HOST, PublishedPort};

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

const HTTPS_PORT: u16 = 443;

/// Failures that are shown. A range may have thousands.
const REASONS_MAX: usize = 50;

/// Fails if no node has opened a port. Otherwise warns of each node that couldn't, and returns those failures.
pub(crate) async fn check(
    ui: &mut Ui<'_>,
    api: &Api,
    spec: &ProjectSpec,
) -> Result<Vec<PortStatus>, CliError> {
    let mut all = match api.project_ports(&spec.name).await {
        // Older nodes don't have this route.
        Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => vec![],
        answer => answer?,
    };
    // A route without a host name has no certificate, and is served on port 80.
    if spec.services.iter().flat_map(|service| &service.routes).all(|route| route.host == ANY_HOST) {
        all.retain(|status| status.port.number.get() != HTTPS_PORT);
    }
    let (failed, others): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|status| status.state == PortState::Failed);
    let reasons = failed.iter().take(REASONS_MAX).map(|status| {
        format!(
            "{} can't open port {}: {}",
            status.node,
            status.port,
            status.reason.as_deref().unwrap_or("no reason given")
        )
    });
    let is_open = |status: &PortStatus| {
        others.iter().any(|other| other.port == status.port && other.state == PortState::Open)
    };
    if let Some(closed) = failed.iter().find(|status| !is_open(status)) {
        let error = CliError::new(
            Exit::Failed,
            format!("{} is deployed, but port {} isn't open", spec.name, closed.port),
        )
        .hint("publish another port, or stop the process that uses this one; the node then opens it automatically");
        return Err(reasons.fold(error, CliError::because));
    }
    if let Some(published) =
        spec.services.iter().flat_map(|service| &service.listen).find(|it| is_nowhere(it, &others))
    {
        let message = format!("{} is deployed, but port {} isn't open", spec.name, published.label());
        return Err(CliError::new(Exit::Failed, message)
            .because(format!("no node has the address {}", published.only_at().unwrap_or_default()))
            .hint("correct the address, or add it to a node; the port then works at once"));
    }
    for reason in reasons {
        ui.say(&format!("warning: {reason}"))?;
    }
    warn_of_firewalls(ui, spec, &others)?;
    Ok(failed)
}

/// Names the first port of a range only, and none that is published at particular addresses.
fn warn_of_firewalls(ui: &mut Ui<'_>, spec: &ProjectSpec, statuses: &[PortStatus]) -> Result<(), CliError> {
    let published = spec.services.iter().flat_map(|service| &service.listen);
    let unnamed: BTreeSet<_> = published
        .flat_map(|range| range.ports().skip(range.only_at().is_none().into()).map(|(at, _)| at))
        .collect();
    let blocked = statuses
        .iter()
        .filter(|status| !unnamed.contains(&status.port))
        .filter_map(|status| Some((status, status.missing_rule.as_ref()?)));
    for (PortStatus { node, port, .. }, command) in blocked.take(REASONS_MAX) {
        ui.say(&format!(
            "warning: the firewall of {node} has no rule for port {port}; to open it, run `{command}` there"
        ))?;
    }
    Ok(())
}

/// Returns true if all nodes have answered that they lack a port's addresses.
fn is_nowhere(published: &PublishedPort, statuses: &[PortStatus]) -> bool {
    let mut own = statuses.iter().filter(|status| status.port == published.at).peekable();
    own.peek().is_some() && own.all(|status| status.state == PortState::Elsewhere)
}
