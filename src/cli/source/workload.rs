//! Finds the service, project or deploy that the user means.

use std::num::NonZeroU32;
use std::path::Path;

use mill_api::allocs::{Alloc, AllocQuery, WorkloadKind};
use mill_api::names::{NameError, NameIndex, Target};
use mill_api::projects::Project;
use mill_api::services::Service;
use mill_api::{Api, ClientError, Code};
use mill_config::authoring::likeness;
use mill_model::compose::ProjectOrigin;
use mill_model::{AllocId, Phase, ProjectName, Workload};
use mill_project::deployment::in_start_order;

use super::{ProjectHere, SourceArgs, spec_here};
use crate::connection::invocation::{FILE, Invocation};
use crate::error::CliError;
use crate::exit::Exit;

/// The containers of a project that are to be listed as Docker does, and the format of that list.
pub(crate) struct ContainerQuery {
    pub(crate) project: ProjectName,
    /// Empty for all services.
    pub(crate) services: Vec<String>,
    pub(crate) all: bool,
    pub(crate) quiet: bool,
    pub(crate) format: Option<String>,
}

/// The service or task called `name`, also if only ended allocs are left of it.
pub(crate) async fn find(api: &Api, invocation: &Invocation, name: &str) -> Result<Workload, CliError> {
    let name = &qualified(api, invocation, name).await?;
    let find = |workloads| NameIndex { workloads, ..NameIndex::default() }.workload(name);
    let services = api.services().await?;
    let unknown = match find(services.into_iter().map(|service| service.workload).collect()) {
        Err(unknown @ NameError::Unknown { .. }) => unknown,
        found => return Ok(found?),
    };
    let all = api.allocs(&AllocQuery { all: true, ..AllocQuery::default() }).await?;
    Ok(find(all.into_iter().map(|alloc| alloc.workload).collect()).map_err(|_| unknown)?)
}

/// Returns a running replica of a service: the one with this number, counted from 1, or else the first.
pub(crate) async fn replica(
    api: &Api,
    service: &Workload,
    number: Option<NonZeroU32>,
) -> Result<AllocId, CliError> {
    let running = running(api, service)
        .await?
        .into_iter()
        .filter(|alloc| number.is_none_or(|number| number.get() - 1 == alloc.index));
    running.min_by_key(|alloc| (alloc.old, alloc.index)).map(|alloc| alloc.id).ok_or_else(|| {
        let which = number.map(|number| format!("replica {number} of ")).unwrap_or_default();
        CliError::new(Exit::Refused, format!("{which}{service} isn't running"))
            .hint(format!("`mill allocs {service}` lists its replicas"))
    })
}

/// Lists the allocs of a service or task whose programs run.
pub(crate) async fn running(api: &Api, service: &Workload) -> Result<Vec<Alloc>, CliError> {
    let query = AllocQuery {
        project: Some(service.project.clone()),
        service: Some(service.name.clone()),
        all: false,
    };
    let mut allocs = api.allocs(&query).await?;
    allocs.retain(|alloc| matches!(alloc.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy));
    Ok(allocs)
}

pub(crate) async fn find_all(
    api: &Api,
    invocation: &Invocation,
    names: &[String],
) -> Result<Vec<Workload>, CliError> {
    let mut found = vec![];
    for name in names {
        found.push(find(api, invocation, name).await?);
    }
    Ok(found)
}

/// The services that are named. Without a name, those of the project whose file is here, each after its dependencies.
pub(crate) async fn services(
    api: &Api,
    invocation: &Invocation,
    names: &[String],
) -> Result<Vec<Service>, CliError> {
    let mut all = api.services().await?;
    let wanted = match names {
        [] => in_start_order(&spec_here(invocation).await?),
        _ => find_all(api, invocation, names).await?,
    };
    all.retain(|service| {
        wanted.contains(&service.workload) && (!names.is_empty() || service.kind == WorkloadKind::Service)
    });
    all.sort_by_key(|service| wanted.iter().position(|workload| *workload == service.workload));
    if all.is_empty() {
        return Err(CliError::new(Exit::Refused, "there are no such services")
            .because("they aren't deployed")
            .hint("`mill up` deploys them"));
    }
    Ok(all)
}

/// Puts the project of the config file here before a name, unless the name can only mean something outside of it.
pub(crate) async fn qualified(api: &Api, invocation: &Invocation, name: &str) -> Result<String, CliError> {
    // A file that is being edited doesn't stop a command that needs none.
    let project = ProjectHere::find(invocation).ok().and_then(|here| here.name(|_| true));
    // `app_db` of a Compose file is `app-db` here.
    let in_mill = likeness(name).filter(|_| !name.contains(['/', ':'])).and_then(|name| name.parse().ok());
    let Some(here) = project.zip(in_mill).map(|(project, name)| Workload { project, name }) else {
        return Ok(name.to_owned());
    };
    let workloads: Vec<Workload> = api.services().await?.into_iter().map(|it| it.workload).collect();
    if workloads.contains(&here) {
        return Ok(here.to_string());
    }

    let index = NameIndex { workloads, ..NameIndex::default() };
    let Ok(found) = index.workload(name) else { return Ok(name.to_owned()) };
    let projects: Vec<ProjectName> = api.projects().await?.into_iter().map(|it| it.name).collect();
    let is_project = found.name != here.name && projects.iter().any(|project| project.as_str() == name);
    if is_project || found.project == here.project {
        return Ok(name.to_owned());
    }

    let own = origin(api, &here.project).await?;
    let other = origin(api, &found.project).await?;
    let is_environment = own.application.as_ref().unwrap_or(&here.project)
        == other.application.as_ref().unwrap_or(&found.project);
    let is_in_file = async || {
        spec_here(invocation)
            .await
            .is_ok_and(|spec| spec.workloads().any(|(defined, ..)| *defined == found.name))
    };
    // A file whose project is unknown may have been deployed under another name, from this checkout or a clone of it.
    let is_from_elsewhere = Path::new(&other.directory)
        .file_name()
        .is_some_and(|checkout| invocation.shell().directory.iter().all(|part| part != checkout));
    let is_other_file = projects.contains(&here.project) || is_from_elsewhere;
    let is_own = own.services.contains(&found.name) || is_other_file && Box::pin(is_in_file()).await;
    Ok(if is_environment || is_own { here.to_string() } else { name.to_owned() })
}

/// Returns an empty origin for a project without one, and for one that the token may not see.
async fn origin(api: &Api, project: &ProjectName) -> Result<ProjectOrigin, CliError> {
    match api.project_state(project).await {
        Err(ClientError::Refused(refusal)) if refusal.code == Code::Forbidden => Ok(ProjectOrigin::default()),
        state => Ok(state?.and_then(|state| state.origin).unwrap_or_default()),
    }
}

/// The services and tasks of the Compose file here, as they are deployed. `None` if there are none.
pub(crate) async fn of_compose_file(
    api: &Api,
    invocation: &Invocation,
) -> Result<Option<Vec<Service>>, CliError> {
    let Ok(ProjectHere::Compose(project) | ProjectHere::Environment(project)) = ProjectHere::find(invocation)
    else {
        return Ok(None);
    };
    let mut services = api.services().await?;
    services.retain(|service| service.workload.project == project);
    Ok((!services.is_empty()).then_some(services))
}

/// The project called `name`; without a name that of the config file here, else the only one.
pub(crate) async fn project(
    api: &Api,
    invocation: &Invocation,
    name: Option<&str>,
) -> Result<Project, CliError> {
    let projects = api.projects().await?;
    let here = match name {
        Some(_) => None,
        None => {
            ProjectHere::find(invocation)?.name(|here| projects.iter().any(|project| project.name == *here))
        }
    };
    choose(projects, name, here.as_ref())
}

/// The project of a config file that was named, or is here; else the only one.
pub(crate) async fn project_of(
    api: &Api,
    invocation: &Invocation,
    source: &SourceArgs,
) -> Result<Project, CliError> {
    if *source == SourceArgs::default() {
        return project(api, invocation, None).await;
    }
    let here = source.whose(invocation)?;
    choose(api.projects().await?, None, here.as_ref())
}

fn choose(
    projects: Vec<Project>,
    name: Option<&str>,
    here: Option<&ProjectName>,
) -> Result<Project, CliError> {
    let names: Vec<ProjectName> = projects.iter().map(|project| project.name.clone()).collect();
    let wanted = match (name, here) {
        (Some(name), _) => {
            match (NameIndex { projects: names.clone(), ..NameIndex::default() }).resolve(name)? {
                Target::Project(name) => Some(name),
                _ => None,
            }
        }
        (None, Some(here)) => Some(here.clone()),
        (None, None) => only(&projects),
    };
    let listed = match names.as_slice() {
        [] => "no projects exist yet: `mill deploy -f FILE` creates one".to_owned(),
        _ => format!("there are: {}", names.iter().map(ProjectName::as_str).collect::<Vec<_>>().join(", ")),
    };
    let Some(wanted) = wanted else {
        return Err(CliError::usage("which project?")
            .because(format!("this directory has no Compose file or {FILE}, and the cluster doesn't have exactly one project"))
            .hint(if names.is_empty() { listed } else { format!("name one with `--project`; {listed}") }));
    };
    projects.into_iter().find(|project| project.name == wanted).ok_or_else(|| {
        CliError::new(Exit::Refused, format!("the cluster has no project `{wanted}`"))
            .because("it was never deployed there, or it was undeployed")
            .hint(listed)
    })
}

/// The only project that has anything, else the only one: one that was undeployed is known for a day.
fn only(projects: &[Project]) -> Option<ProjectName> {
    let something = |project: &&Project| project.services + project.tasks > 0 || project.deploying.is_some();
    let mut living = projects.iter().filter(something);
    let mut all = projects.iter();
    let (one, other) = match (living.next(), living.next()) {
        (None, None) => (all.next(), all.next()),
        found => found,
    };
    one.filter(|_| other.is_none()).map(|project| project.name.clone())
}

impl From<NameError> for CliError {
    fn from(error: NameError) -> Self {
        let mut cli = Self::new(Exit::Refused, error.to_string()).hint(error.hint());
        if let Some(reason) = error.reason() {
            cli = cli.because(reason);
        }
        cli
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn projects(names: &[&str]) -> Vec<Project> {
        let project = |name: &&str| Project {
            name: name.parse().unwrap(),
            services: 1,
            tasks: 0,
            current: None,
            deployed_at: None,
            deploying: None,
            preview: None,
            addresses: vec![],
            commit: None,
            in_maintenance: false,
        };
        names.iter().map(project).collect()
    }

    #[test]
    fn the_project_is_the_one_named_else_the_one_here_else_the_only_one() {
        let here: ProjectName = "shop".parse().unwrap();
        for (names, name, here, chosen) in [
            (&["shop", "blog"][..], Some("blog"), Some(&here), "blog"),
            (&["shop", "blog"], Some("bl"), None, "blog"),
            (&["shop", "blog"], None, Some(&here), "shop"),
            (&["blog"], None, None, "blog"),
        ] {
            assert_eq!(choose(projects(names), name, here).unwrap().name.as_str(), chosen);
        }
        let mut gone = projects(&["blog", "shop"]);
        gone[0].services = 0;
        assert_eq!(
            choose(gone.clone(), None, None).unwrap().name.as_str(),
            "shop",
            "the other was undeployed"
        );
        gone.pop();
        assert_eq!(choose(gone, None, None).unwrap().name.as_str(), "blog", "there is none else");
        for (names, name, here, hint) in [
            (&["shop", "blog"][..], None, None, "`--project`; there are: shop, blog"),
            (&["blog"], None, Some(&here), "there are: blog"),
            (&["blog"], Some("blgo"), None, "did you mean `blog`?"),
            (&[], None, None, "no projects exist yet"),
        ] {
            let error = choose(projects(names), name, here).unwrap_err();
            assert!(error.hint.as_ref().unwrap().contains(hint), "{error:?}");
        }
    }
}
