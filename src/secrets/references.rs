//! Finds the secrets that a spec names.

use std::collections::BTreeSet;

use mill_model::spec::{HealthCheck, Probe};
use mill_model::template::{Part, Template};
use mill_model::{ContainerSpec, SecretName, ServiceSpec, TaskSpec};

/// The secrets that a service's containers are made with, and those with the users of its routes.
pub fn names_of_service(spec: &ServiceSpec) -> BTreeSet<SecretName> {
    let users =
        spec.routes.iter().filter_map(|route| SecretName::new(route.rules.basic_auth.as_deref()?).ok());
    names(&spec.container, spec.health.as_ref()).into_iter().chain(users).collect()
}

/// The secrets that a task's container is made with.
pub fn names_of_task(spec: &TaskSpec) -> BTreeSet<SecretName> {
    names(&spec.container, None)
}

/// The secrets in variables, arguments, files and the health check of a container. A text that can't name a secret
/// isn't one: the config was checked before.
pub fn names(container: &ContainerSpec, health: Option<&HealthCheck>) -> BTreeSet<SecretName> {
    let argv = |argv: &Option<Vec<Template>>| argv.iter().flatten().cloned().collect::<Vec<_>>();
    let mut templates: Vec<Template> = container.env.iter().map(|var| var.value.clone()).collect();
    templates.extend(argv(&container.entrypoint));
    templates.extend(argv(&container.command));
    match health.map(|health| &health.probe) {
        Some(Probe::Http { path, .. }) => templates.push(path.clone()),
        Some(Probe::Exec { command }) => templates.extend(command.iter().cloned()),
        Some(Probe::Tcp { .. } | Probe::Grpc { .. }) | None => {}
    }
    let in_texts = templates.iter().flat_map(Template::references).filter_map(|part| match part {
        Part::Secret(name) => Some(name),
        _ => None,
    });
    let files = container.secrets.iter().map(|file| &file.name);
    in_texts.chain(files).filter_map(|name| SecretName::new(name.as_str()).ok()).collect()
}

/// Makes a container refer to the secret `to` wherever it names `from`. Its pins are left as they are.
pub fn rename(container: &mut ContainerSpec, from: &SecretName, to: &SecretName) {
    let replace = |name: &mut String| {
        if name == from.as_str() {
            *name = to.to_string();
        }
    };
    for part in container.templates_mut().flat_map(|template| &mut template.parts) {
        if let Part::Secret(name) = part {
            replace(name);
        }
    }
    container.secrets.iter_mut().for_each(|file| replace(&mut file.name));
}
