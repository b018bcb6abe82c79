//! Prints the addresses at which a project's services are reached.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use mill_api::Api;
use mill_api::nodes::{Node, NodeState};
use mill_api::routes::PortStatus;
use mill_model::compose::Preview;
use mill_model::external_address::{external_addresses, is_http};
use mill_model::route::ANY_HOST;
use mill_model::{ProjectSpec, ServiceSpec, Timestamp};
use mill_project::Deployment;
use serde_json::json;

use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::{Ui, duration};

#[derive(Clone, Copy)]
pub(crate) enum Report {
    /// For a first deploy: all addresses, and the next steps.
    Full { took: Duration },
    /// For an update: the addresses for clients.
    Short,
}

/// Returns the addresses.
pub(crate) async fn show(
    ui: &mut Ui<'_>,
    api: &Api,
    deployment: &Deployment,
    closed: &[PortStatus],
    report: Report,
) -> Result<Vec<String>, CliError> {
    let spec = &deployment.spec;
    let nodes = api.nodes().await?;
    let node = |port: u16| {
        let is_closed = |name: &mill_model::NodeName| {
            closed.iter().any(|status| status.node == *name && status.port.number.get() == port)
        };
        let best =
            nodes.iter().min_by_key(|node| (node.state == NodeState::Down, is_closed(&node.name), node.id));
        best.map_or(Ipv4Addr::LOCALHOST.into(), Node::public_address)
    };
    let preview = recorded_preview(api, deployment).await?;
    let expires_at = preview.as_ref().and_then(|preview| preview.expires_at);
    let addresses: Vec<String> =
        spec.services.iter().flat_map(|service| external_addresses(service, node)).collect();
    if ui.json {
        print_json(ui, deployment, addresses.iter().cloned(), expires_at)?;
        return Ok(addresses);
    }
    match report {
        Report::Full { took } => print_all(ui, api, spec, node, took).await?,
        Report::Short if addresses.is_empty() => writeln!(ui.data, "{} is running", spec.name)?,
        Report::Short => writeln!(ui.data, "{} is running at {}", spec.name, addresses.join(" and "))?,
    }
    if let Some((at, preview)) = expires_at.zip(preview) {
        ui.say(&format!("unless it is deployed again, it is deleted with its data at {at}"))?;
        for volume in preview.kept_volumes {
            ui.say(&format!("the volume `{volume}` existed before the preview, and is kept then"))?;
        }
    }
    if matches!(report, Report::Full { .. }) {
        suggest_next_steps(ui, deployment)?;
    }
    Ok(addresses)
}

async fn print_all(
    ui: &mut Ui<'_>,
    api: &Api,
    spec: &ProjectSpec,
    node: impl Fn(u16) -> IpAddr,
    took: Duration,
) -> Result<(), CliError> {
    let deployed = api.services().await?;
    let width = spec.services.iter().map(|service| service.name.as_str().len()).max().unwrap_or_default();
    writeln!(ui.data, "\n{} is running (took {})", spec.name, duration(took))?;
    for service in &spec.services {
        let running = deployed
            .iter()
            .find(|other| other.workload.project == spec.name && other.workload.name == service.name);
        let bound =
            running.and_then(|running| running.endpoints.first()).map(|endpoint| endpoint.port.as_str());
        for (index, address) in of(service, &node, bound).iter().enumerate() {
            writeln!(ui.data, "  {:width$}  {address}", if index == 0 { service.name.as_str() } else { "" })?;
        }
    }
    Ok(())
}

fn suggest_next_steps(ui: &mut Ui<'_>, deployment: &Deployment) -> Result<(), CliError> {
    let spec = &deployment.spec;
    ui.say(&format!(
        "follow the logs with `mill logs -f project:{}`; stop the project with `mill down`",
        spec.name
    ))?;
    let has_name =
        spec.services.iter().flat_map(|service| &service.routes).any(|route| route.host != ANY_HOST);
    let is_website =
        |service: &&ServiceSpec| !service.routes.is_empty() || service.listen.iter().any(is_http);
    if !has_name
        && deployment.compose.is_some()
        && let Some(service) = spec.services.iter().find(is_website)
    {
        ui.say(&format!(
            "for a domain with HTTPS, run `mill up --domain {}=shop.example.com`",
            service.name
        ))?;
    }
    Ok(())
}

/// Returns a preview as the cluster has recorded it. `None` for an ordinary project.
pub(crate) async fn recorded_preview(
    api: &Api,
    deployment: &Deployment,
) -> Result<Option<Preview>, CliError> {
    if !deployment.is_preview() {
        return Ok(None);
    }
    let state = api.clone().consistent().project_state(&deployment.spec.name).await?;
    let Some(preview) = state.and_then(|state| state.origin?.preview) else {
        return Err(CliError::new(
            Exit::Failed,
            format!("{} is running, but won't expire", deployment.spec.name),
        )
        .because("the cluster failed to record that it is a preview")
        .hint("delete it with `mill down --purge`, and deploy it again"));
    };
    Ok(Some(preview))
}

/// Prints the last line of `mill up --json` for an environment. Its domain comes first among the URLs.
fn print_json(
    ui: &mut Ui<'_>,
    deployment: &Deployment,
    addresses: impl Iterator<Item = String>,
    expires_at: Option<Timestamp>,
) -> Result<(), CliError> {
    let domain = deployment.compose.as_ref().and_then(|project| project.conversion.domains.first());
    let mut urls: Vec<String> = addresses.filter(|address| address.contains("://")).collect();
    urls.sort_by_key(|url| domain.is_none_or(|domain| !url.ends_with(&format!("://{}", domain.host))));
    let summary = json!({
        "project": deployment.spec.name,
        "environment": deployment.environment().map(|environment| &environment.name),
        "url": urls.first(),
        "urls": urls,
        "expires_at": expires_at,
    });
    ui.line(&summary, |_, _| String::new())
}

/// `bound` is a port that the program listens on. `node` gives the address of a node that has opened a port.
fn of(service: &ServiceSpec, node: impl Fn(u16) -> IpAddr, bound: Option<&str>) -> Vec<String> {
    let mut ways = external_addresses(service, node);
    let port =
        service.container.ports.first().map(|port| port.number.to_string()).or(bound.map(str::to_owned));
    if ways.is_empty() {
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        ways.push(format!("{}{port}, from other services", service.name));
    }
    if service.container.options.network.is_host() {
        ways.push("its ports are open on its node's addresses, because it has the host network".to_owned());
    }
    ways
}

#[cfg(test)]
mod tests {
    use mill_config::Source;

    use super::*;

    #[test]
    fn each_way_to_a_service_is_written_as_a_client_types_it() {
        for (fields, addresses) in [
            ("route \"*\"", "http://10.0.0.1"),
            (
                "route \"a.test\" path=\"/api\"; route \"b.test\" https=\"off\"",
                "https://a.test/api http://b.test",
            ),
            ("listen 8080 port=80; listen 8443 port=443", "http://10.0.0.1:8080 https://10.0.0.1:8443"),
            (
                "listen 5432 address=\"127.0.0.1\"; listen 53 protocol=\"udp\"",
                "127.0.0.1:5432 10.0.0.1:53/udp",
            ),
            ("port 9000", "web:9000, from other services"),
            ("", "web:6379, from other services"),
            (
                "network \"host\"",
                "web:6379, from other services \
                 its ports are open on its node's addresses, because it has the host network",
            ),
        ] {
            let text = format!("service \"web\" {{ image \"a\"; {fields} }}");
            let spec = mill_config::parse(&Source { file: "", text: &text, default_project: Some("shop") })
                .unwrap()
                .spec;
            assert_eq!(of(&spec.services[0], |_| [10, 0, 0, 1].into(), Some("6379")).join(" "), addresses);
        }
    }
}
