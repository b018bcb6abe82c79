//! Settles which of a Compose file's published ports a deploy leaves closed.

use std::collections::BTreeSet;

use clap::Args;
use mill_api::names::in_mill;
use mill_api::{Api, ClientError, Code};
use mill_model::ProjectName;
use mill_model::choices::{ServicePort, ServicePortError};
use mill_project::Deployment;

use crate::connection::invocation::Invocation;
use crate::error::CliError;

#[derive(Debug, Clone, Default, Args)]
pub(super) struct PortArgs {
    /// Don't publish this container port of a Compose service. Can be repeated; later deploys keep it closed
    #[arg(long = "close-port", value_name = "SERVICE:PORT", value_parser = parse)]
    closed: Vec<ServicePort>,
    /// Publish a port that an earlier deploy has closed, or confirm a public database port. Can be repeated
    #[arg(long = "open-port", value_name = "SERVICE:PORT", value_parser = parse)]
    opened: Vec<ServicePort>,
}

impl PortArgs {
    /// Puts the recorded choices into the request, with the changes of these options.
    pub(super) async fn apply(
        &self,
        invocation: &Invocation,
        deployment: &mut Deployment,
    ) -> Result<(), CliError> {
        let model = deployment.compose.as_ref().map(|project| &project.model);
        let Some((model, mut choices)) = model.zip(model.and_then(|model| model.deployed().choices.clone()))
        else {
            if self.closed.is_empty() && self.opened.is_empty() {
                return Ok(());
            }
            return Err(CliError::usage("`--close-port` and `--open-port` can't be used here")
                .because("they need a Compose file, and a cluster whose nodes all have Mill 0.3")
                .hint("change the ports in the file"));
        };
        let published: BTreeSet<ServicePort> =
            ServicePort::all(&deployment.spec).map(|(port, _)| port).collect();
        self.check(&published)?;

        if let Some(production) = model.production().filter(|_| !published.is_empty()) {
            let taken = ports_of_production(&invocation.api()?, production, deployment).await?;
            choices.closed_ports.extend(&taken - &choices.open_ports);
        }
        choices.closed_ports.retain(|port| !self.opened.contains(port));
        choices.closed_ports.extend(self.closed.iter().cloned());
        choices.open_ports.retain(|port| !self.closed.contains(port));
        choices.open_ports.extend(self.opened.iter().cloned());
        deployment.choose(choices);
        Ok(())
    }

    fn check(&self, published: &BTreeSet<ServicePort>) -> Result<(), CliError> {
        if let Some(both) = self.closed.iter().find(|port| self.opened.contains(port)) {
            return Err(CliError::usage(format!("{both} is both opened and closed"))
                .hint("remove one of the two options"));
        }
        let Some(unknown) = self.closed.iter().chain(&self.opened).find(|port| !published.contains(port))
        else {
            return Ok(());
        };
        let known: Vec<String> = published.iter().map(ToString::to_string).collect();
        let hint = if known.is_empty() {
            "check the service's `ports`".to_owned()
        } else {
            format!("name one of: {}", known.join(", "))
        };
        Err(CliError::usage(format!("{unknown} isn't a published port of this deploy")).hint(hint))
    }
}

/// Returns the new ports of another environment that production has published, or has closed.
async fn ports_of_production(
    api: &Api,
    production: &ProjectName,
    deployment: &Deployment,
) -> Result<BTreeSet<ServicePort>, CliError> {
    let closed = match api.project_state(production).await {
        // Such a token can't publish a new port either.
        Err(ClientError::Refused(refusal)) if refusal.code == Code::Forbidden => return Ok(BTreeSet::new()),
        state => state?.and_then(|state| state.choices).unwrap_or_default().closed_ports,
    };
    let served = api.ports().await?;
    let taken = ServicePort::all(&deployment.spec).filter(|(port, published)| {
        match served.iter().find(|other| other.listen.at == published.at) {
            Some(other) if other.service.project == deployment.spec.name => false,
            Some(other) if other.service.project == *production => true,
            _ => closed.contains(port),
        }
    });
    Ok(taken.map(|(port, _)| port).collect())
}

fn parse(text: &str) -> Result<ServicePort, ServicePortError> {
    let (service, port) = text.split_once(':').ok_or(ServicePortError)?;
    format!("{}:{port}", in_mill(service)).parse()
}
