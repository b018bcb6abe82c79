//! Keeps the versions of secrets that were deleted or have aged out, while a backup may need them.
//!
//! # Why
//! - **The state doesn't know the store's backups.** So every version is retained at first, and the leader erases it when it has
//!   listed the store.
//! - **They are apart from the other secrets,** so that no list, deploy or rollback finds them.

use std::sync::Arc;

use mill_model::retention::DAY;
use mill_model::{Pin, SecretId, Timestamp, limits};

use crate::level::BACKUP_HISTORY;
use crate::secret::{Secret, SecretVersion};
use crate::{Cluster, CommandOutput};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedSecret {
    pub version: SecretVersion,
    pub retired_at: Timestamp,
}

impl Cluster {
    /// Returns a version that is in use, hidden by a purge, or retained.
    pub fn stored_version(&self, pin: &Pin) -> Option<&SecretVersion> {
        self.sealed(pin).or_else(|| Some(&self.retained_secrets.get(pin)?.version))
    }

    /// Lists all such versions. Each needs every new cluster key.
    pub fn stored_versions(&self) -> impl Iterator<Item = (&SecretId, u32, &SecretVersion)> {
        let present = self
            .secrets
            .iter()
            .flat_map(|(id, secret)| secret.versions.iter().map(move |(number, it)| (id, *number, it)));
        present.chain(self.retained_secrets.iter().map(|(pin, it)| (&pin.secret, pin.version, &it.version)))
    }

    /// Lists the retained versions of one secret, the oldest first.
    pub fn retained_versions(&self, id: &SecretId) -> impl DoubleEndedIterator<Item = &Pin> {
        let pin = |version| Pin { secret: id.clone(), version };
        self.retained_secrets.range(pin(0)..=pin(u32::MAX)).map(|(pin, _)| pin)
    }

    /// Replaces a secret, and retains the versions that it loses.
    pub(crate) fn put_secret(&mut self, id: &SecretId, new: Secret) {
        let pin = |version: &u32| Pin { secret: id.clone(), version: *version };
        for number in new.versions.keys() {
            self.retained_secrets.remove(&pin(number));
        }
        let is_copy = id.scope.project().is_some_and(|project| self.rehearsal_in(project).is_some());
        let retains = self.level >= BACKUP_HISTORY && !is_copy;
        let saved_until =
            if self.backup_store.is_some() { Some(Timestamp(u64::MAX)) } else { self.store_removed_at };
        if retains && let Some(old) = self.secrets.get(id) {
            let lost = old.versions.iter().filter(|(number, _)| !new.versions.contains_key(*number));
            for (number, version) in lost.filter(|(_, version)| Some(version.at) <= saved_until) {
                let retained = RetainedSecret { version: version.clone(), retired_at: self.time };
                self.retained_secrets.insert(pin(number), retained);
            }
        }
        self.secrets.insert(id.clone(), Arc::new(new));
    }

    pub(crate) fn erase_secrets(&mut self, pins: &[Pin]) -> CommandOutput {
        for pin in pins {
            self.retained_secrets.remove(pin);
        }
        CommandOutput::Plain
    }

    /// Gives each of these secrets that doesn't exist the value of that version.
    pub(crate) fn revive_secrets(&mut self, pins: &[Pin]) -> CommandOutput {
        for pin in pins {
            let id = &pin.secret;
            if self.secret(id).is_none()
                && let Some(version) = self.stored_version(pin).cloned()
            {
                let mut secret = self.secrets.get(id).map(|known| Secret::clone(known)).unwrap_or_default();
                secret.latest = self.next_secret_version(id);
                secret.versions.insert(secret.latest, version);
                self.put_secret(id, secret);
            }
        }
        self.note_change_to_save();
        CommandOutput::Plain
    }

    /// Erases short-lived versions that no known backup has, if the secrets need their space. A burst of changes is then never refused.
    pub(crate) fn make_room_for_secrets(&mut self) {
        if self.secrets_bytes() <= limits::SECRETS_BYTES_MAX {
            return;
        }
        for (pin, RetainedSecret { version, retired_at }) in &self.retained_secrets.clone() {
            let mut watches = self.backup_watches.iter();
            let is_saved = watches.any(|(id, watch)| {
                pin.secret.scope.is_open_to(&id.project) && watch.last.begun_at >= version.at
            });
            if !is_saved && retired_at.since(version.at) < DAY {
                self.retained_secrets.remove(pin);
            }
        }
    }
}
