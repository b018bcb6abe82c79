//! Describes the data that nothing backs up.

use mill_control::backups::unprotected;
use mill_fsm::Cluster;
use mill_model::Timestamp;

/// Volumes that `mill status` names. More wouldn't fit on a line.
const VOLUMES_NAMED: usize = 3;

/// The note of `mill status`. `None` if all volumes are protected.
pub(crate) fn unprotected_note(cluster: &Cluster, now: Timestamp) -> Option<String> {
    let all = unprotected(cluster, now);
    let mut names: Vec<String> = all.iter().take(VOLUMES_NAMED).map(ToString::to_string).collect();
    if all.len() > VOLUMES_NAMED {
        names.push(format!("and {} more", all.len() - VOLUMES_NAMED));
    }
    (!all.is_empty()).then(|| format!("not backed up: {}; {}", names.join(", "), unprotected_hint(cluster)))
}

pub const fn unprotected_hint(cluster: &Cluster) -> &'static str {
    if cluster.backup_store.is_some() {
        "run `mill backup schedule nightly`"
    } else {
        "run `mill backup store set LOCATION`"
    }
}
