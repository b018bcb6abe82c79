//! Writes a layer as a difference from an earlier one, and rebuilds it from that.
//!
//! The node lists the chunks of the earlier layer, the *base*, in a [`Signature`]. So a client needs no copy of the base.
//!
//! A *delta* is a gzip stream of instructions with big-endian numbers. `COPY` has the offset and the length (`u64`) of a range
//! of the uncompressed base. `INSERT` has a length (`u64`) and that many bytes.
//!
//! # Why
//! - **Tar headers are chunks of their own.** A fresh checkout changes the time in every header, but no content.
//! - **A chunk's hash is short.** The node checks the digest of the whole layer, so a collision costs only a full upload.

use std::collections::HashMap;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fastcdc::v2020::StreamCDC;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use ring::digest::{SHA256, digest};

/// Chunks in a signature, which bounds the memory of both sides. 200,000 files with 2 GiB have about half as many.
pub const CHUNKS_MAX: usize = 1 << 20;

/// An edit within a large file costs one or two chunks, and a signature is under a thousandth of that file.
const CHUNK_BYTES_MIN: usize = 4 << 10;
const CHUNK_BYTES_AVERAGE: usize = 16 << 10;
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Size of a tar header, and the unit to which content is padded.
const BLOCK_BYTES: u64 = 512;

const COPY: u8 = 0;
const INSERT: u8 = 1;

/// The first eight bytes of a chunk's SHA-256, and its length as a `u32`.
type ChunkId = [u8; 12];

/// The first [`CHUNKS_MAX`] chunks of a layer, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signature(Vec<ChunkId>);

/// Sizes of the uncompressed layer that a delta describes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DeltaSizes {
    pub total: u64,
    /// The part that comes from the base.
    pub copied: u64,
}

impl Signature {
    /// Reads an uncompressed layer.
    ///
    /// # Errors
    /// It can't be read.
    pub fn of(layer: impl Read) -> io::Result<Self> {
        let mut chunks = vec![];
        split(layer, |chunk| {
            if chunks.len() < CHUNKS_MAX {
                chunks.push(identify(chunk));
            }
            Ok(())
        })?;
        Ok(Self(chunks))
    }

    pub fn from_base64(text: &str) -> Option<Self> {
        let bytes = STANDARD.decode(text).ok()?;
        let (chunks, rest) = bytes.as_chunks();
        rest.is_empty().then(|| Self(chunks.to_vec()))
    }

    pub fn to_base64(&self) -> String {
        STANDARD.encode(self.0.as_flattened())
    }

    pub const fn chunk_count(&self) -> usize {
        self.0.len()
    }

    pub fn total_bytes(&self) -> u64 {
        self.0.iter().map(length).sum()
    }

    /// Returns the number of this layer's bytes that a base has too.
    pub fn shared_bytes(&self, base: &Self) -> u64 {
        let known = base.offsets();
        self.0.iter().filter(|chunk| known.contains_key(*chunk)).map(length).sum()
    }

    fn offsets(&self) -> HashMap<ChunkId, u64> {
        let mut offsets = HashMap::with_capacity(self.0.len());
        let mut offset = 0;
        for chunk in &self.0 {
            offsets.entry(*chunk).or_insert(offset);
            offset += length(chunk);
        }
        offsets
    }
}

/// Writes the delta of an uncompressed layer.
///
/// # Errors
/// The layer can't be read, or the delta can't be written.
pub fn write(layer: impl Read, base: &Signature, delta: impl Write) -> io::Result<DeltaSizes> {
    let offsets = base.offsets();
    let mut delta = BufWriter::new(GzEncoder::new(delta, Compression::default()));
    let mut sizes = DeltaSizes::default();
    // The range of the base that the chunks since the last instruction have.
    let mut range = 0..0;

    split(layer, |chunk| {
        let length = chunk.len() as u64;
        let offset = offsets.get(&identify(chunk)).copied();
        sizes.total += length;
        if offset != Some(range.end) {
            write_copy(&mut delta, &range)?;
            let start = offset.unwrap_or_default();
            range = start..start;
        }
        if offset.is_some() {
            range.end += length;
            sizes.copied += length;
            return Ok(());
        }
        delta.write_all(&[INSERT])?;
        delta.write_all(&length.to_be_bytes())?;
        delta.write_all(chunk)
    })?;

    write_copy(&mut delta, &range)?;
    delta.into_inner()?.finish()?;
    Ok(sizes)
}

/// Rebuilds a layer of at most `size` bytes from its delta and the uncompressed base.
///
/// # Errors
/// The delta doesn't fit the base or the size, or I/O fails.
pub fn apply(
    delta: impl Read,
    mut base: impl Read + Seek,
    size: u64,
    mut layer: impl Write,
) -> io::Result<()> {
    let invalid =
        || io::Error::new(io::ErrorKind::InvalidData, "the delta doesn't match its base or its size");
    let mut delta = BufReader::new(GzDecoder::new(delta));
    let mut left = size;
    let mut kind = [0];
    while delta.read(&mut kind)? > 0 {
        if kind == [COPY] {
            base.seek(SeekFrom::Start(read_number(&mut delta)?))?;
        }
        let length = read_number(&mut delta)?;
        left = left.checked_sub(length).ok_or_else(invalid)?;

        let source: &mut dyn Read = match kind {
            [COPY] => &mut base,
            [INSERT] => &mut delta,
            _ => return Err(invalid()),
        };
        if length == 0 || io::copy(&mut source.take(length), &mut layer)? != length {
            return Err(invalid());
        }
    }
    layer.flush()
}

/// Passes all bytes of a stream to `visit` in chunks, even if it isn't a tar archive.
fn split(layer: impl Read, mut visit: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut layer = BufReader::with_capacity(CHUNK_BYTES_MAX, layer);
    let mut buffer = Vec::with_capacity(CHUNK_BYTES_AVERAGE);
    loop {
        buffer.clear();
        if (&mut layer).take(BLOCK_BYTES).read_to_end(&mut buffer)? == 0 {
            return Ok(());
        }
        visit(&buffer)?;

        let size = content_size(&buffer).unwrap_or_default();
        let mut content = (&mut layer).take(size);
        buffer.clear();
        if size > CHUNK_BYTES_AVERAGE as u64 {
            for chunk in StreamCDC::new(content, CHUNK_BYTES_MIN, CHUNK_BYTES_AVERAGE, CHUNK_BYTES_MAX) {
                visit(&chunk?.data)?;
            }
        } else if content.read_to_end(&mut buffer)? > 0 {
            visit(&buffer)?;
        }
    }
}

/// Returns the padded size of the content that follows a tar header.
fn content_size(header: &[u8]) -> Option<u64> {
    if header.len() as u64 != BLOCK_BYTES {
        return None;
    }
    tar::Header::from_byte_slice(header).entry_size().ok()?.checked_next_multiple_of(BLOCK_BYTES)
}

fn identify(chunk: &[u8]) -> ChunkId {
    let mut id = ChunkId::default();
    let (hash, length) = id.split_at_mut(8);
    hash.copy_from_slice(digest(&SHA256, chunk).as_ref().split_at(8).0);
    length.copy_from_slice(&u32::try_from(chunk.len()).unwrap_or(u32::MAX).to_be_bytes());
    id
}

fn length(&[.., a, b, c, d]: &ChunkId) -> u64 {
    u32::from_be_bytes([a, b, c, d]).into()
}

fn write_copy(delta: &mut impl Write, range: &std::ops::Range<u64>) -> io::Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    delta.write_all(&[COPY])?;
    delta.write_all(&range.start.to_be_bytes())?;
    delta.write_all(&(range.end - range.start).to_be_bytes())
}

fn read_number(delta: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    delta.read_exact(&mut bytes)?;
    Ok(u64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use sha2::{Digest as _, Sha256};

    use super::*;

    /// Bytes that don't compress.
    fn noise(seed: usize, length: usize) -> Vec<u8> {
        (0_u32..).flat_map(|block| Sha256::digest(format!("{seed} {block}"))).take(length).collect()
    }

    fn layer(files: &[Vec<u8>], time: u64) -> Vec<u8> {
        let mut archive = tar::Builder::new(vec![]);
        for (number, content) in files.iter().enumerate() {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mtime(time);
            archive.append_data(&mut header, format!("app/{number}"), content.as_slice()).unwrap();
        }
        archive.into_inner().unwrap()
    }

    /// Returns the delta, after checking that it rebuilds the layer.
    fn round_trip(base: &[u8], new: &[u8]) -> Vec<u8> {
        let signature = Signature::from_base64(&Signature::of(base).unwrap().to_base64()).unwrap();
        let mut delta = vec![];
        let sizes = write(new, &signature, &mut delta).unwrap();
        let mut rebuilt = vec![];
        apply(&*delta, Cursor::new(base), sizes.total, &mut rebuilt).unwrap();
        assert!(rebuilt == new);
        delta
    }

    #[test]
    fn edit_in_a_fresh_checkout_costs_only_the_headers_and_its_chunks() {
        let mut files: Vec<_> = (0..300).map(|seed| noise(seed, 3000)).collect();
        files.push(noise(300, 1 << 20));
        let base = layer(&files, 1);
        files[7].push(b'\n');
        files[300].insert(1000, b'x');

        let size = round_trip(&base, &layer(&files, 2)).len();
        assert!(size < 15_000 + CHUNK_BYTES_MAX, "{size}");
        assert!(round_trip(&base, &base).len() < 100);
    }

    #[test]
    fn any_bytes_are_rebuilt_from_any_base() {
        let whole = layer(&[noise(1, 70_000), vec![], vec![0; 200_000], noise(1, 70_000)], 1);
        let mut samples = vec![noise(2, 5000), whole[700..].to_vec()];
        samples.extend([0, 1, 512, 513, 40_000, whole.len()].map(|length| whole[..length].to_vec()));
        for base in &samples {
            for new in &samples {
                round_trip(base, new);
            }
        }
    }

    #[test]
    fn delta_is_refused_beyond_its_base_or_its_size() {
        let base = layer(&[noise(1, 3000)], 1);
        let delta = round_trip(&base, &base);
        let size = base.len() as u64;
        assert!(apply(&*delta, Cursor::new(&base[..100]), size, io::sink()).is_err());
        assert!(apply(&*delta, Cursor::new(&base), size - 1, io::sink()).is_err());
        assert!(apply(&delta[..delta.len() / 2], Cursor::new(&base), size, io::sink()).is_err());
    }

    #[test]
    fn formats_are_stable() {
        assert_eq!(Signature::of(&b"abc"[..]).unwrap().to_base64(), "ungWv48Bz+oAAAAD");
        let mut rebuilt = vec![];
        apply(&include_bytes!("golden/delta.gz")[..], Cursor::new("an old layer"), 11, &mut rebuilt).unwrap();
        assert_eq!(rebuilt, b"a new layer");
    }
}
