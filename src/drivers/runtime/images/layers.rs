//! Finds stored layers by their uncompressed digest, the *diff ID*, and rebuilds layers from deltas.
//!
//! # Why
//! - **A config only claims the diff IDs of its layers.** If a wrong claim were believed, it would break every later image with that
//!   layer. So the node unpacks each layer once, and records the result in `images/_diff-ids/HEX`.
//! - **A rebuilt layer is stored like an uploaded one.** Pulls, copies, backups and older nodes know nothing of deltas.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use flate2::bufread::MultiGzDecoder;
use mill_drivers_system::files;
use mill_local::image::delta::{self, Signature};
use mill_local::image::{ContentHasher, GZIP, ZSTD};
use mill_model::{BaseLayer, BlobDescriptor, Digest, ImageId, ImageRef, ProjectName};

use super::blobs::{check_room, failed};
use super::manifest::{self, Document, OCI_ZSTD};
use super::{Blob, BlobError, BlobStore, config};

/// No project can have this name.
const DIFF_IDS: &str = "_diff-ids";

/// Bytes of a base that are unpacked between two checks of the free space. Each check demands this much, also for a small layer.
const UNPACK_STEP_BYTES: u64 = 1 << 20;

/// Large enough that system calls don't matter beside hashing.
const BUFFER_BYTES: usize = 256 << 10;

/// Times that a rebuilt layer may repeat its base. A client sends a layer with more repetitions in full.
const BASE_COPIES_MAX: u64 = 4;

/// The highest ratio of gzip's format, which bounds a delta's own content as it does an uploaded layer's.
const GZIP_RATIO_MAX: u64 = 1032;

/// The layers that a node has for a new image.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LayerMatches {
    /// By diff ID.
    pub found: BTreeMap<Digest, BlobDescriptor>,
    /// The layers of the previous image that the new one doesn't have, the highest first.
    pub bases: Vec<BaseLayer>,
}

/// A layer that is to be rebuilt from a base and an uploaded delta.
#[derive(Debug, Clone)]
pub struct Patch {
    pub base: BaseLayer,
    pub delta: Digest,
    pub diff_id: Digest,
    /// Uncompressed size of the layer.
    pub size: u64,
}

impl BlobStore {
    /// Searches images for layers, and gives those to a project. `previous` counts only if it is among `images`.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn find_layers(
        &self,
        project: &ProjectName,
        diff_ids: Vec<Digest>,
        images: Vec<ImageId>,
        previous: Option<ImageId>,
    ) -> Result<LayerMatches, BlobError> {
        let store = self.clone();
        self.while_awaited(project, move |directory, caller| {
            files::create_private_directory(directory).map_err(failed(directory))?;
            let mut matches = LayerMatches::default();
            let readable = images.iter().filter_map(|id| Some((id, store.layers_of(id)?)));
            for (id, layers) in readable {
                let donor = store.directory_of(&id.repository.project);
                for (diff_id, blob) in layers.into_iter().rev() {
                    if !diff_ids.contains(&diff_id) {
                        if previous.as_ref() == Some(id) && donor.join(blob.digest.hex()).exists() {
                            matches.bases.push(BaseLayer {
                                project: id.repository.project.clone(),
                                blob: blob.digest,
                            });
                        }
                    } else if !matches.found.contains_key(&diff_id)
                        && store
                            .diff_id_of(&donor, &blob.digest, caller)
                            .is_ok_and(|actual| actual == diff_id)
                        && claim(&donor, directory, &blob).is_ok()
                    {
                        matches.found.insert(diff_id, blob);
                    }
                }
            }
            Ok(matches)
        })
        .await
    }

    /// Lists the chunks of a layer.
    ///
    /// # Errors
    /// The project has no such blob, or it can't be unpacked.
    pub async fn signature(&self, project: &ProjectName, layer: Digest) -> Result<Signature, BlobError> {
        self.while_awaited(project, move |directory, caller| {
            unpack(&directory.join(layer.hex()))
                .and_then(|(_, content)| Signature::of(caller.cancellable(content)))
                .map_err(unusable(&layer))
        })
        .await
    }

    /// Rebuilds a layer, checks its diff ID, and stores it in place of the delta.
    ///
    /// # Errors
    /// A blob is missing, the result is another layer, or the disk fails.
    pub async fn patch(&self, project: &ProjectName, patch: Patch) -> Result<BlobDescriptor, BlobError> {
        let store = self.clone();
        self.while_awaited(project, move |directory, caller| {
            let base = unpack_base(&store.directory_of(&patch.base.project), &patch.base.blob, caller)?;
            check_room(directory, patch.size)?;
            let Blob { digest, size } =
                rebuild(directory, base, &patch, caller).map_err(unusable(&patch.delta))?;
            store.record(&digest, &patch.diff_id).map_err(failed(directory))?;
            files::remove(&directory.join(patch.delta.hex())).map_err(failed(directory))?;
            Ok(BlobDescriptor { media_type: OCI_ZSTD.to_owned(), digest, size })
        })
        .await
    }

    /// Returns the names of a blob's files, as [`Self::files`] lists them.
    pub fn files_of(project: &ProjectName, blob: &Digest) -> [PathBuf; 2] {
        [project.as_str(), DIFF_IDS].map(|directory| Path::new(directory).join(blob.hex()))
    }

    /// As [`Self::within`], for work that must end when the future is dropped. A small blob can unpack to gigabytes.
    async fn while_awaited<T: Send + 'static>(
        &self,
        project: &ProjectName,
        work: impl FnOnce(&Path, &Caller) -> Result<T, BlobError> + Send + 'static,
    ) -> Result<T, BlobError> {
        let waiting = Arc::new(());
        let caller = Caller(Arc::downgrade(&waiting));
        self.within(project, move |directory| work(directory, &caller)).await
    }

    /// Lists an image's layers with the diff IDs that its config claims. `None` if this node can't read it.
    fn layers_of(&self, id: &ImageId) -> Option<Vec<(Digest, BlobDescriptor)>> {
        let image = ImageRef::pushed(&id.repository);
        let directory = self.directory_of(&id.repository.project);
        let read = |digest: &Digest| {
            let most = mill_model::limits::IMAGE_CONFIG_BYTES_MAX;
            super::blobs::read(&directory.join(digest.hex()), 0, most).ok().flatten()
        };
        let Document::Manifest(manifest) = manifest::read(&image, None, &read(&id.digest)?).ok()? else {
            return None;
        };
        let diff_ids = config::read(&image, &read(&manifest.config.digest)?).ok()?.rootfs.diff_ids;
        let blobs = manifest.layers.into_iter().map(|layer| BlobDescriptor {
            media_type: layer.media_type,
            digest: layer.digest,
            size: layer.size,
        });
        Some(diff_ids.into_iter().zip(blobs).collect())
    }

    fn diff_id_of(&self, directory: &Path, blob: &Digest, caller: &Caller) -> io::Result<Digest> {
        let recorded = fs::read_to_string(self.root.join(DIFF_IDS).join(blob.hex()));
        if let Ok(Ok(diff_id)) = recorded.map(|text| text.parse()) {
            return Ok(diff_id);
        }

        let (_, content) = unpack(&directory.join(blob.hex()))?;
        let diff_id = Blob::of(caller.cancellable(content))?.digest;
        self.record(blob, &diff_id)?;
        Ok(diff_id)
    }

    /// The file isn't synced: an incomplete one is no digest, and is written again.
    fn record(&self, blob: &Digest, diff_id: &Digest) -> io::Result<()> {
        let directory = self.root.join(DIFF_IDS);
        files::create_private_directory(&directory)?;
        fs::write(directory.join(blob.hex()), diff_id.as_str())
    }
}

/// Gives a project's directory a blob that matches its descriptor, and protects that from the next sweep.
fn claim(donor: &Path, directory: &Path, blob: &BlobDescriptor) -> io::Result<()> {
    let path = directory.join(blob.digest.hex());
    if !path.exists() {
        fs::hard_link(donor.join(blob.digest.hex()), &path)?;
    }
    let file = File::open(&path)?;
    let (format, _) = unpack(&path)?;
    if file.metadata()?.len() != blob.size || !blob.media_type.ends_with(format) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    file.set_modified(std::time::SystemTime::now())
}

/// Returns the last word of a layer's media type, and its uncompressed content.
fn unpack(path: &Path) -> io::Result<(&'static str, Box<dyn Read>)> {
    let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
    Ok(match file.fill_buf()? {
        head if head.starts_with(&GZIP) => ("gzip", Box::new(MultiGzDecoder::new(file))),
        head if head.starts_with(&ZSTD) => ("zstd", Box::new(zstd::Decoder::with_buffer(file)?)),
        _ => ("tar", Box::new(file)),
    })
}

/// Unpacks a layer into a file without a name, because a delta reads it in any order.
fn unpack_base(directory: &Path, base: &Digest, caller: &Caller) -> Result<File, BlobError> {
    let (_, content) = unpack(&directory.join(base.hex())).map_err(unusable(base))?;
    let mut content = caller.cancellable(content);
    let mut file =
        BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(directory).map_err(failed(directory))?);
    loop {
        check_room(directory, UNPACK_STEP_BYTES)?;
        if io::copy(&mut (&mut content).take(UNPACK_STEP_BYTES), &mut file).map_err(unusable(base))? == 0 {
            return file.into_inner().map_err(io::Error::from).map_err(failed(directory));
        }
    }
}

/// zstd takes a fraction of gzip's time, here and when containerd unpacks the layer.
fn rebuild(directory: &Path, base: File, patch: &Patch, caller: &Caller) -> io::Result<Blob> {
    let delta = File::open(directory.join(patch.delta.hex()))?;
    let most = base.metadata()?.len() * BASE_COPIES_MAX + delta.metadata()?.len() * GZIP_RATIO_MAX;
    if patch.size > most {
        return Err(io::Error::other(format!("this delta and its base can't make more than {most} bytes")));
    }

    let file = tempfile::NamedTempFile::new_in(directory)?;
    let encoder = zstd::Encoder::new(file.as_file(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
    let mut layer = HashingWriter { inner: encoder, hasher: ContentHasher::default() };
    delta::apply(
        delta,
        base,
        patch.size,
        BufWriter::with_capacity(BUFFER_BYTES, caller.cancellable(&mut layer)),
    )?;
    if layer.hasher.finish() != patch.diff_id {
        return Err(io::Error::other(format!("the rebuilt layer isn't {}", patch.diff_id)));
    }

    layer.inner.finish()?.sync_data()?;
    let blob = Blob::of(file.reopen()?)?;
    file.persist(directory.join(blob.digest.hex()))?;
    Ok(blob)
}

/// The future that waits for work on another thread.
struct Caller(Weak<()>);

/// A reader or writer that fails once its caller has left.
struct CancellableStream<'a, T> {
    inner: T,
    caller: &'a Caller,
}

impl Caller {
    const fn cancellable<T>(&self, inner: T) -> CancellableStream<'_, T> {
        CancellableStream { inner, caller: self }
    }

    fn check(&self) -> io::Result<()> {
        self.0.upgrade().map(drop).ok_or_else(|| io::Error::other("it was cancelled"))
    }
}

impl<R: Read> Read for CancellableStream<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.caller.check()?;
        self.inner.read(buffer)
    }
}

impl<W: Write> Write for CancellableStream<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.caller.check()?;
        self.inner.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

struct HashingWriter<W> {
    inner: W,
    hasher: ContentHasher,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        self.inner.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn unusable(digest: &Digest) -> impl FnOnce(io::Error) -> BlobError {
    move |source| BlobError::Unusable { digest: digest.clone(), source }
}

#[cfg(test)]
mod tests {
    use mill_model::Workload;
    use serde_json::json;

    use super::*;

    fn digest(content: &[u8]) -> Digest {
        Blob::of(content).unwrap().digest
    }

    /// Stores an image with one layer, whose config claims the diff ID of `claimed`.
    async fn image(store: &BlobStore, project: &str, content: &[u8], claimed: &[u8]) -> ImageId {
        let project = project.parse().unwrap();
        let put = async |bytes: Vec<u8>| json!({"mediaType": OCI_ZSTD, "size": bytes.len(), "digest": store.put(&project, bytes.into()).await.unwrap()});
        let layer = put(zstd::encode_all(content, 1).unwrap()).await;
        let config = json!({"rootfs": {"type": "layers", "diff_ids": [digest(claimed)]}});
        let config = put(config.to_string().into()).await;
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]});
        let digest = store.put(&project, manifest.to_string().into()).await.unwrap();
        ImageId { repository: Workload { project, name: "web".parse().unwrap() }, digest }
    }

    #[tokio::test]
    async fn layer_is_found_only_in_the_given_images_and_by_its_actual_content() {
        let directory = tempfile::tempdir().unwrap();
        let store = BlobStore::in_directory(directory.path());
        let wrong = image(&store, "preview", b"other files", b"files").await;
        let right = image(&store, "staging", b"files", b"files").await;
        let shop = "shop".parse().unwrap();
        let find = async |images| {
            store.find_layers(&shop, vec![digest(b"files")], images, Some(right.clone())).await.unwrap()
        };

        assert_eq!(find(vec![wrong.clone()]).await, LayerMatches::default());
        let blob = find(vec![wrong, right.clone()]).await.found.remove(&digest(b"files")).unwrap();
        let stored = store.read(&shop, &blob.digest, 0).await.unwrap().unwrap();
        assert_eq!(zstd::decode_all(&*stored).unwrap(), b"files");
        assert!(store.signature(&"blog".parse().unwrap(), blob.digest).await.is_err());
    }

    #[tokio::test]
    async fn patched_layer_is_stored_only_with_the_right_diff_id() {
        let directory = tempfile::tempdir().unwrap();
        let store = BlobStore::in_directory(directory.path());
        let old = vec![7; 5000];
        let new = [&old[..], b"more"].concat();
        let previous = image(&store, "shop", &old, &old).await;
        let shop = "shop".parse().unwrap();
        let base = store
            .find_layers(&shop, vec![digest(&new)], vec![previous.clone()], Some(previous))
            .await
            .unwrap()
            .bases
            .remove(0);
        let mut bytes = vec![];
        let sizes =
            delta::write(&*new, &store.signature(&shop, base.blob.clone()).await.unwrap(), &mut bytes)
                .unwrap();
        let delta = store.put(&shop, bytes.into()).await.unwrap();
        let patch = Patch { base, delta, diff_id: digest(&new), size: sizes.total };

        let files = store.files().await.unwrap().len();
        assert!(store.patch(&shop, Patch { diff_id: digest(&old), ..patch.clone() }).await.is_err());
        assert!(store.patch(&shop, Patch { size: 1 << 20, ..patch.clone() }).await.is_err());
        assert_eq!(store.files().await.unwrap().len(), files);

        let blob = store.patch(&shop, patch.clone()).await.unwrap();
        assert_eq!(store.read(&shop, &patch.delta, 0).await.unwrap(), None);
        let stored = store.read(&shop, &blob.digest, 0).await.unwrap().unwrap();
        assert_eq!((zstd::decode_all(&*stored).unwrap(), digest(&stored)), (new, blob.digest));
    }

    #[tokio::test]
    async fn work_ends_when_its_caller_leaves() {
        let directory = tempfile::tempdir().unwrap();
        let store = BlobStore::in_directory(directory.path());
        let shop = "shop".parse().unwrap();
        let (begin, begun) = tokio::sync::oneshot::channel();
        let (end, ended) = tokio::sync::oneshot::channel();
        let work = store.while_awaited(&shop, |_, caller| {
            begin.send(()).unwrap();
            end.send(io::copy(&mut caller.cancellable(io::repeat(0).take(1 << 40)), &mut io::sink()))
                .unwrap();
            Ok(())
        });

        tokio::select! {
            _ = work => panic!("the work has ended early"),
            _ = begun => {}
        }
        assert_eq!(ended.await.unwrap().unwrap_err().to_string(), "it was cancelled");
    }
}
