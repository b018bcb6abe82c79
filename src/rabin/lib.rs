//! Computes the Rabin fingerprints at which rustic_core cuts files into chunks.
//!
//! It has the part of `rustic_cdc`'s interface that rustic_core uses, and gives the same fingerprints.
//!
//! # Why
//! rustic_core makes a new [`Rabin64`] for each file. The original fills its tables by 16,000 divisions, which takes longer than
//! the rest of a small file's backup. Both tables are linear in their index, so 16 entries determine all others.
//!
//! Remove this crate when rustic_core keeps its tables between files.

/// A polynomial over GF(2). Bit `n` is the coefficient of `x^n`.
pub type Polynom64 = u64;

pub trait Polynom {
    /// Returns -1 for zero.
    fn degree(&self) -> i32;

    /// `divisor` must not be zero.
    #[must_use]
    fn modulo(&self, divisor: &Self) -> Self;
}

impl Polynom for Polynom64 {
    fn degree(&self) -> i32 {
        self.checked_ilog2().map_or(-1, u32::cast_signed)
    }

    fn modulo(&self, divisor: &Self) -> Self {
        let mut remainder = *self;
        while let shift @ 0.. = remainder.degree() - divisor.degree() {
            remainder ^= divisor << shift;
        }
        remainder
    }
}

pub trait RollingHash64 {
    /// Starts again with one byte less than a window, and returns the number of bytes that it has taken.
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>) -> usize;

    /// Adds a byte, and drops the oldest one.
    fn slide(&mut self, byte: u8);
}

/// The fingerprint of a window that slides over bytes.
#[derive(Debug)]
pub struct Rabin64 {
    /// The window's bytes as a polynomial, modulo the repository's.
    pub hash: Polynom64,
    /// Its length is a power of two.
    window: Vec<u8>,
    oldest: usize,
    /// The position of the hash's highest byte.
    top_shift: i32,
    /// For each value of the oldest byte, its share of the hash.
    leaving: [Polynom64; 256],
    /// For each value of the highest byte, the multiple of the divisor that cancels it after a shift.
    reducing: [Polynom64; 256],
}

impl Rabin64 {
    /// The window has `2^window_bits` bytes. The degree of `divisor` must be from 8 to 56.
    pub fn new_with_polynom(window_bits: u32, divisor: &Polynom64) -> Self {
        let window = vec![0; 1 << window_bits];
        let degree = divisor.degree();
        let oldest_weight =
            window.iter().skip(1).fold(1, |weight: Polynom64, _| (weight << 8).modulo(divisor));
        let cancel = |top: Polynom64| top ^ top.modulo(divisor);
        Self {
            hash: 0,
            window,
            oldest: 0,
            top_shift: degree - 8,
            leaving: linear_table(|bit| (oldest_weight << bit).modulo(divisor)),
            reducing: linear_table(|bit| cancel(1 << degree << bit)),
        }
    }
}

impl RollingHash64 for Rabin64 {
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>) -> usize {
        self.hash = 0;
        self.window.fill(0);
        self.oldest = 0;
        for byte in bytes.take(self.window.len() - 1) {
            self.slide(byte);
        }
        self.oldest
    }

    #[inline]
    fn slide(&mut self, byte: u8) {
        let left = std::mem::replace(&mut self.window[self.oldest], byte);
        self.oldest = (self.oldest + 1) & (self.window.len() - 1);

        let rest = self.hash ^ self.leaving[usize::from(left)];
        let [top, ..] = (rest >> self.top_shift).to_le_bytes();
        self.hash = (rest << 8 | Polynom64::from(byte)) ^ self.reducing[usize::from(top)];
    }
}

/// Tabulates a linear function of a byte, from its values for the eight single bits.
fn linear_table(of_bit: impl Fn(u32) -> Polynom64) -> [Polynom64; 256] {
    let mut table = [0; 256];
    for bit in 0..u8::BITS {
        let value = of_bit(bit);
        let (without_bit, with_bit) = table.split_at_mut(1 << bit);
        for (entry, without) in with_bit.iter_mut().zip(without_bit) {
            *entry = *without ^ value;
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The irreducible polynomial of restic's own tests.
    const DIVISOR: Polynom64 = 0x003D_A335_8B4D_C173;

    /// Other fingerprints would move the chunks' borders, and each changed file would be uploaded in full.
    #[test]
    fn fingerprint_is_the_remainder_of_the_window_and_that_of_the_original_crate() {
        let bytes: Vec<u8> =
            (0..5000_u32).map(|it| it.wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect();
        let mut rabin = Rabin64::new_with_polynom(6, &DIVISOR);
        rabin.slide(7);
        let mut rest = bytes.iter().copied();
        assert_eq!(rabin.reset_and_prefill_window(&mut rest), 63);

        for (byte, window) in rest.zip(bytes.windows(64)) {
            rabin.slide(byte);
            let append = |hash: Polynom64, byte: &u8| (hash << 8 | Polynom64::from(*byte)).modulo(&DIVISOR);
            assert_eq!(rabin.hash, window.iter().fold(0, append));
        }
        assert_eq!(rabin.hash, 0x0014_DA31_8776_0B64, "the value of rustic_cdc 0.3.1");
    }
}
