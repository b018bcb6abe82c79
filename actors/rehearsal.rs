//! Makes the command that begins a rehearsal, with the project's secrets encrypted for its copy.

use std::collections::BTreeSet;

use mill_control::backups::History;
use mill_control::leader::DownNodes;
use mill_control::rehearsal::{Refusal, RehearsedDeploy, plan};
use mill_drivers_pki::seal::{Seal, SealError};
use mill_drivers_storage::store::StoreError;
use mill_fsm::rehearsal::RehearsalStep;
use mill_fsm::{Cluster, Command};
use mill_model::backup::Snapshot;
use mill_model::{Pin, SecretBox, SecretId};
use thiserror::Error;

use crate::backups::store::OpenStore;
use crate::member::MemberContext;

#[derive(Debug, Error)]
pub enum BeginError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the secret `{0}` is no longer stored")]
    SecretGone(Pin),
    #[error("a secret can't be decrypted")]
    Seal(#[from] SealError),
    #[error("the backup store can't be read")]
    Store(#[from] StoreError),
}

/// The facts from which a rehearsal is planned.
pub struct Planner<'a> {
    pub cluster: &'a Cluster,
    pub snapshots: &'a [Snapshot],
    pub down: &'a DownNodes,
    pub seal: &'a dyn Seal,
    /// The values that came with the deploy. The project itself doesn't get them.
    pub sent: &'a [(Pin, SecretBox<Vec<u8>>)],
}

impl Planner<'_> {
    /// # Errors
    /// The deploy can't be rehearsed.
    pub fn begin(&self, deploy: &RehearsedDeploy) -> Result<Command, BeginError> {
        let project = &deploy.target.name;
        let new = plan(self.cluster, &History::new(self.cluster, self.snapshots), self.down, deploy)?;
        let mut pins = BTreeSet::new();
        pins.extend(
            new.target.iter().flat_map(|it| it.pins()).filter(|it| it.secret.scope.project().is_some()),
        );

        let mut secrets = vec![];
        for pin in pins {
            let secret = SecretId::of_project(project.clone(), pin.secret.name.clone());
            let value = self.value_of(Pin { secret, version: pin.version })?;
            secrets.push((pin.clone(), self.seal.seal(&pin.secret.to_string(), &value)?));
        }
        Ok(Command::Rehearse(project.clone(), RehearsalStep::Begin(Box::new(new), secrets)))
    }

    fn value_of(&self, pin: Pin) -> Result<SecretBox<Vec<u8>>, BeginError> {
        if let Some((_, value)) = self.sent.iter().find(|(sent, _)| *sent == pin) {
            return Ok(value.clone());
        }
        let Some(version) = self.cluster.sealed(&pin) else { return Err(BeginError::SecretGone(pin)) };
        Ok(self.seal.open(&pin.secret.to_string(), &version.sealed)?)
    }
}

/// Plans a rehearsal that no user has asked for.
pub(crate) async fn begin_unattended(
    node: &MemberContext,
    cluster: &Cluster,
    deploy: &RehearsedDeploy,
) -> Result<Command, BeginError> {
    let drivers = &node.outside.drivers;
    let mut snapshots = vec![];
    if cluster.backup_store.is_some() {
        snapshots = OpenStore::of(cluster, &drivers.stores, &*drivers.seal)?.list().await?.snapshots;
    }
    let down = node.published.down_nodes(&node.timings);
    Planner { cluster, snapshots: &snapshots, down: &down, seal: &*drivers.seal, sent: &[] }.begin(deploy)
}
