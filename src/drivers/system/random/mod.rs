//! Randomness, as an injected source: the kernel's in production, a seed's in tests.

#[cfg(any(test, feature = "fakes"))]
mod fake;

use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use thiserror::Error;

#[cfg(any(test, feature = "fakes"))]
pub use fake::SeededRandom;

/// The kernel gave no random bytes.
#[derive(Debug, Error)]
#[error("failed to generate random bytes")]
pub struct RandomError(#[source] Errno);

/// A source of random bytes.
pub trait Random: Send + Sync + 'static {
    /// Fills `bytes`. Good enough for keys.
    ///
    /// # Errors
    /// The source gave none.
    fn fill(&self, bytes: &mut [u8]) -> Result<(), RandomError>;

    /// A number, each as likely as any other.
    ///
    /// # Errors
    /// The source gave none.
    fn number(&self) -> Result<u64, RandomError> {
        let mut bytes = [0; 8];
        self.fill(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
}

/// The kernel's generator: getrandom(2).
#[derive(Debug, Default, Clone, Copy)]
pub struct KernelRandom;

impl Random for KernelRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), RandomError> {
        let mut filled = 0;
        while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match getrandom(rest, GetRandomFlags::empty()) {
                Ok(count) => filled += count,
                Err(Errno::INTR) => {}
                Err(error) => return Err(RandomError(error)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_never_gives_the_same_twice_and_a_seed_always_does() {
        assert_ne!(KernelRandom.number().unwrap(), KernelRandom.number().unwrap());
        let draw = |seed| (0..3).map(|_| SeededRandom::new(seed).number().unwrap()).collect::<Vec<_>>();
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        let mut odd = [0; 13];
        SeededRandom::new(1).fill(&mut odd).unwrap();
        assert_ne!(odd, [0; 13]);
    }
}
