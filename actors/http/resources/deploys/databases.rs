//! Keeps a rollback from returning what a database's data has already followed: its passwords, and its program.
//!
//! # Why
//! - **A password is changed in the data too.** With the old one, every client is refused.
//! - **A tag such as `postgres:17` moves without anyone asking.** An older program may be unable to open what the newer one wrote.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::plan::{Warning, WarningCode};
use mill_api::{ApiError, Code};
use mill_control::databases::is_database;
use mill_fsm::{Cluster, Project};
use mill_model::{DeployId, ImageRef, Pin, ProjectSpec, SecretId, WorkloadName};

use super::images::containers_mut;
use crate::server::Server;

/// Changes the target of a rollback to the deploy `to`, of all or of some services, and returns a warning for each thing that it keeps.
pub(super) fn keep(
    server: &Server,
    cluster: &Cluster,
    project: &Project,
    (to, services): (DeployId, &BTreeSet<WorkloadName>),
    target: &mut ProjectSpec,
) -> Result<Vec<Warning>, ApiError> {
    // The data of a project that is down has followed its last config.
    let Some(present) = cluster.spec_before_next_deploy(&project.name) else { return Ok(vec![]) };
    let options: Vec<String> = services.iter().map(|name| format!(" --service {name}")).collect();
    let hint =
        format!("`mill rollback {}{} --to {to} --exact` returns that too", project.name, options.concat());
    let warning = |message| Warning::new(WarningCode::Other, message, &hint);

    let versions = current_passwords(server, cluster, &present, target);
    for pin in containers_mut(target).flat_map(|(_, container)| &mut container.pins) {
        pin.version = versions.get(&pin.secret).copied().unwrap_or(pin.version);
    }
    let names: Vec<String> = versions.keys().map(ToString::to_string).collect();
    let changes_nothing =
        |target: &ProjectSpec| project.is(target) && cluster.open_deploys(&project.name).next().is_none();
    if !names.is_empty() && changes_nothing(target) {
        return Err(ApiError::new(Code::Conflict, format!("#{to} differs only in {}", names.join(", ")))
            .because(
                "a rollback keeps a database's secrets, because the database may accept only the new values",
            )
            .hint(format!("if it still has the old ones, {hint}")));
    }
    let mut warnings: Vec<Warning> = names
        .iter()
        .map(|name| warning(format!("the secret {name} keeps its value, because a database may have it")))
        .collect();

    let mut with_images = target.clone();
    let mut kept = vec![];
    for service in &mut with_images.services {
        let Some(now) = present.service(&service.name).map(|now| &now.container) else { continue };
        if is_database(now, &present)
            && service.container.is_stateful()
            && has_moved(&service.container.image, &now.image)
        {
            service.container.image = now.image.clone();
            kept.push(warning(format!(
                "{} keeps its image, which has the same tag and may have converted the data",
                service.name
            )));
        }
    }
    // If the images are all that has changed, the user means them.
    if !changes_nothing(&with_images) {
        *target = with_images;
        warnings.extend(kept);
    }
    Ok(warnings)
}

/// Returns the present versions of the databases' secrets that differ in the target, and of the secrets that contain one of
/// those, as a connection string does.
fn current_passwords(
    server: &Server,
    cluster: &Cluster,
    present: &ProjectSpec,
    target: &ProjectSpec,
) -> BTreeMap<SecretId, u32> {
    let has_changed =
        |pin: &&Pin| target.pins().any(|old| old.secret == pin.secret && old.version != pin.version);
    let stays = |name| target.service(name).is_some();
    let databases =
        present.services.iter().filter(|it| stays(&it.name) && is_database(&it.container, present));
    let passwords: BTreeSet<&Pin> = databases.flat_map(|it| &it.container.pins).filter(has_changed).collect();

    let value = |pin: &Pin| {
        server.backend.drivers().seal.open(&pin.secret.to_string(), &cluster.sealed(pin)?.sealed).ok()
    };
    let values: Vec<_> =
        passwords.iter().filter_map(|pin| value(pin)).filter(|it| !it.expose().is_empty()).collect();
    let has_password = |pin: &&Pin| {
        value(pin).is_some_and(|own| {
            values
                .iter()
                .map(|it| it.expose().as_slice())
                .any(|part| own.expose().windows(part.len()).any(|it| it == part))
        })
    };
    let containing = present.pins().filter(has_changed).filter(has_password);
    containing.chain(passwords.iter().copied()).map(|pin| (pin.secret.clone(), pin.version)).collect()
}

/// Returns true if one tag has meant both images. A digest in the file is the user's own change, but looks the same here.
fn has_moved(old: &ImageRef, new: &ImageRef) -> bool {
    old.digest != new.digest && old.unpinned() == new.unpinned()
}
