//! Proposes safe choices for a deploy from a terminal, and reminds the user of them in later deploys.
//!
//! # Why
//! A Compose file is usually written for a laptop. Its ports, its override file and its `.env` are harmless there.

use std::collections::BTreeSet;

use mill_api::Api;
use mill_compose::{MountKind, Variables};
use mill_model::choices::{DeployChoices, ServicePort};
use mill_model::route::ANY_HOST;

use crate::deployment::Deployment;
use crate::error::ProjectError;
use crate::finding::{Finding, FindingKind};

/// Values that the summary shows, because they tell a file for development and can't be passwords.
const SWITCHES: [&str; 9] = ["0", "1", "true", "false", "on", "off", "debug", "dev", "development"];

/// The choices that a user has yet to confirm.
#[derive(Default)]
pub(crate) struct Proposal {
    /// All choices, with those of earlier deploys. `None` if nothing is proposed.
    pub(crate) choices: Option<DeployChoices>,
    closed_ports: BTreeSet<ServicePort>,
    /// The values of `.env` that the cluster is to store.
    pub(crate) variables: Variables,
}

impl Proposal {
    /// Makes the safe choices for a deploy. After the first one, they close only new database ports.
    pub(crate) async fn make(api: &Api, deployment: &Deployment) -> Result<Self, ProjectError> {
        let (Some(mut choices), Some(project)) = (deployment.choices().cloned(), &deployment.compose) else {
            return Ok(Self::default());
        };
        let spec = &deployment.spec;
        let mut proposal = Self { closed_ports: choices.unconfirmed_ports(spec), ..Self::default() };

        let has_domain =
            spec.services.iter().flat_map(|service| &service.routes).any(|route| route.host != ANY_HOST);
        let is_website = |port: &ServicePort| {
            ServicePort::all(spec).any(|(own, published)| own == *port && published.at.is_web())
        };
        proposal
            .closed_ports
            .retain(|port| port.is_database() || deployment.is_proposal && has_domain && !is_website(port));
        if !deployment.is_proposal && !proposal.closed_ports.is_empty() {
            for served in api
                .ports()
                .await?
                .iter()
                .filter(|served| served.service.project == spec.name && !served.listen.loopback)
            {
                proposal.closed_ports.remove(&ServicePort::of(&served.service.name, &served.listen));
            }
        }
        choices.closed_ports.extend(proposal.closed_ports.iter().cloned());

        if deployment.is_proposal && deployment.reads_default_env_file {
            let local = project.model.local_variables();
            proposal.variables = local
                .values
                .clone()
                .into_iter()
                .filter(|(name, _)| !local.overridden.contains(name))
                .collect();
            choices.skips_env_file = true;
        }
        Ok(Self { choices: Some(choices), ..proposal })
    }

    pub(crate) fn finding(&self, deployment: &Deployment) -> Option<Finding> {
        if deployment.is_proposal {
            let message =
                format!("first deploy of {}; the cluster remembers these choices:", deployment.spec.name);
            let rows = self.summary(deployment).into_iter().filter(|(_, text)| !text.is_empty());
            let details = rows.map(|(subject, text)| format!("{subject:<11}{text}")).collect();
            return Some(Finding { details, ..Finding::new(FindingKind::SafeChoices, message) });
        }
        let message = format!("new database ports stay closed: {}", list(&self.closed_ports));
        (!self.closed_ports.is_empty()).then(|| Finding::new(FindingKind::SafeChoices, message))
    }

    fn summary(&self, deployment: &Deployment) -> [(&'static str, String); 7] {
        let project = deployment.compose.as_ref();
        let mounts = |kind| {
            list(
                project
                    .iter()
                    .flat_map(|it| &it.conversion.local_mounts)
                    .filter(|mount| mount.kind == kind)
                    .map(|mount| &mount.source),
            )
        };
        let variables = self.variables.iter().map(|(name, value)| variable(name, value));
        let with_note =
            |text: String, note: &str| if text.is_empty() { text } else { format!("{text} ({note})") };
        [
            ("public", public(deployment)),
            ("closed", with_note(list(&deployment.closed_ports), "only other services reach them")),
            ("files", list(project.iter().flat_map(|it| it.model.file_names()))),
            (
                "left out",
                list(deployment.skipped_override.iter().filter_map(|path| Some(path.file_name()?.display()))),
            ),
            ("uploaded", with_note(mounts(MountKind::Content), "with each deploy")),
            ("copied", with_note(mounts(MountKind::Data), "once, into a volume")),
            ("variables", with_note(list(variables), "stored in the cluster; later deploys don't read .env")),
        ]
    }
}

/// Names the local files that reach the cluster unasked, and the parts of them that have no effect.
pub(crate) fn reminders(deployment: &Deployment) -> Vec<Finding> {
    let Some(project) = &deployment.compose else { return vec![] };
    let mut findings = vec![];
    let is_from_server =
        |name: &str| project.server_files.as_ref().is_some_and(|it| it.required.contains(name));
    if let Some(name) = deployment.remote_override.as_ref().and_then(|path| path.file_name())
        && !is_from_server(&name.to_string_lossy())
    {
        let message = format!(
            "{} is deployed to a remote cluster; to leave it out, pass `-f {}` or define an environment",
            name.display(),
            deployment.request.file
        );
        findings.push(Finding::new(FindingKind::Warning, message));
    }
    if !deployment.is_proposal && !deployment.closed_ports.is_empty() {
        let message =
            format!("not published: {}; `--open-port` changes that", list(&deployment.closed_ports));
        findings.push(Finding::new(FindingKind::Note, message));
    }

    let local = project.model.local_variables();
    let unused = if local.is_skipped { list(local.values.keys()) } else { list(&local.overridden) };
    if !unused.is_empty() {
        let message = format!("the cluster's variables apply, not your local values of {unused}");
        findings.push(
            Finding::new(FindingKind::Warning, message)
                .hint("to deploy one, run `mill env set NAME=VALUE` first"),
        );
    }
    findings
}

/// Returns the name of a variable, with its value if that can't be a password.
pub(crate) fn variable(name: &str, value: &str) -> String {
    if SWITCHES.contains(&value.to_lowercase().as_str()) {
        format!("{name}={value}")
    } else {
        name.to_owned()
    }
}

fn public(deployment: &Deployment) -> String {
    let mut ways = vec![];
    for service in &deployment.spec.services {
        let routes =
            service.routes.iter().map(|route| format!("{}{}", route.host, route.path.trim_end_matches('/')));
        let ports =
            service.listen.iter().filter(|port| !port.loopback).map(|port| format!("port {}", port.label()));
        ways.extend(routes.chain(ports).map(|way| format!("{way} ({})", service.name)));
    }
    if ways.is_empty() { "nothing".to_owned() } else { list(ways) }
}

pub(crate) fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
