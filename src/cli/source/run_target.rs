//! Decides whether the name given to `mill run` is a service or an image.
//!
//! A service's name never means an image: a public image of that name would get the user's arguments, input and secrets.

use mill_api::services::Service;
use mill_config::Source;
use mill_config::authoring::likeness;
use mill_model::{ImageRef, ProjectName};

use super::{ComposeFiles, ProjectHere};
use crate::connection::invocation::{FILE, Invocation};
use crate::error::CliError;
use crate::exit::Exit;

/// The project of the working directory, as far as it concerns one name.
#[derive(Debug)]
pub(crate) struct LocalProject {
    /// `None` if there is no file, or it has errors.
    name: Option<ProjectName>,
    /// True if the file defines the service in any profile, or has errors and may define it.
    has_service: bool,
}

impl LocalProject {
    pub(crate) fn read(invocation: &Invocation, typed: &str) -> Self {
        let mut files = ComposeFiles::here(invocation);
        let is_meant = |name: &str| likeness(name) == likeness(typed);
        let mentions =
            |text: &str| text.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c)).any(is_meant);
        let directory = &files.request.working_directory;
        if let Ok(bytes) = std::fs::read(directory.join(FILE)) {
            let text = mill_config::decode(&bytes).unwrap_or_default();
            let default = ProjectHere::find(invocation).ok().and_then(|here| here.name(|_| true));
            let default_project = default.as_ref().map(ProjectName::as_str);
            let Ok(config) = mill_config::parse(&Source { file: FILE, text: &text, default_project }) else {
                return Self { name: None, has_service: mentions(&text) };
            };
            let services = config.spec.services.iter().map(|service| service.name.as_str());
            let has_service =
                services.chain(config.spec.tasks.iter().map(|task| task.name.as_str())).any(is_meant);
            return Self { name: Some(config.spec.name), has_service };
        }
        if files.first().is_none() {
            return Self { name: None, has_service: false };
        }
        files.request.profiles = vec!["*".to_owned()];
        match mill_compose::read(&files.request, &files.disk) {
            Ok(model) => {
                let file = model.to_json();
                let services = file.get("services").and_then(serde_json::Value::as_object);
                Self {
                    name: model.project(),
                    has_service: services.into_iter().flatten().any(|(name, _)| is_meant(name)),
                }
            }
            Err(findings) => {
                Self { name: None, has_service: findings.texts.values().any(|text| mentions(text)) }
            }
        }
    }
}

/// Returns the service or task that is meant, or `None` for an image. `chosen` is the value of `--project`.
pub(crate) fn find_service(
    typed: &str,
    chosen: Option<&ProjectName>,
    here: &LocalProject,
    mut deployed: Vec<Service>,
) -> Result<Option<Service>, CliError> {
    if typed.contains([':', '/']) {
        return Ok(deployed.into_iter().find(|service| service.workload.to_string() == typed));
    }
    let name = likeness(typed).unwrap_or_default();
    let project = chosen.or(here.name.as_ref());
    deployed.retain(|service| service.workload.name.as_str() == name);
    if let Some(service) = deployed.iter().find(|service| Some(&service.workload.project) == project) {
        return Ok(Some(service.clone()));
    }
    let refuse = |message: String, remedy: &str| {
        Err(CliError::new(Exit::Refused, message)
            .because("service names take precedence over image names")
            .hint(format!("{remedy}; for the image, write `{typed}:latest`")))
    };
    if here.has_service {
        return match project {
            Some(project) => refuse(
                format!("the service `{typed}` isn't deployed in the project `{project}`"),
                "`mill compose run` needs no deploy; or name its project with `-p`",
            ),
            None => refuse(
                format!("`{typed}` may be a service of the file here, which has errors"),
                "`mill plan` shows the errors, and `-p` names the project without the file",
            ),
        };
    }
    // Another project's service `redis` that runs the image `redis` is no reason to doubt that image.
    let image = typed.parse::<ImageRef>().ok();
    deployed
        .retain(|service| image.as_ref().is_none_or(|image| image.repository != service.image.repository));
    match deployed.first() {
        Some(Service { workload, .. }) => refuse(
            format!("`{typed}` is a service of the project `{}`", workload.project),
            &format!("for the service, write `{workload}`"),
        ),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn name_of_a_service_never_means_an_image() {
        let compose =
            ("compose.yaml", "name: shop\nservices: {db: {image: a}, db_tool: {image: a, profiles: [x]}}");
        let broken = ("compose.yaml", "services: {cache: {image: a}");
        let config = ("mill.kdl", "project \"shop\"\nservice \"cache\" { image \"a:1\"; }");
        let nothing = ("README", "");
        for ((file, text), project, typed, expected) in [
            (compose, None, "db", "shop/db"),
            (compose, Some("staging"), "db", "isn't deployed in the project `staging`"),
            (compose, None, "db_tool", "isn't deployed"),
            (compose, None, "db:latest", "an image"),
            (compose, None, "alpine", "an image"),
            (broken, None, "cache", "has errors"),
            (broken, None, "alpine", "an image"),
            (config, None, "cache", "isn't deployed"),
            (config, None, "migrate", "shop/migrate"),
            (nothing, Some("shop"), "db", "shop/db"),
            (nothing, None, "shop/db", "shop/db"),
            (nothing, None, "db", "is a service of the project `shop`"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            std::fs::write(directory.path().join(file), text).unwrap();
            let invocation = Invocation::in_directory(directory.path());
            let project = project.map(|name| name.parse().unwrap());
            let found = match find_service(
                typed,
                project.as_ref(),
                &LocalProject::read(&invocation, typed),
                fixtures::services(),
            ) {
                Ok(Some(service)) => service.workload.to_string(),
                Ok(None) => "an image".to_owned(),
                Err(error) => error.message,
            };
            assert!(found.contains(expected), "{typed} beside {text:?}: {found}");
        }
    }
}
