//! Refuses a deploy that can't meet a requirement of high availability, or that drops one without saying so.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_fsm::level::LEASES;
use mill_fsm::mirror::mirrored_by;
use mill_fsm::{Cluster, DeployKind, NewDeploy, ProjectChange};
use mill_model::availability::{Availability, FailureCause, ZoneCause};
use mill_model::spec::is_disposable;
use mill_model::{ProjectName, ProjectSpec, ServiceSpec, VolumeId};
use mill_views::availability::{broken_by, broken_in_zones};
use mill_views::plan::Notes;

use super::apply::DeployIntent;
use crate::caller::Caller;
use crate::server::Server;

/// Returns the target to deploy. A rollback keeps the present requirements, and is never refused for them.
pub(super) fn check(
    server: &Server,
    caller: &Caller,
    cluster: &Cluster,
    wanted: &DeployIntent,
) -> Result<Arc<ProjectSpec>, ApiError> {
    let target = &wanted.target;
    match wanted.kind {
        DeployKind::Rollback { .. } => return Ok(with_present_requirements(cluster, target)),
        DeployKind::Deploy | DeployKind::Up { .. } => {
            if let Some(last) = cluster.last_spec(&target.name) {
                refuse_silent_drop(&last, target)?;
            }
            if !wanted.replace {
                cluster
                    .open_deploys(&target.name)
                    .try_for_each(|open| refuse_silent_drop(&open.target, target))?;
            }
            refuse_disposable_standby(target)?;
            refuse_mirrored_standby(target)?;
            super::affinity::check(cluster, target)?;
        }
        DeployKind::Scale { .. } => {}
        _ => return Ok(Arc::clone(target)),
    }

    let steps = cluster.preview(target, wanted.kind.clone(), &wanted.kept);
    let view = server.view(cluster);
    let of_nodes = broken_by(&view, target, &steps).into_iter();
    let word = if target.services.iter().any(ServiceSpec::requires_zones) { "multi-zone" } else { "high" };
    refuse_broken(caller, target, word, of_nodes.map(|(project, cause)| (project, describe(cause))))?;
    let of_zones = broken_in_zones(&view, target, &steps).into_iter().flat_map(|(project, verdict)| {
        verdict.causes.into_iter().map(move |cause| (project.clone(), describe_zone(cause)))
    });
    refuse_broken(caller, target, "multi-zone", of_zones)?;
    Ok(Arc::clone(target))
}

/// Warns of each requirement that a rollback or a start breaks. Those are never refused, because they may end an outage.
pub(super) fn warnings(
    server: &Server,
    caller: &Caller,
    cluster: &Cluster,
    change: &ProjectChange,
) -> Vec<Warning> {
    let NewDeploy { target, kind, .. } = &change.deploy;
    let mut warnings = super::mirrors::ended_by_scaling(cluster, target);
    // The plan of a new config has this warning already.
    if matches!(kind, DeployKind::Rollback { .. } | DeployKind::Scale { .. })
        && let Some((user, warning)) = super::mirrors::displaced_mirror(cluster, &server.down(), target)
    {
        warnings.push(warning.about(&user));
    }
    if !matches!(kind, DeployKind::Rollback { .. } | DeployKind::RunState { .. } | DeployKind::Restart { .. })
    {
        return warnings;
    }

    let steps = cluster.preview(target, kind.clone(), &change.kept);
    let view = server.view(cluster);
    let mut breaches: Vec<(ProjectName, Breach)> = broken_by(&view, target, &steps)
        .into_iter()
        .map(|(project, cause)| (project, describe(cause)))
        .collect();
    for (project, verdict) in broken_in_zones(&view, target, &steps) {
        breaches.extend(verdict.causes.into_iter().map(|cause| (project.clone(), describe_zone(cause))));
    }

    let warning = |(project, Breach { cause, remedy }): (ProjectName, Breach)| {
        if caller.role.sees(&project) {
            Warning::new(
                WarningCode::Other,
                format!("{project} loses its high availability: {cause}"),
                remedy,
            )
        } else {
            Warning::new(
                WarningCode::Other,
                "another project loses its high availability",
                "add a node, or reserve less",
            )
        }
    };
    warnings.extend(breaches.into_iter().map(warning));
    warnings
}

struct Breach {
    cause: String,
    remedy: String,
}

fn refuse_broken(
    caller: &Caller,
    target: &ProjectSpec,
    requirement: &str,
    breaches: impl Iterator<Item = (ProjectName, Breach)>,
) -> Result<(), ApiError> {
    let (own, others): (Vec<_>, Vec<_>) = breaches.partition(|(project, _)| *project == target.name);
    if !own.is_empty() {
        let causes: Vec<&str> = own.iter().map(|(_, breach)| breach.cause.as_str()).collect();
        let mut remedies: Vec<&str> = own.iter().map(|(_, breach)| breach.remedy.as_str()).collect();
        remedies.dedup();
        let message = format!("{} can't meet `availability: {requirement}`", target.name);
        return Err(ApiError::new(Code::Unplaceable, message)
            .because(causes.join("; "))
            .hint(format!("{}. `availability: normal` exempts a service", remedies.join(". "))));
    }

    let Some((project, _)) = others.first() else { return Ok(()) };
    let project = if caller.role.sees(project) { project.as_str() } else { "another project" };
    Err(ApiError::new(
        Code::Unplaceable,
        format!("{} would take the room that a failover needs", target.name),
    )
    .because(format!("{project} requires high availability, and would then stop in a failure"))
    .hint("add a node, or reserve less"))
}

/// Warns of the settings whose effect in a failure may come as a surprise.
pub(super) fn note(cluster: &Cluster, target: &ProjectSpec, notes: &mut Notes) {
    note_unused_disposables(target, notes);
    note_disposable_backups(cluster, target, notes);
    note_implied_leases(cluster, target, notes);
    super::affinity::note(cluster, target, notes);
}

/// Warns of each volume with backups or a mirror that a config makes disposable. Data that is worth a backup is rarely a cache.
fn note_disposable_backups(cluster: &Cluster, target: &ProjectSpec, notes: &mut Notes) {
    let present = cluster.projects.get(&target.name);
    let present = || present.into_iter().flat_map(|project| project.services.values().map(|it| &*it.spec));
    let mut seen = BTreeSet::new();
    for service in &target.services {
        for mount in service.container.persistent_volumes() {
            let id = VolumeId::new(&target.name, &mount.name);
            let mut policies = target.services.iter().flat_map(|it| &it.backups);
            let has_backups = policies.any(|it| it.volume == id.name && it.schedule != "never")
                || cluster.volumes.get(&id).is_some_and(|it| it.backups.last.is_some());
            let is_new =
                is_disposable(target.services.iter(), &id.name) && !is_disposable(present(), &id.name);
            let copies =
                if has_backups { Some("backups") } else { cluster.mirror_of(&id).map(|_| "a mirror") };
            if let Some(copies) = copies
                && is_new
                && seen.insert(&mount.name)
            {
                notes.entry(service.name.clone()).or_default().push(Warning::new(
                    WarningCode::DisposableBackup,
                    format!(
                        "{id} has {copies}, but starts empty if its node is unreachable for a few seconds"
                    ),
                    "remove `disposable` unless the data is a cache; `availability: high` mirrors it",
                ));
            }
        }
    }
}

/// Warns of each new lease in host mode, which makes a service stop-first without a word in its file.
fn note_implied_leases(cluster: &Cluster, target: &ProjectSpec, notes: &mut Notes) {
    let present = cluster.projects.get(&target.name);
    for service in &target.services {
        let options = &service.container.options;
        let deployed = present.and_then(|project| project.services.get(&service.name));
        if options.lease
            && options.network.is_host()
            && !deployed.is_some_and(|it| it.spec.container.options.lease)
        {
            notes.entry(service.name.clone()).or_default().push(Warning::new(
                WarningCode::Lease,
                "it holds a lease: it runs under an init process, and is killed while its node has no daemon or no quorum",
                "if two replicas may run at once, set `replicas: 2`; `availability: normal` also ends the lease",
            ));
        }
    }
}

/// An old checkout and a client of Mill 0.3 both leave the setting out.
fn refuse_silent_drop(last: &ProjectSpec, target: &ProjectSpec) -> Result<(), ApiError> {
    let is_silent = target.services.iter().all(|service| service.availability.is_none());
    let mut required = last.services.iter().filter(|service| service.requires_high_availability());
    let is_dropped = |name| target.service(name).map_or(is_silent, |service| service.availability.is_none());
    let Some(dropped) = required.find(|service| !target.services.is_empty() && is_dropped(&service.name))
    else {
        return Ok(());
    };
    Err(ApiError::new(Code::Conflict, format!("{} would no longer require high availability", target.name))
        .because(format!("{} has `availability: {}`, and this config doesn't set it", dropped.name, dropped.availability.map_or("high", Availability::word)))
        .hint("check that your files have the key, and that your client is Mill 0.4 or later. To drop the requirement, deploy `availability: normal`"))
}

/// The service would start empty although a copy has its data.
fn refuse_disposable_standby(target: &ProjectSpec) -> Result<(), ApiError> {
    let mut copied =
        target.services.iter().flat_map(|service| &service.standbys).map(|policy| &policy.volume);
    let Some(volume) = copied.find(|volume| is_disposable(target.services.iter(), volume)) else {
        return Ok(());
    };
    Err(ApiError::new(
        Code::Conflict,
        format!("the volume {volume} is both disposable and copied to a standby"),
    )
    .hint("remove `disposable` to keep its data after a failure, or `standby` to start empty"))
}

fn refuse_mirrored_standby(target: &ProjectSpec) -> Result<(), ApiError> {
    let mirrored = mirrored_by(target);
    let mut copied =
        target.services.iter().flat_map(|service| &service.standbys).map(|policy| &policy.volume);
    let Some(volume) = copied.find(|volume| mirrored.iter().any(|id| id.name == **volume)) else {
        return Ok(());
    };
    Err(ApiError::new(
        Code::Conflict,
        format!("the volume {volume} would have both a mirror and a standby copy"),
    )
    .because("`availability: high` gives it a mirror, which loses no write")
    .hint("remove `standby`"))
}

fn with_present_requirements(cluster: &Cluster, target: &Arc<ProjectSpec>) -> Arc<ProjectSpec> {
    let mut target = Arc::clone(target);
    let Some(present) = cluster.spec_before_next_deploy(&target.name) else { return target };
    for service in &mut Arc::make_mut(&mut target).services {
        if let Some(required) = present_requirement(&present, service) {
            service.availability = Some(required);
        }
        service.disposable = still_disposable(&present, service);
    }
    if cluster.level >= LEASES && target.services.iter().any(ServiceSpec::requires_high_availability) {
        mill_control::leases::assign(Arc::make_mut(&mut target));
    }
    target
}

/// A service that the project has lost since gets the requirement of the one that has its volume, or that of the whole project.
fn present_requirement(present: &ProjectSpec, earlier: &ServiceSpec) -> Option<Availability> {
    let mut required = present.services.iter().filter(|service| service.requires_high_availability());
    if present.service(&earlier.name).is_some() {
        return required.find(|service| service.name == earlier.name)?.availability;
    }

    let has_its_volume = |service: &ServiceSpec| {
        let mut volumes = service.container.persistent_volumes();
        volumes.any(|mount| earlier.container.persistent_volumes().any(|own| own.name == mount.name))
    };
    let is_of_project =
        earlier.availability.is_none() && present.services.iter().all(|it| it.availability.is_some());
    required.find(|service| is_of_project || has_its_volume(service))?.availability
}

/// Leaves out the paths whose data the present config keeps. It may have become valuable.
fn still_disposable(present: &ProjectSpec, earlier: &ServiceSpec) -> Vec<String> {
    let is_kept = |path: &String| match earlier
        .container
        .persistent_volumes()
        .find(|mount| Path::new(&mount.path) == Path::new(path))
    {
        Some(mount) => {
            present
                .volume_users()
                .any(|user| user.container.persistent_volumes().any(|it| it.name == mount.name))
                && !is_disposable(present.services.iter(), &mount.name)
        }
        None => present.service(&earlier.name).is_some_and(|service| !service.is_disposable(path)),
    };
    earlier.disposable.iter().filter(|path| !is_kept(path)).cloned().collect()
}

fn describe(FailureCause { nodes, reason, remedy, .. }: FailureCause) -> Breach {
    let nodes: Vec<&str> = nodes.iter().map(|node| node.as_str()).collect();
    let cause = if nodes.is_empty() { reason } else { format!("if {} fails, {reason}", nodes.join(" or ")) };
    Breach { cause, remedy }
}

fn describe_zone(ZoneCause { zones, reason, remedy, .. }: ZoneCause) -> Breach {
    let zones: Vec<&str> = zones.iter().map(|zone| zone.as_str()).collect();
    let cause =
        if zones.is_empty() { reason } else { format!("if zone {} is lost, {reason}", zones.join(" or ")) };
    Breach { cause, remedy }
}

/// The volumes of an image are known only now, so the file's own checks can't tell.
fn note_unused_disposables(target: &ProjectSpec, notes: &mut Notes) {
    for ServiceSpec { name, container, disposable, .. } in &target.services {
        let anonymous = container.options.anonymous_volumes.iter().map(|volume| &volume.path);
        let volumes: Vec<&String> =
            container.persistent_volumes().map(|it| &it.path).chain(anonymous).collect();
        for path in
            disposable.iter().filter(|path| volumes.iter().all(|own| Path::new(own) != Path::new(path)))
        {
            notes.entry(name.clone()).or_default().push(Warning::new(
                WarningCode::Other,
                format!("`disposable` has no effect on {path}, because no volume is mounted there"),
                "write the path at which the volume is mounted; a bind mount can't be disposable",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_service_keeps_the_protection_of_its_volume() {
        let parse = |text: &str| {
            let source = mill_config::Source { file: "", text, default_project: Some("shop") };
            mill_config::parse(&source).unwrap().spec
        };
        let earlier = parse(
            r#"service "db" { image "db:1"; volume "data" path="/data"; }; service "worker" { image "worker:1"; }"#,
        );
        let mut present = earlier.clone();
        present.services[0].name = "postgres".parse().unwrap();
        present.services[1].name = "web".parse().unwrap();
        let requirements =
            |present: &ProjectSpec| [0, 1].map(|at| present_requirement(present, &earlier.services[at]));

        present.services[0].availability = Some(Availability::High);
        assert_eq!(requirements(&present), [Some(Availability::High), None]);
        present.services[1].availability = Some(Availability::High);
        assert_eq!(requirements(&present), [Some(Availability::High); 2]);

        let cache = ServiceSpec { disposable: vec!["/data".to_owned()], ..earlier.services[0].clone() };
        assert!(still_disposable(&present, &cache).is_empty());
        present.services[0].disposable.clone_from(&cache.disposable);
        assert_eq!(still_disposable(&present, &cache), ["/data"]);
    }
}
