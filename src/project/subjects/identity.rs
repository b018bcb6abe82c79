//! Keeps a Compose file from acting on another project that has the same name in the cluster.

use mill_compose::Model;
use mill_model::ProjectName;
use mill_model::compose::{DeployedProject, ProjectOrigin};

use crate::error::ProjectError;
use crate::finding::{Finding, FindingKind};

/// Returns a finding if the deployed project seems to come from other files. Refuses one with another name.
pub fn finding(project: &ProjectName, model: &Model) -> Result<Option<Finding>, ProjectError> {
    let hint = "unless it is the same project, give this one its own `name:` in the file";
    let doubt = doubt(project, &model.origin(), model.deployed())?;
    Ok(doubt.map(|doubt| Finding::new(FindingKind::OtherDirectory, doubt).hint(hint)))
}

fn doubt(
    project: &ProjectName,
    own: &ProjectOrigin,
    deployed: &DeployedProject,
) -> Result<Option<String>, ProjectError> {
    let origin = deployed.origin.as_ref();
    let is_same_directory = origin.is_some_and(|origin| origin.directory == own.directory);
    if let Some(other) = origin.filter(|origin| origin.name != own.name) {
        // Mill's own warning suggests this spelling.
        if is_same_directory && own.name == project.as_str() {
            return Ok(Some(format!("{project} was deployed as `{}`", other.name)));
        }
        return Err(ProjectError::NameCollision {
            own: own.name.clone(),
            other: other.name.clone(),
            project: project.clone(),
            directory: other.directory.clone(),
        });
    }
    let mut services = origin.map(|origin| origin.services.clone()).unwrap_or_default();
    services.extend(deployed.services.keys().cloned());
    if is_same_directory || services.is_empty() || !services.is_disjoint(&own.services) {
        return Ok(None);
    }
    let from = origin.map_or("another file", |origin| &origin.directory);
    let names: Vec<&str> = services.iter().map(|name| name.as_str()).collect();
    Ok(Some(format!(
        "{project} was deployed from {from}, and this file has none of its services ({})",
        names.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_directory_needs_a_shared_service_and_other_name_is_refused() {
        let origin = |name: &str, directory: &str, service: &str| ProjectOrigin {
            name: name.to_owned(),
            directory: directory.to_owned(),
            services: [service.parse().unwrap()].into(),
            ..ProjectOrigin::default()
        };
        let deployed =
            DeployedProject { origin: Some(origin("my_app", "/a", "db")), ..DeployedProject::default() };
        for (own, asks) in [
            (origin("my_app", "/a", "web"), Some(false)),
            (origin("my_app", "/b", "db"), Some(false)),
            (origin("my_app", "/b", "web"), Some(true)),
            (origin("my-app", "/a", "db"), Some(true)),
            (origin("my-app", "/b", "db"), None),
            (origin("my__app", "/a", "db"), None),
        ] {
            let found = doubt(&"my-app".parse().unwrap(), &own, &deployed);
            assert_eq!(found.ok().map(|doubt| doubt.is_some()), asks, "{own:?}");
        }
    }
}
