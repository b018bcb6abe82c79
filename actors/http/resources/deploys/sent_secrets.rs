//! Handles the secrets whose values come with a deploy.
//!
//! # Why
//! A plan must show what a new value changes without setting it, and a deploy that is refused shouldn't have set it.
//! Each deploy pins the version that has its own value, so two that arrive at once don't get each other's.
//! A one-off run stores its values under other names, because a deploy without a value takes the secret's newest one.

use std::collections::{BTreeMap, BTreeSet};

use mill_api::deploys::DeployRequest;
use mill_api::plan::{Warning, WarningCode};
use mill_api::secrets::Value;
use mill_api::{ApiError, Code};
use mill_config::ClusterFacts;
use mill_drivers_pki::seal::Seal;
use mill_fsm::project_change::pin_secret;
use mill_fsm::{Cluster, DeployKind, DeployRecord};
use mill_model::limits::SECRETS_MAX;
use mill_model::{Pin, ProjectName, ProjectSpec, SecretBox, SecretId, SecretName, WorkloadName};
use mill_secrets::SecretIndex;

use super::images::containers_mut;
use crate::caller::Caller;
use crate::resources::secrets::{seal_value, store, unfit};
use crate::server::Server;

/// Beginning of the names under which the values of one-off runs are stored.
const RUN_PREFIX: &str = "mill.run.";

/// The values that the cluster doesn't have yet, each with the version that it would get.
#[derive(Default)]
pub(super) struct NewSecrets(BTreeMap<SecretId, (u32, Value)>);

impl NewSecrets {
    pub(super) fn of(
        request: &DeployRequest,
        project: &ProjectName,
        cluster: &Cluster,
        seal: &dyn Seal,
    ) -> Result<Self, ApiError> {
        if request.secrets.len() > SECRETS_MAX {
            return Err(ApiError::new(Code::TooLarge, "the deploy has too many secrets")
                .because(format!("a cluster has at most {SECRETS_MAX}")));
        }
        let mut new = BTreeMap::new();
        for (name, value) in &request.secrets {
            let id = SecretId::of_project(project.clone(), name.clone());
            mill_secrets::check(value.bytes().expose()).map_err(|error| unfit(&id, error))?;
            if newest(cluster, &id, seal).as_ref() != Some(value.bytes()) {
                let version = cluster.next_secret_version(&id);
                new.insert(id, (version, value.clone()));
            }
        }
        Ok(Self(new))
    }

    /// Names the stored secrets that get another value.
    pub(super) fn warnings(&self, cluster: &Cluster, seal: &dyn Seal) -> Vec<Warning> {
        let mut warnings = vec![];
        for (id, (_, value)) in self.0.iter().filter(|(id, _)| cluster.secret(id).is_some()) {
            let history = format!("`mill secret history {id}` lists the versions");
            warnings.push(match version_with(cluster, id, value, seal) {
                Some(version) => Warning::new(
                    WarningCode::SecretChanged,
                    format!("the secret {id} returns to the value of its version {version}"),
                    format!("if that value was replaced on purpose, update the env file or variable that this deploy takes it from; {history}"),
                ),
                None => Warning::new(
                    WarningCode::SecretChanged,
                    format!("the secret {id} gets a new value"),
                    format!("a database keeps the password that it was created with; {history}"),
                ),
            });
        }
        warnings
    }

    /// Warns if another environment gets the secrets of production, because both are deployed with the same `.env`.
    pub(super) fn shared_with_production(
        &self,
        server: &Server,
        caller: &Caller,
        request: &DeployRequest,
    ) -> Option<Warning> {
        // For other callers, the warning would confirm a guessed password.
        let production =
            request.origin.as_ref()?.application.as_ref().filter(|project| caller.role.deploys(project))?;
        let cluster = server.cluster();
        let mut shared = vec![];
        for (id, (_, value)) in &self.0 {
            let original = SecretId::of_project(production.clone(), id.name.clone());
            if newest(&cluster, &original, &*server.backend.drivers().seal).as_ref() == Some(value.bytes()) {
                shared.push(id.name.as_str());
            }
        }

        let project = self.0.keys().next()?.scope.project()?;
        let hint = format!(
            "give it its own with `mill env set -p {project} NAME=VALUE`, or `mill env import -p {project} FILE`; \
             a database keeps the password that it was created with, so change that in the database too"
        );
        let message = format!("{project} gets the same {} as production", shared.join(", "));
        (!shared.is_empty()).then(|| Warning::new(WarningCode::SecretShared, message, hint))
    }

    /// Makes the facts those of a cluster that has them.
    pub(super) fn add_to(&self, facts: &mut ClusterFacts) {
        for (id, (_, value)) in &self.0 {
            facts.secrets.insert(id.name.clone());
            facts.secret_bytes.insert(id.name.to_string(), value.bytes().expose().len());
        }
    }

    /// The secrets of a cluster that has them.
    pub(super) fn index(&self, cluster: &Cluster) -> SecretIndex {
        let known = cluster.secrets().map(|(id, secret)| (id.clone(), secret.latest));
        known.chain(self.0.iter().map(|(id, (version, _))| (id.clone(), *version))).collect()
    }

    pub(super) fn values(&self) -> Vec<(Pin, SecretBox<Vec<u8>>)> {
        let pin = |id: &SecretId, version| Pin { secret: id.clone(), version };
        self.0.iter().map(|(id, (version, value))| (pin(id, *version), value.bytes().clone())).collect()
    }

    pub(super) fn seal(&self, seal: &dyn Seal) -> Result<Vec<(SecretId, Vec<u8>)>, ApiError> {
        self.0.iter().map(|(id, (_, value))| Ok((id.clone(), seal_value(seal, id, value)?))).collect()
    }

    /// Returns the caller with the secrets' names, for the audit log.
    pub(super) fn named_in(&self, caller: &Caller) -> Caller {
        let names: Vec<String> = self.0.keys().map(|id| format!("secret {id}")).collect();
        if names.is_empty() { caller.clone() } else { caller.doing(&names.join(", ")) }
    }

    /// Stores the values for the containers of a one-off run, and leaves the project's secrets as they are.
    pub(super) async fn store_for_run(
        &self,
        server: &Server,
        caller: &Caller,
        target: &mut ProjectSpec,
    ) -> Result<(), ApiError> {
        for (id, (_, value)) in &self.0 {
            let name = SecretName::new(format!("{RUN_PREFIX}{}", id.name)).map_err(|error| {
                ApiError::new(Code::BadRequest, format!("a run can't have its own value of {id}"))
                    .because(error.to_string())
                    .hint("use a shorter name, or deploy the value first")
            })?;
            let own = SecretId { name, ..id.clone() };
            let stored = version_with(&server.cluster(), &own, value, &*server.backend.drivers().seal);
            let version = if let Some(version) = stored {
                version
            } else {
                let caller = caller.for_part(id.name.as_str()).doing(&format!("secret {own}"));
                store(server, &caller, &own, value, None).await?.0
            };

            for (_, container) in containers_mut(target) {
                mill_secrets::rename(container, &id.name, &own.name);
                for pin in container.pins.iter_mut().filter(|pin| pin.secret == *id) {
                    pin.secret = own.clone();
                    pin.version = version;
                }
                container.pins.sort();
            }
        }
        Ok(())
    }

    /// Sets each in an entry of its own, and pins the version that it really got.
    pub(super) async fn store(
        &self,
        server: &Server,
        caller: &Caller,
        target: &mut ProjectSpec,
        kept: &BTreeSet<WorkloadName>,
    ) -> Result<(), ApiError> {
        for (id, (_, value)) in &self.0 {
            let caller = caller.for_part(id.name.as_str()).doing(&format!("secret {id}"));
            let (version, _) = store(server, &caller, id, value, None).await?;
            pin_secret(target, id, version, kept);
        }
        Ok(())
    }
}

/// Warns of each secret whose newest version a rollback has undone, and which the target would get again.
pub(super) fn undone_versions(cluster: &Cluster, target: &ProjectSpec) -> Vec<Warning> {
    let Some(project) = cluster.projects.get(&target.name) else { return vec![] };
    let present = project.spec();
    let is_rollback = |past: &DeployRecord| matches!(past.kind, DeployKind::Rollback { .. });
    let was_undone = |pin: &&Pin| {
        let mut since = project.history.iter().skip_while(|past| past.target.pins().all(|used| used != *pin));
        present.pins().any(|now| now.secret == pin.secret && now.version < pin.version)
            && since.any(is_rollback)
    };

    let undone: BTreeSet<&Pin> = target.pins().filter(was_undone).collect();
    let warning = |Pin { secret, version }: &Pin| {
        Warning::new(
            WarningCode::SecretChanged,
            format!("the secret {secret} gets its version {version} again, which a rollback has undone"),
            format!(
                "to keep the present value, set it again; `mill secret history {secret}` lists the versions"
            ),
        )
    };
    undone.into_iter().map(warning).collect()
}

fn newest(cluster: &Cluster, id: &SecretId, seal: &dyn Seal) -> Option<SecretBox<Vec<u8>>> {
    let secret = cluster.secret(id)?;
    seal.open(&id.to_string(), &secret.versions.get(&secret.latest)?.sealed).ok()
}

/// Returns the last version of a secret that had this value.
fn version_with(cluster: &Cluster, id: &SecretId, value: &Value, seal: &dyn Seal) -> Option<u32> {
    let label = id.to_string();
    let mut versions = cluster.secret(id)?.versions.iter().rev();
    let found = versions.find(|(_, it)| seal.open(&label, &it.sealed).is_ok_and(|old| old == *value.bytes()));
    found.map(|(number, _)| *number)
}
