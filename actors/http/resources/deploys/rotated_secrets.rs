//! Finds the secrets that a rollback returns to an earlier value, which may have been replaced because it had leaked.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::plan::{Warning, WarningCode};
use mill_fsm::{Cluster, Project};
use mill_model::{Pin, ProjectSpec, SecretId};

/// Keeps the present users of each route with `basic-auth`, unless the rollback would then change nothing.
pub(super) fn keep_users(cluster: &Cluster, project: &Project, target: &mut ProjectSpec) -> Vec<Warning> {
    let present = present_versions(cluster, project);
    let mut with_users = target.clone();
    let mut kept = BTreeSet::new();
    for service in &mut with_users.services {
        let lists: Vec<&str> =
            service.routes.iter().filter_map(|route| route.rules.basic_auth.as_deref()).collect();
        for pin in service.container.pins.iter_mut().filter(|pin| lists.contains(&pin.secret.name.as_str())) {
            if let Some(version) = present.get(&pin.secret).filter(|version| **version > pin.version) {
                pin.version = *version;
                kept.insert(pin.secret.clone());
            }
        }
    }
    if kept.is_empty() || project.is(&with_users) {
        return vec![];
    }

    *target = with_users;
    let warning = |secret| {
        let message = format!("the secret {secret} keeps its value, because it lists the users of a route");
        Warning::new(WarningCode::Other, message, "`mill rollback --exact` returns that too")
    };
    kept.into_iter().map(warning).collect()
}

pub(super) fn warnings(cluster: &Cluster, project: &Project, target: &ProjectSpec) -> Vec<Warning> {
    let present = present_versions(cluster, project);
    let is_earlier = |pin: &&Pin| present.get(&pin.secret).is_some_and(|version| *version > pin.version);
    let earlier: BTreeSet<&Pin> = target.pins().filter(is_earlier).collect();
    let warning = |Pin { secret, version }: &Pin| {
        Warning::new(
            WarningCode::Other,
            format!("the secret {secret} gets its earlier version {version} again"),
            format!("if that value must not be used any more, run `mill secret set {secret} --roll`"),
        )
    };
    earlier.into_iter().map(warning).collect()
}

fn present_versions(cluster: &Cluster, project: &Project) -> BTreeMap<SecretId, u32> {
    let spec = cluster.spec_before_next_deploy(&project.name);
    spec.iter().flat_map(ProjectSpec::pins).map(|pin| (pin.secret.clone(), pin.version)).collect()
}
