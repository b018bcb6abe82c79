//! Computes the checksum that keeps shortened names apart.

/// FNV-1a. Names of existing volumes and previews depend on it, so it must never change.
pub(crate) fn checksum(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
