//! A random source for tests.

use std::sync::{Arc, Mutex, PoisonError};

use mill_model::SplitMix64;

use super::{Random, RandomError};

/// The same bytes for the same seed. For tests only.
#[derive(Debug, Clone)]
pub struct SeededRandom(Arc<Mutex<SplitMix64>>);

impl SeededRandom {
    /// A source that begins at `seed`.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(SplitMix64(seed))))
    }
}

impl Random for SeededRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), RandomError> {
        let mut numbers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&numbers.number().to_le_bytes()[..chunk.len()]);
        }
        Ok(())
    }
}
