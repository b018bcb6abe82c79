//! Pins the images that were pushed to the cluster. Their tags are in the state, so no registry is asked.

use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_control::leader::DownNodes;
use mill_fsm::{Cluster, Project};
use mill_model::{ContainerSpec, Digest, ImageRef, ProjectSpec, Role, WorkloadName};
use mill_views::images::why_unavailable;
use mill_views::plan::Notes;

use super::images::containers_mut;

/// Pins them, and returns the reason for each that no node can give now.
///
/// # Errors
/// The image belongs to a project that the caller may not see.
pub(crate) fn pin(
    cluster: &Cluster,
    down: &DownNodes,
    role: &Role,
    spec: &mut ProjectSpec,
) -> Result<Vec<(WorkloadName, String)>, ApiError> {
    check_digests(cluster, role, spec)?;
    let deployed = cluster.projects.get(&spec.name);
    let mut unavailable = check_files(cluster, down, role, spec)?;
    for (name, container) in containers_mut(spec) {
        if container.image.pushed_repository().is_none() {
            continue;
        }
        check_owner(role, &container.image)?;
        let reason = why_unavailable(cluster, down, &container.image)
            .map(|reason| format!("{}: {reason}", container.image));
        // A plan shows an image that is still to be built with a digest of zeros.
        let known = cluster.pushed_image(&container.image).map(|(id, _)| id.digest.clone());
        container.image.digest = known
            .or(container.image.digest.take())
            .or_else(|| format!("sha256:{:064}", 0).parse::<Digest>().ok());
        // Its running replicas have the image, and a change of another service must get through.
        let runs = deployed
            .and_then(|project| project.services.get(name))
            .is_some_and(|service| service.spec.container.image == container.image);
        unavailable.extend(reason.filter(|_| !runs).map(|reason| (name.clone(), reason)));
    }
    Ok(unavailable)
}

/// Returns the reason for each new image of a large file that no node can give now.
///
/// # Errors
/// The image belongs to a project that the caller may not see.
pub(super) fn check_files(
    cluster: &Cluster,
    down: &DownNodes,
    role: &Role,
    spec: &ProjectSpec,
) -> Result<Vec<(WorkloadName, String)>, ApiError> {
    let deployed = cluster.projects.get(&spec.name);
    let mut unavailable = vec![];
    for (name, container, _) in spec.workloads() {
        let running = deployed.and_then(|project| project.services.get(name));
        for image in container.options.files.iter().filter_map(|file| file.image.as_ref()) {
            if running.is_some_and(|service| service.spec.container.images().any(|old| old == image)) {
                continue;
            }
            check_owner(role, image)?;
            let reason = why_unavailable(cluster, down, image);
            unavailable.extend(reason.map(|reason| (name.clone(), format!("{image}: {reason}"))));
        }
    }
    Ok(unavailable)
}

fn check_owner(role: &Role, image: &ImageRef) -> Result<(), ApiError> {
    let Some(foreign) = image.pushed_repository().filter(|repository| !role.sees(&repository.project)) else {
        return Ok(());
    };
    Err(ApiError::new(Code::Forbidden, format!("this token can't use the images of `{}`", foreign.project))
        .because(format!("its role is {role}"))
        .hint("push the image to this project"))
}

pub(crate) const HINT: &str = "`mill up` builds and sends it; `mill image push` sends one that is built";

/// The warnings of a plan about such images.
pub(super) fn note(unavailable: Vec<(WorkloadName, String)>, notes: &mut Notes) {
    for (name, message) in unavailable {
        notes.entry(name).or_default().push(Warning {
            code: WarningCode::ImageUnavailable,
            diagnostic: None,
            message,
            hint: Some(HINT.to_owned()),
        });
    }
}

/// Refuses the digest of another project's pushed image under any name, unless the project already uses that reference.
fn check_digests(cluster: &Cluster, role: &Role, spec: &ProjectSpec) -> Result<(), ApiError> {
    if role.only().is_none() {
        return Ok(());
    }
    let deployed = cluster.projects.get(&spec.name).map(Project::spec);
    for image in spec.containers().flat_map(ContainerSpec::images) {
        let pushed = cluster.images.keys().filter(|id| image.digest.as_ref() == Some(&id.digest));
        let owners: Vec<_> = pushed.map(|id| &id.repository.project).collect();
        let is_foreign = !owners.is_empty() && !owners.iter().any(|owner| role.sees(owner));
        let is_deployed = deployed
            .iter()
            .flat_map(ProjectSpec::containers)
            .flat_map(ContainerSpec::images)
            .any(|old| old == image);
        if is_foreign && !is_deployed {
            return Err(ApiError::new(Code::Forbidden, format!("this token can't use the image {image}"))
                .because("the digest belongs to an image that was pushed to another project")
                .hint("push the image to this project"));
        }
    }
    Ok(())
}
