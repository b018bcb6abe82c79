//! Chooses faults and their moments. They have no seed, because the timing of real processes can't be repeated anyway.

use std::hash::{BuildHasher as _, RandomState};

/// Returns a number below `limit`.
pub fn random(limit: u64) -> u64 {
    RandomState::new().hash_one(()) % limit
}
