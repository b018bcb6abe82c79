//! Finds the warnings of the cluster's dry run that may stop a command. The cluster repeats the others when the deploy begins.

use mill_api::names::in_mill;
use mill_api::plan::{Change, Plan as Forecast, PlannedService, Warning, WarningCode};
use mill_model::WorkloadName;
use mill_model::external_address::is_http;

use crate::deployment::Deployment;
use crate::finding::{Finding, FindingKind};

pub fn findings(forecast: &Forecast, deployment: &Deployment) -> Vec<Finding> {
    let mut findings = vec![];
    let mut add = |kind, warning| {
        findings.push(Finding { is_from_cluster: true, ..Finding::of_warning(kind, warning) });
    };
    for warning in &forecast.warnings {
        if let Some(kind) = risk(warning.code) {
            add(kind, warning.clone());
        }
    }
    for service in &forecast.services {
        for warning in &service.warnings {
            if let Some(kind) = risk(warning.code).or_else(|| obstacle(warning.code, service, deployment)) {
                add(kind, warning.clone().about(&service.name));
            }
        }
    }
    findings.extend(forecast.services.iter().filter_map(|service| avoidable_downtime(service, deployment)));
    findings
}

/// Returns the findings that concern a run of one service. It leaves the deployed mounts as they are, so a script needs no consent.
pub fn findings_of_run(forecast: &Forecast, service: &WorkloadName) -> Vec<Finding> {
    let own = forecast.services.iter().filter(|planned| planned.name == *service).flat_map(|it| &it.warnings);
    let finding = |warning: &Warning| match warning.code {
        WarningCode::DataDetached => {
            Some(Finding::of_warning(FindingKind::RunWithoutData, warning.clone().about(service)))
        }
        WarningCode::OtherProjectsData => {
            Some(Finding::of_warning(FindingKind::OtherProjectsData, warning.clone()))
        }
        _ => None,
    };
    own.chain(&forecast.warnings).filter_map(finding).collect()
}

/// Returns the finding that stops a deploy which deletes volumes first, if a replica fits on no node.
pub fn unplaceable_renewal(forecast: &Forecast) -> Option<Finding> {
    let message = format!("{} can't be deployed right now", forecast.project);
    let finding = Finding::new(FindingKind::UnplaceableRenewal, message).hint("`mill plan` shows why");
    forecast.is_refused().then_some(finding)
}

const fn risk(code: WarningCode) -> Option<FindingKind> {
    match code {
        WarningCode::DataDetached => Some(FindingKind::DataDetached),
        WarningCode::DataLeftOnNode => Some(FindingKind::DataLeftOnNode),
        WarningCode::OtherProjectsData => Some(FindingKind::OtherProjectsData),
        WarningCode::DeletedDataErased => Some(FindingKind::DeletedDataErased),
        WarningCode::ProtectionRemoved => Some(FindingKind::ProtectionRemoved),
        WarningCode::SecretChanged => Some(FindingKind::SecretChanged),
        WarningCode::SecretShared => Some(FindingKind::SecretShared),
        _ => None,
    }
}

/// These matter only if a container starts. A hotfix of another service must not wait for them.
fn obstacle(code: WarningCode, service: &PlannedService, deployment: &Deployment) -> Option<FindingKind> {
    let starts = match service.change {
        Change::Create { replicas, .. } => replicas > 0,
        Change::Scale { from, to } => to > from,
        Change::Change { .. } | Change::Run { .. } => true,
        Change::Settings { .. } | Change::Unchanged | Change::Remove => false,
    };
    let clean_task = deployment.environment().and_then(|environment| environment.clean_task.as_deref());
    let is_clean_task = clean_task.is_some_and(|name| in_mill(name) == service.name.as_str());
    match code {
        WarningCode::DataMissing if starts => Some(FindingKind::MissingData),
        WarningCode::ProductionPath if starts && is_clean_task => Some(FindingKind::CleansProduction),
        _ => None,
    }
}

/// A website with one replica is offline while that is replaced, if it stops first.
fn avoidable_downtime(service: &PlannedService, deployment: &Deployment) -> Option<Finding> {
    let spec = deployment.spec.service(&service.name)?;
    let is_website = !spec.routes.is_empty() || spec.listen.iter().any(is_http);
    let is_avoidable = deployment.compose.is_some()
        && is_website
        && spec.replicas == 1
        && !spec.container.has_anonymous_volumes()
        && service.warnings.iter().any(|warning| warning.code == WarningCode::Downtime);
    let message = format!(
        "note: {} is offline during each update; if two containers can use its files at once, add `deploy: {{update_config: {{order: start-first}}}}`",
        service.name
    );
    is_avoidable.then(|| Finding::new(FindingKind::Note, message))
}
