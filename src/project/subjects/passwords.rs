//! Finds the passwords that a deploy would take away from services.

use mill_model::ProjectSpec;

use crate::deployment::Deployment;
use crate::finding::{Finding, FindingKind};

/// A password's line was removed from the env file, or this machine's `env_file` has never had it.
pub(crate) fn findings(deployment: &Deployment, deployed: Option<&ProjectSpec>) -> Vec<Finding> {
    let Some(project) = &deployment.compose else { return vec![] };
    let finding = |message: String, name: &str| {
        let hint = format!("`mill secret get {}/{name}` still shows its last value", deployment.spec.name);
        Finding::new(FindingKind::PasswordRemoved, message).hint(hint)
    };

    let removed = project.model.removed_passwords();
    let mut findings: Vec<Finding> = removed
        .iter()
        .map(|name| finding(format!("{name} was removed from the env file, so this deploy unsets it"), name))
        .collect();

    let absent = &project.model.absent_passwords() - &removed;
    for (service, new, _) in deployment.spec.workloads() {
        let before =
            deployed.into_iter().flat_map(ProjectSpec::workloads).filter(|(name, ..)| *name == service);
        for name in before.flat_map(|(_, old, _)| &old.env).map(|variable| &variable.name) {
            if absent.contains(name) && new.env.iter().all(|variable| variable.name != *name) {
                findings.push(finding(
                    format!("{service} loses {name}, which this machine's env file lacks"),
                    name,
                ));
            }
        }
    }
    findings
}
