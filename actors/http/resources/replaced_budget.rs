//! Counts replaced data against a token's storage budget.
//!
//! # Why
//! - **One copy of each existing volume is free**, so that a token can always replace its data and undo that.
//! - **The nodes are asked.** The state doesn't know which copies were deleted early.

use std::collections::BTreeMap;

use mill_api::{ApiError, Code};
use mill_fsm::transfer::Transfer;
use mill_model::limits::BUDGETED_VOLUME;
use mill_model::{Bytes, VolumeId};

use super::replaced_data;
use crate::router::{Answer, Call};

/// Refuses an import or a restore after which the token's projects would keep too much.
pub(super) async fn check(Call { server, caller, .. }: &Call, transfer: &Transfer) -> Answer<()> {
    let Some(token) = caller.token else { return Ok(()) };
    let stored = replaced_data::all(server, caller).await?;
    let cluster = server.cluster();

    let kept = stored.into_iter().filter_map(|data| Some((data.volume?, data.reclaimable.or(data.size))));
    let coming = transfer.volume_ids().filter_map(|id| {
        let size = cluster.volumes.get(&id).filter(|volume| !volume.is_deleted)?.size;
        Some((id, size))
    });
    let copies = kept.chain(coming).filter(|(id, _)| caller.role.deploys(&id.project));

    let exists = |id: &VolumeId| transfer.has(id) || cluster.volumes.get(id).is_some_and(|it| !it.is_deleted);
    let Some((id, extra)) = beyond_one_copy(copies, exists) else { return Ok(()) };
    cluster.check_storage(token, extra).map_err(|error| {
        ApiError::new(Code::Conflict, error.to_string())
            .because("replaced and deleted data is kept for a day, and counts beyond one copy of each existing volume")
            .hint(format!(
                "`mill volume replaced` lists it, and `mill volume replaced {id} --delete` frees some"
            ))
    })
}

/// Adds up the copies, without the largest of each volume that exists. Returns one of the volumes whose copies count.
fn beyond_one_copy(
    copies: impl Iterator<Item = (VolumeId, Option<Bytes>)>,
    exists: impl Fn(&VolumeId) -> bool,
) -> Option<(VolumeId, u64)> {
    let mut largest = BTreeMap::<VolumeId, u64>::new();
    let mut example = None;
    let mut total = 0u64;
    for (id, size) in copies {
        let size = size.unwrap_or(BUDGETED_VOLUME).0;
        if !exists(&id) {
            total = total.saturating_add(size);
            example = Some(id);
        } else if let Some(free) = largest.get_mut(&id) {
            total = total.saturating_add(size.min(*free));
            *free = size.max(*free);
            example = Some(id);
        } else {
            largest.insert(id, size);
        }
    }
    Some((example?, total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_copy_of_an_existing_volume_is_free() {
        let copies =
            [("shop/data", 1), ("shop/data", 8), ("shop/data", 2), ("shop/once", 16), ("shop/gone", 32)];
        let copies = copies.into_iter().map(|(id, size)| (id.parse().unwrap(), Some(Bytes(size))));
        let (_, counted) = beyond_one_copy(copies, |id| id.name.as_str() != "gone").unwrap();
        assert_eq!(counted, 1 + 2 + 32);
    }
}
