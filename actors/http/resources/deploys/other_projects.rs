//! Warns where a user may expect a project to have the data of another one.

use mill_api::deploys::DeployRequest;
use mill_api::plan::{Warning, WarningCode};
use mill_fsm::Cluster;
use mill_fsm::volume::Volume;
use mill_model::compose::ProjectOrigin;
use mill_model::names::VolumeName;
use mill_model::{ProjectName, ProjectSpec, VolumeId};
use mill_views::production_paths;

/// `cluster` has only the projects that the caller may see. The environments of one application are meant to be apart.
pub(super) fn warnings(cluster: &Cluster, target: &ProjectSpec, request: &DeployRequest) -> Vec<Warning> {
    let Some(own) = &request.origin else { return vec![] };
    let application = own.application.as_ref().unwrap_or(&target.name);
    let is_new = cluster.projects.get(&target.name).is_none_or(|project| project.history.is_empty());

    let mut warnings = vec![];
    for (other, origin) in &cluster.origins {
        if origin.application.as_ref().unwrap_or(other) == application {
            continue;
        }
        for (name, volume) in &own.volumes {
            if let Some(theirs) = volume_named(cluster, (other, origin), name) {
                warnings.push(unshared_volume(cluster, name, &VolumeId::new(&target.name, volume), &theirs));
            }
        }
        let is_production = own.application.is_none() && origin.application.is_none();
        if is_new && is_production && origin.directory == own.directory && origin.services == own.services {
            warnings.extend(earlier_name(cluster, target, other));
        }
    }
    warnings
}

/// Finds a project's volume by the name that Docker would give it.
fn volume_named(
    cluster: &Cluster,
    (project, origin): (&ProjectName, &ProjectOrigin),
    name: &str,
) -> Option<VolumeId> {
    let by_default = || {
        let key = name.strip_prefix(&origin.name)?.strip_prefix('_')?;
        let id = VolumeId::new(project, &mill_api::names::in_mill(key).parse::<VolumeName>().ok()?);
        exists(cluster, &id).then_some(id)
    };
    origin.volumes.get(name).map(|volume| VolumeId::new(project, volume)).or_else(by_default)
}

fn exists(cluster: &Cluster, id: &VolumeId) -> bool {
    cluster.volumes.get(id).is_some_and(|volume| !volume.is_deleted)
}

fn unshared_volume(cluster: &Cluster, name: &str, own: &VolumeId, theirs: &VolumeId) -> Warning {
    let message =
        format!("the project {} has a volume named `{name}` too, and the two aren't shared", theirs.project);
    let hint = "to share files, put both services into one project, or use a bind mount or an NFS volume";
    if exists(cluster, own) || !exists(cluster, theirs) {
        return Warning::new(WarningCode::VolumeNotShared, message, hint);
    }
    let hint = format!("{hint}. {}", how_to_copy(&theirs.project, &own.project));
    Warning::new(WarningCode::OtherProjectsData, format!("{message}: {own} starts empty"), hint)
}

/// A changed `name:` makes a second project. So does `-p`, on purpose.
fn earlier_name(cluster: &Cluster, target: &ProjectSpec, other: &ProjectName) -> Vec<Warning> {
    let runs = cluster.allocs.values().any(|alloc| alloc.workload.project == *other && alloc.is_wanted());
    let stop = if runs { format!("first run `mill down -p {other}`. ") } else { String::new() };
    let intro = format!("the project {other} was deployed from the same directory");

    let mut warnings = vec![];
    if let Some(shared) = production_paths::of(cluster, target, other).first().filter(|_| runs) {
        let message = format!("{intro}, and keeps running; both would write to {}", shared.path);
        let hint = format!("if the project was renamed, {}", stop.trim_end_matches(". "));
        warnings.push(Warning::new(WarningCode::OtherProjectsData, message, hint));
    }
    let is_left = |(id, volume): &(&VolumeId, &Volume)| {
        // The new project mounts the same host paths.
        let stays_behind = !volume.is_deleted && !volume.is_host_path();
        // No service of the new project gets a copy of an anonymous volume.
        stays_behind
            && id.project == *other
            && (volume.is_anonymous() || !exists(cluster, &VolumeId::new(&target.name, &id.name)))
    };
    let left: Vec<_> = cluster.volumes.iter().filter(is_left).collect();
    if !left.is_empty() {
        let names: Vec<String> = left.iter().map(|(id, _)| id.to_string()).collect();
        let message = format!("{intro}; {} starts without the data of {}", target.name, names.join(", "));
        let mut hint = format!("if the project was renamed, {stop}{}", how_to_copy(other, &target.name));
        if left.iter().any(|(_, volume)| volume.is_anonymous()) {
            hint.push_str(
                ". For an anonymous volume, first mount a named one at its path, and restore into that",
            );
        }
        warnings.push(Warning::new(WarningCode::Other, message, hint));
    }
    warnings
}

fn how_to_copy(from: &ProjectName, to: &ProjectName) -> String {
    format!(
        "`mill volume backup {from}/VOLUME` and `mill volume restore {to}/VOLUME --from BACKUP` copy the data"
    )
}
