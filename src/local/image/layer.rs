//! Turns a layer on this machine into the blob that is uploaded: its compressed content, or a delta.

use std::io::{self, BufReader, Read};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use mill_model::{BaseLayer, BlobDescriptor, Digest};

use super::delta::{self, Signature};
use super::{ArchiveError, CONFIG_TYPE, Extent, GZIP, ZSTD, digest_of, of_copying, spool, temporary_file};

const GZIP_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
const ZSTD_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+zstd";
const DELTA_TYPE: &str = "application/vnd.mill.delta.v1+gzip";

/// A smaller layer is sent faster than the requests for a delta are answered.
const DELTA_LAYER_BYTES_MIN: u64 = 64 << 10;

/// A larger layer is first compared with its only base, because a useless delta takes seconds to compress.
const UNCOMPARED_BYTES_MAX: u64 = 32 << 20;

/// A delta must save this share of its layer to be worth the node's work.
const DELTA_SAVING_PERCENT_MIN: u64 = 10;

#[derive(Debug, Clone)]
pub struct LocalLayer {
    /// Digest of its uncompressed content, according to the image's config.
    pub diff_id: Digest,
    /// `None` if it wasn't exported, because the cluster has it.
    pub(super) content: Option<Extent>,
}

/// Bytes that are ready to be uploaded.
#[derive(Debug, Clone)]
pub struct LocalBlob {
    pub descriptor: BlobDescriptor,
    content: Extent,
}

/// A layer as a difference from a stored one.
#[derive(Debug)]
pub struct LayerDelta {
    pub base: BaseLayer,
    pub blob: LocalBlob,
    /// Uncompressed size of the layer.
    pub size: u64,
}

impl LocalLayer {
    /// Returns true if the layer is large enough for a delta, and this client can unpack it.
    pub fn suits_delta(&self) -> bool {
        self.open().is_ok_and(|(head, content)| head != ZSTD && content.size >= DELTA_LAYER_BYTES_MIN)
    }

    /// Returns the delta from the most similar base. `None` if none is similar.
    ///
    /// # Errors
    /// The layer can't be read, or the disk is full.
    pub fn delta(&self, bases: &[(BaseLayer, Signature)]) -> Result<Option<LayerDelta>, ArchiveError> {
        let best = if bases.len() > 1 || !bases.is_empty() && self.open()?.1.size > UNCOMPARED_BYTES_MAX {
            let own = Signature::of(self.uncompressed()?)?;
            let best = bases.iter().max_by_key(|(_, signature)| own.shared_bytes(signature));
            best.filter(|(_, signature)| saves_enough(own.shared_bytes(signature), own.total_bytes()))
        } else {
            bases.first()
        };
        let Some((base, signature)) = best else { return Ok(None) };

        let file = temporary_file()?;
        let sizes = delta::write(self.uncompressed()?, signature, &file).map_err(of_copying)?;
        if !saves_enough(sizes.copied, sizes.total) {
            return Ok(None);
        }
        let blob = LocalBlob::new(DELTA_TYPE, Extent::whole(file)?)?;
        Ok(Some(LayerDelta { base: base.clone(), blob, size: sizes.total }))
    }

    fn compress(&self) -> Result<LocalBlob, ArchiveError> {
        let (head, content) = self.open()?;
        if head.starts_with(&GZIP) {
            return LocalBlob::new(GZIP_TYPE, content);
        }
        if head == ZSTD {
            return LocalBlob::new(ZSTD_TYPE, content);
        }

        let mut encoder = GzEncoder::new(temporary_file()?, Compression::new(3));
        io::copy(&mut BufReader::with_capacity(1 << 18, content), &mut encoder).map_err(of_copying)?;
        LocalBlob::new(GZIP_TYPE, Extent::whole(encoder.finish().map_err(of_copying)?)?)
    }

    fn uncompressed(&self) -> Result<Box<dyn Read>, ArchiveError> {
        let (head, content) = self.open()?;
        Ok(if head.starts_with(&GZIP) { Box::new(MultiGzDecoder::new(content)) } else { Box::new(content) })
    }

    /// Returns the bytes that identify its compression, and all of its content.
    fn open(&self) -> Result<(Vec<u8>, Extent), ArchiveError> {
        let content = self.content.clone().ok_or_else(|| ArchiveError::Missing(self.diff_id.to_string()))?;
        Ok((Extent { size: content.size.min(4), ..content.clone() }.bytes()?, content))
    }
}

impl LocalBlob {
    pub(super) fn new(media_type: &str, content: Extent) -> Result<Self, ArchiveError> {
        let digest = digest_of(content.clone())?;
        Ok(Self {
            descriptor: BlobDescriptor { media_type: media_type.to_owned(), digest, size: content.size },
            content,
        })
    }

    /// Wraps an image's config.
    ///
    /// # Errors
    /// The disk is full.
    pub fn config(bytes: &[u8]) -> Result<Self, ArchiveError> {
        Self::new(CONFIG_TYPE, Extent::whole(spool(bytes)?)?)
    }

    /// Returns at most `most` bytes.
    ///
    /// # Errors
    /// The disk fails.
    pub fn read(&self, offset: u64, most: u64) -> io::Result<Vec<u8>> {
        let Extent { file, start, size } = self.content.clone();
        let offset = offset.min(size);
        Extent { file, start: start + offset, size: most.min(size - offset) }.bytes()
    }
}

/// Compresses the plain ones among some layers, on all cores.
///
/// # Errors
/// A layer can't be read, or the disk is full.
pub fn compress_all(layers: &[&LocalLayer]) -> Result<Vec<LocalBlob>, ArchiveError> {
    let mut blobs = vec![];
    for batch in layers.chunks(std::thread::available_parallelism().map_or(1, usize::from)) {
        std::thread::scope(|scope| {
            let threads: Vec<_> = batch.iter().map(|layer| scope.spawn(|| layer.compress())).collect();
            for thread in threads {
                blobs.push(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
            }
            Ok::<_, ArchiveError>(())
        })?;
    }
    Ok(blobs)
}

const fn saves_enough(shared: u64, total: u64) -> bool {
    shared * 100 >= total * DELTA_SAVING_PERCENT_MIN
}
