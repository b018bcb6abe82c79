//! Keeps `--env` from acting on an unrelated project.
//!
//! In the directory of `shop`, `--env admin` selects the project `shop-admin`, which may be another application.

use mill_api::daemon::DaemonState;
use mill_api::{ClientError, Code};
use mill_compose::{EnvironmentKind, Environments};
use mill_model::compose::DeployedProject;

use super::selection::CommandLine;
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;

/// The relation of a project in the cluster to the application in the working directory.
#[derive(Debug, PartialEq, Eq)]
enum Relation {
    OwnPreview,
    Unrelated,
    /// It isn't deployed, but has volumes or secrets. They may be prepared for a preview, or be left from another project.
    Unknown,
    Unused,
}

/// Refuses the command unless its project belongs to this application, or can become a preview of it. A defined environment may
/// adopt a project with a deploy, but doesn't remove one before that.
pub(crate) async fn check(line: &CommandLine, invocation: &Invocation) -> Result<(), CliError> {
    let environments = invocation.environments();
    let Some(selected) = invocation.environment().and(environments.selected.as_ref()) else {
        return Ok(());
    };
    let path = line.path();
    let is_offline = matches!(path[..], ["compose", "config" | "convert" | "version"]);
    let (is_defined, is_down) = (selected.kind == EnvironmentKind::Additional, path.last() == Some(&"down"));
    if is_offline || selected.kind == EnvironmentKind::Main || is_defined && !is_down {
        return Ok(());
    }

    let project = &selected.project;
    let api = invocation.api()?;
    if invocation.connection().is_on_node() && api.daemon().await?.state == DaemonState::Idle {
        return Ok(());
    }
    let state = match api.project_state(project).await {
        // Such a token can't change the project either.
        Err(ClientError::Refused(refusal)) if refusal.code == Code::Forbidden => return Ok(()),
        state => state?.unwrap_or_default(),
    };

    let reason = match relation(&state, environments) {
        _ if is_defined && !is_other_application(&state, environments) => return Ok(()),
        _ if is_defined => {
            format!("the project `{project}` wasn't deployed as an environment of this application")
        }
        Relation::Unrelated => format!("the project `{project}` isn't a preview of this application"),
        Relation::Unknown if selected.kind == EnvironmentKind::Undefined && is_down => {
            format!("the project `{project}` has volumes or secrets, and wasn't deployed as a preview")
        }
        Relation::OwnPreview | Relation::Unknown | Relation::Unused => return Ok(()),
    };
    Err(CliError::new(Exit::Refused, format!("`--env {}` would select another project", selected.name))
        .because(reason)
        .hint(format!(
            "if you mean that project, use `--project {project}` instead of `--env`; nothing was changed"
        )))
}

/// Mill 0.2 recorded neither the application nor the volumes.
fn is_other_application(state: &DeployedProject, environments: &Environments) -> bool {
    state
        .origin
        .as_ref()
        .is_some_and(|it| it.own_volumes.is_some() && it.application != environments.application)
}

fn relation(state: &DeployedProject, environments: &Environments) -> Relation {
    let Some(origin) = &state.origin else {
        return if !state.network_modes.is_empty() {
            Relation::Unrelated
        } else if state.volumes.is_empty() && state.anonymous_volumes.is_empty() && state.secrets.is_empty() {
            Relation::Unused
        } else {
            Relation::Unknown
        };
    };
    let is_own = match (&origin.preview, &origin.application) {
        (None, _) => false,
        (Some(_), Some(_)) => origin.application == environments.application,
        // Mill 0.2 didn't record the application.
        (Some(preview), None) => environments.projects.contains_key(&preview.like),
    };
    if is_own { Relation::OwnPreview } else { Relation::Unrelated }
}

#[cfg(test)]
mod tests {
    use mill_model::compose::{Preview, ProjectOrigin};
    use mill_model::spec::NetworkMode;

    use super::*;

    #[test]
    fn only_a_recorded_preview_of_the_application_is_its_own() {
        let shop = Environments {
            projects: [("staging".to_owned(), "shop-staging".parse().unwrap())].into(),
            application: "shop".parse().ok(),
            ..Environments::default()
        };
        let empty = DeployedProject::default;
        let deployed = |like: Option<&str>, application: Option<&str>| {
            let preview = like.map(|like| Preview { like: like.to_owned(), ..Preview::default() });
            let application = application.map(|name| name.parse().unwrap());
            DeployedProject {
                origin: Some(ProjectOrigin { preview, application, ..ProjectOrigin::default() }),
                ..empty()
            }
        };
        let network_modes = [("web".parse().unwrap(), NetworkMode::Mapped)].into();
        for (state, expected) in [
            (deployed(Some("staging"), Some("shop")), Relation::OwnPreview),
            (deployed(Some("staging"), None), Relation::OwnPreview),
            (deployed(Some("staging"), Some("shop-admin")), Relation::Unrelated),
            (deployed(Some("test"), None), Relation::Unrelated),
            (deployed(None, None), Relation::Unrelated),
            (DeployedProject { network_modes, ..empty() }, Relation::Unrelated),
            (DeployedProject { volumes: ["data".parse().unwrap()].into(), ..empty() }, Relation::Unknown),
            (empty(), Relation::Unused),
        ] {
            assert_eq!(relation(&state, &shop), expected, "{state:?}");
        }
    }
}
