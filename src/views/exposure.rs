//! Finds the ports and routes that are probably open by mistake.

use mill_api::plan::{self, WarningCode};
use mill_api::status::Alarm;
use mill_fsm::Cluster;
use mill_fsm::level::CHOICES;
use mill_model::ProjectSpec;
use mill_model::choices::{DeployChoices, ServicePort};

use crate::plan::Notes;
use crate::warnings::Warning;

pub fn note_databases(choices: &DeployChoices, target: &ProjectSpec, notes: &mut Notes) {
    for port in choices.unconfirmed_ports(target).into_iter().filter(ServicePort::is_database) {
        let message = format!("its database port {} is published on every node, to anyone", port.port);
        let hint = format!(
            "other services don't need that: add `--close-port {port}`, or confirm it with `--open-port {port}`"
        );
        notes.entry(port.service).or_default().push(plan::Warning::new(WarningCode::Exposed, message, hint));
    }
}

/// Covers only Compose projects. A `listen` in a config file was written for a cluster.
pub(crate) fn public_databases(cluster: &Cluster) -> Vec<Warning> {
    if cluster.level < CHOICES {
        return vec![];
    }
    let mut warnings = vec![];
    for project in cluster.origins.keys().filter_map(|name| cluster.projects.get(name)) {
        let ports = cluster.choices(&project.name).unconfirmed_ports(&project.spec());
        for port in ports.into_iter().filter(ServicePort::is_database) {
            let subject = format!("{}/{port}", project.name);
            let detail = format!(": {subject}; deploy it with `--close-port {port}` or `--open-port {port}`");
            warnings.push(Warning::new(Alarm::PublicDatabase, &subject, detail).in_project(&project.name));
        }
    }
    warnings
}
