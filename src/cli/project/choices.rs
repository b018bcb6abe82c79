//! Proposes safe choices for a deploy from a terminal, and reminds the user of them in later deploys.
//!
//! # Why
//! A Compose file is usually written for a laptop. Its ports, its override file and its `.env` are harmless there.

use std::collections::BTreeSet;

use mill_api::Api;
use mill_api::plan::Warning;
use mill_compose::{MountKind, Variables};
use mill_model::choices::ServicePort;
use mill_model::route::ANY_HOST;

use crate::config_file::Deployment;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::{escape, follow, variables};

/// Values that the summary shows, because they tell a file for development and can't be passwords.
const SWITCHES: [&str; 9] = ["0", "1", "true", "false", "on", "off", "debug", "dev", "development"];

/// The choices that a user has yet to confirm.
#[derive(Default)]
pub(super) struct Proposal {
    closed_ports: BTreeSet<ServicePort>,
    variables: Variables,
}

impl Proposal {
    /// Applies the safe choices to a deploy. After the first one, they close only new database ports.
    pub(super) async fn make(
        api: &Api,
        deployment: &mut Deployment,
        stores_variables: bool,
    ) -> Result<Self, CliError> {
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

        if deployment.is_proposal && stores_variables {
            let local = project.model.local_variables();
            proposal.variables = local
                .values
                .clone()
                .into_iter()
                .filter(|(name, _)| !local.overridden.contains(name))
                .collect();
            choices.skips_env_file = true;
        }
        deployment.choose(choices);
        Ok(proposal)
    }

    /// Asks one question. Enter accepts the proposal, but no risk.
    pub(super) fn confirm(
        &self,
        ui: &mut Ui<'_>,
        deployment: &Deployment,
        risks: &[Warning],
    ) -> Result<(), CliError> {
        if deployment.is_proposal {
            ui.say(&format!(
                "first deploy of {}; the cluster remembers these choices:",
                deployment.spec.name
            ))?;
            for (subject, text) in self.summary(deployment).iter().filter(|(_, text)| !text.is_empty()) {
                ui.say(&format!("  {subject:<11}{}", escape::line(text)))?;
            }
        } else if !self.closed_ports.is_empty() {
            ui.say(&format!("new database ports stay closed: {}", list(&self.closed_ports)))?;
        }

        if !risks.is_empty() {
            follow::say_warnings(ui, risks)?;
            return ui.confirm("Deploy anyway?", false);
        }
        if (deployment.is_proposal || !self.closed_ports.is_empty()) && !ui.offer("Deploy?")? {
            return Err(CliError::new(Exit::Refused, "nothing was deployed").hint(
                "`--open-port SERVICE:PORT` publishes a port, `-f` names the files, and `--env-file` uses variables without storing them",
            ));
        }
        Ok(())
    }

    pub(super) async fn store_variables(&self, api: &Api, deployment: &Deployment) -> Result<(), CliError> {
        if self.variables.is_empty() {
            return Ok(());
        }
        let add = |stored: &mut Variables| {
            for (name, value) in &self.variables {
                stored.entry(name.clone()).or_insert_with(|| value.clone());
            }
            Ok(())
        };
        variables::change(api, &deployment.spec.name, add).await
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
        let variables = self.variables.iter().map(|(name, value)| {
            if SWITCHES.contains(&value.to_lowercase().as_str()) {
                format!("{name}={value}")
            } else {
                name.clone()
            }
        });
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

/// Names the parts of the local files that have no effect.
pub(crate) fn remind(ui: &mut Ui<'_>, deployment: &Deployment) -> Result<(), CliError> {
    let Some(project) = &deployment.compose else { return Ok(()) };
    if !deployment.is_proposal && !deployment.closed_ports.is_empty() {
        ui.say(&format!("not published: {}; `--open-port` changes that", list(&deployment.closed_ports)))?;
    }

    let local = project.model.local_variables();
    let unused = if local.is_skipped { list(local.values.keys()) } else { list(&local.overridden) };
    if !unused.is_empty() {
        ui.say(&format!(
            "warning: the cluster's variables apply, not your local values of {}",
            escape::line(&unused)
        ))?;
        ui.say("   hint: to deploy one, run `mill env set NAME=VALUE` first")?;
    }
    Ok(())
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

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
