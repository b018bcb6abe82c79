//! Implements the commands `mill compose down` and `rm`.

use std::collections::BTreeSet;

use clap::Args;
use mill_api::Api;
use mill_api::services::Service;
use mill_compose::hook_owner;
use mill_model::compose::DeployedProject;
use mill_model::names::VolumeName;
use mill_model::{VolumeId, WorkloadName};

use super::containers::{Containers, service_of, state};
use super::{Target, one_offs};
use crate::deploy::down::{Down, volumes_of};
use crate::deploy::grace::GraceOption;
use crate::deploy::stop_hooks::StopHooks;
use crate::error::CliError;
use crate::ui::Ui;
use crate::ui::stderr::on_stderr;

/// Stop and remove containers
#[derive(Debug, Default, Args)]
pub(super) struct DownArgs {
    /// Remove only these services, and those that depend on them
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Also delete the volumes of the removed services, without a prompt. External ones and those of remaining services are kept
    #[arg(short, long, alias = "volume")]
    volumes: bool,

    /// Also remove services that the file doesn't define
    #[arg(long)]
    remove_orphans: bool,

    #[command(flatten)]
    grace: GraceOption,

    /// Don't prompt before taking routes offline, or changing a project deployed from another directory
    #[arg(short, long)]
    yes: bool,

    /// Ignored: nodes delete unused images themselves
    #[arg(long, hide = true)]
    rmi: Option<String>,
}

impl DownArgs {
    pub(super) fn with_orphans() -> Self {
        Self { remove_orphans: true, ..Self::default() }
    }
}

/// Remove stopped containers
#[derive(Debug, Args)]
pub(super) struct RmArgs {
    /// Services to remove (default: all that are stopped)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,

    /// Skip the confirmation prompt
    #[arg(short, long, alias = "yes")]
    force: bool,

    /// Also stop and remove running containers
    #[arg(short, long)]
    stop: bool,

    /// Also delete their anonymous volumes
    #[arg(short, long)]
    volumes: bool,
}

pub(super) async fn down(ui: &mut Ui<'_>, target: &Target<'_>, args: &DownArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    target.confirm_identity(ui, args.yes).await?;
    let mut named = args.services.clone();
    for service in &target.services {
        let is_named =
            |key: &str| named.iter().any(|name| target.workload(name).ok() == target.workload(key).ok());
        if service.dependencies.iter().any(|needed| is_named(&needed.key)) {
            named.push(service.key.clone());
        }
    }
    let removes_orphans = args.remove_orphans || target.is_set("COMPOSE_REMOVE_ORPHANS");
    let all = names(&target.all_deployed(&api).await?);
    let mut removed = names(&target.deployed(&api, &named).await?);
    removed.extend(
        all.iter()
            .filter(|name| removes_orphans && !target.services.is_empty() && target.summary(name).is_none())
            .cloned(),
    );
    // The names of volumes follow from the project's state, which the removal changes.
    let volumes =
        if args.volumes { own_volumes(ui, &api, target, &named, &(&all - &removed)).await? } else { vec![] };
    let is_whole = removed == all && (named.is_empty() || !all.is_empty());
    let down = Down {
        project: &target.project,
        services: (!is_whole).then_some(removed),
        volumes,
        grace: args.grace.get(),
    };
    if target.is_dry_run {
        down.services
            .as_ref()
            .unwrap_or(&all)
            .iter()
            .try_for_each(|name| writeln!(ui.data, "would remove {}", target.key(name)))?;
        return Ok(down
            .volumes
            .iter()
            .try_for_each(|volume| writeln!(ui.data, "would delete the volume {volume}"))?);
    }
    down.confirm_outage(ui, target.invocation, args.yes).await?;
    if removes_orphans {
        let named = target.names(&named)?;
        let mut left = Containers::of(&api, &target.project).await?.one_offs;
        left.retain(|alloc| named.is_empty() || named.contains(service_of(alloc)));
        one_offs::remove(ui, &api, target, &left, down.grace).await?;
    }
    let hooks = StopHooks::find(&api, &target.project).await?;
    on_stderr(ui, async |ui| down.run(ui, &api).await).await?;
    hooks.check(ui, args.grace.get()).await
}

/// Lists the volumes that `down -v` deletes. With `named` services, those are only the ones that these mount.
async fn own_volumes(
    ui: &mut Ui<'_>,
    api: &Api,
    target: &Target<'_>,
    named: &[String],
    staying: &BTreeSet<WorkloadName>,
) -> Result<Vec<VolumeId>, CliError> {
    let state = api.project_state(&target.project).await?.unwrap_or_default();
    let declared = declared_volumes(ui, target, named, &state)?;
    let uses = |service: &WorkloadName, volume: &VolumeName| {
        let mounted =
            state.services.get(service).is_some_and(|it| it.volumes.values().any(|own| own == volume));
        mounted || state.anonymous_volumes.get(volume) == Some(service)
    };
    let named: Vec<_> = named.iter().map(|name| target.workload(name)).collect::<Result<_, _>>()?;
    let (directories, mut volumes) = volumes_of(api, &target.project).await?;
    volumes.retain(|id| {
        declared.contains(&id.name)
            && !staying.iter().any(|service| uses(service, &id.name))
            && (named.is_empty() || named.iter().any(|service| uses(&service.name, &id.name)))
    });
    volumes.extend(directories.into_iter().filter(|_| staying.is_empty()));
    Ok(volumes)
}

/// Returns the volumes that belong to the project, according to its file or else to its last deploy.
fn declared_volumes(
    ui: &mut Ui<'_>,
    target: &Target<'_>,
    named: &[String],
    state: &DeployedProject,
) -> Result<BTreeSet<VolumeName>, CliError> {
    let anonymous =
        state.anonymous_volumes.iter().filter(|(_, service)| state.services.contains_key(*service));
    let anonymous: BTreeSet<VolumeName> = anonymous.map(|(name, _)| name.clone()).collect();
    let recorded = state.origin.as_ref().and_then(|origin| Some(origin.own_volumes.as_ref()? | &anonymous));
    let Ok(mut files) = target.files() else {
        if recorded.is_none() && !state.volumes.is_empty() {
            ui.say(&format!(
                "warning: the named volumes are kept, because only the Compose file says which are external; \
                 add `-f FILE`, or delete all with `mill down -p {} --volumes`",
                target.project
            ))?;
        }
        return Ok(recorded.unwrap_or(anonymous));
    };

    files.request.deployed = state.clone();
    // Naming a service activates its profiles.
    if !named.is_empty() {
        files.request.profiles = vec!["*".to_owned()];
    }
    let model = files.read()?;
    let of_file = model.own_volumes();
    let is_elsewhere = state.origin.as_ref().is_some_and(|it| it.directory != model.origin().directory);
    Ok(match recorded {
        // With only `-p`, the file here may be another project's.
        Some(recorded) if target.is_whole && is_elsewhere => &of_file & &recorded,
        _ => of_file,
    })
}

pub(super) async fn rm(ui: &mut Ui<'_>, target: &Target<'_>, args: &RmArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let containers = Containers::of(&api, &target.project).await?.current;
    let mut services = target.deployed(&api, &args.services).await?;
    services.retain(|service| {
        let name = service.workload.name.as_str();
        let owner = hook_owner(name).unwrap_or(name);
        args.stop || containers.iter().all(|it| it.workload.name.as_str() != owner || state(it) == "exited")
    });
    let services = names(&services);
    if services.is_empty() {
        return ui.say("no stopped containers");
    }
    target.confirm_identity(ui, false).await?;
    let listed: Vec<&str> = services.iter().map(|name| target.key(name)).collect();
    let data = if args.volumes { ", and delete their anonymous volumes" } else { "" };
    ui.confirm(&format!("Remove {}{data}?", listed.join(", ")), args.force)?;
    let anonymous = api.project_state(&target.project).await?.unwrap_or_default().anonymous_volumes;
    let own = anonymous.iter().filter(|(_, service)| args.volumes && services.contains(*service));
    let volumes: Vec<_> = own.map(|(name, _)| VolumeId::new(&target.project, name)).collect();
    let down = Down { project: &target.project, services: Some(services), volumes, grace: None };
    on_stderr(ui, async |ui| down.run(ui, &api).await).await
}

fn names(services: &[Service]) -> BTreeSet<WorkloadName> {
    services.iter().map(|service| service.workload.name.clone()).collect()
}
