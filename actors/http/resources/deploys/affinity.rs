//! Checks `beside` and `apart-from` against the whole project, and against the volumes of its images.

use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_fsm::Cluster;
use mill_model::ProjectSpec;
use mill_model::spec::{apart_from, companions};
use mill_views::plan::Notes;

pub(super) fn check(cluster: &Cluster, target: &ProjectSpec) -> Result<(), ApiError> {
    refuse_follower_with_data(target)?;

    // A service that is kept may name one that was removed.
    let present = cluster.projects.get(&target.name).map(|project| project.spec());
    for (name, _, place) in target.workloads() {
        let is_kept = |other| present.iter().flat_map(|spec| spec.companions_of(name)).any(|it| it == other);
        if let Some(other) =
            companions(place).find(|other| target.service(other).is_none() && !is_kept(*other))
        {
            return Err(ApiError::new(Code::Conflict, format!("{name} can't run beside {other}"))
                .because(format!("{} would have no service {other}", target.name))
                .hint(format!("check the name, and deploy {other} too")));
        }
    }
    Ok(())
}

/// Warns of each rival that the project lacks, as after a typing error.
pub(super) fn note(cluster: &Cluster, target: &ProjectSpec, notes: &mut Notes) {
    let is_deployed =
        |other| cluster.projects.get(&target.name).is_some_and(|it| it.services.contains_key(other));
    for (name, _, place) in target.workloads() {
        for other in apart_from(place).filter(|other| target.service(other).is_none() && !is_deployed(*other))
        {
            notes.entry(name.clone()).or_default().push(Warning::new(
                WarningCode::Other,
                format!("`apart-from` has no effect, because there is no service {other}"),
                "name a service of this project; the rule doesn't apply to tasks",
            ));
        }
    }
}

/// Anonymous volumes may come from an image, so the file's own checks can't tell.
fn refuse_follower_with_data(target: &ProjectSpec) -> Result<(), ApiError> {
    for service in &target.services {
        let volume = service.container.options.anonymous_volumes.first();
        if let Some((companion, volume)) = companions(&service.place).next().zip(volume) {
            let (name, path) = (&service.name, &volume.path);
            return Err(ApiError::new(Code::Conflict, format!("{name} can't run beside {companion}"))
                .because(format!("its anonymous volume at {path} stays on its node when {companion} moves"))
                .hint(format!("mount a tmpfs at {path} if the data may be lost, or remove `beside`")));
        }
    }
    Ok(())
}
