//! Caches manifests by digest, because Docker Hub counts every GET of a manifest as a pull.
//!
//! # Why
//! Knowing a digest is no proof of access, and any registry can claim to have one. So the key includes the registry and
//! the repository, and the client confirms each hit with a HEAD request, which Docker Hub doesn't count.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use mill_model::ImageRef;
use mill_model::image::canonical_registry;

use super::{RawManifest, repository};

/// An image needs two entries, an index and a manifest. This covers several large projects.
const ENTRIES_MAX: usize = 512;
/// Manifests typically have 2 to 10 KB, but a single one may have megabytes.
const BYTES_MAX: usize = 4 << 20;

/// Entries by [`key`], the least recently used first.
#[derive(Debug, Default)]
pub(super) struct ManifestCache(Mutex<VecDeque<(String, RawManifest)>>);

impl ManifestCache {
    pub(super) fn get(&self, key: &str) -> Option<RawManifest> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let position = entries.iter().position(|(other, _)| other == key)?;
        let entry = entries.remove(position)?;
        let manifest = entry.1.clone();
        entries.push_back(entry);
        Some(manifest)
    }

    pub(super) fn insert(&self, key: String, manifest: RawManifest) {
        let size = |(_, manifest): &(String, RawManifest)| {
            manifest.body.len() + manifest.media_type.as_ref().map_or(0, String::len)
        };
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|(other, _)| *other != key);
        entries.push_back((key, manifest));
        while entries.len() > ENTRIES_MAX || entries.iter().map(size).sum::<usize>() > BYTES_MAX {
            entries.pop_front();
        }
    }
}

pub(super) fn key(image: &ImageRef, reference: &str) -> String {
    format!("{}/{}@{reference}", canonical_registry(&image.registry), repository(image))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::config::sha256;

    #[test]
    fn least_recently_used_manifest_is_evicted_at_either_limit() {
        for (capacity, bytes) in [(ENTRIES_MAX, 1), (4, BYTES_MAX / 4)] {
            let manifest =
                RawManifest { digest: sha256(b"").parse().unwrap(), media_type: None, body: vec![0; bytes] };
            let cache = ManifestCache::default();
            for number in 0..=capacity {
                cache.insert(number.to_string(), manifest.clone());
                assert!(cache.get("0").is_some());
            }
            assert!(cache.get("1").is_none());
            assert!(cache.get("2").is_some());
        }
    }
}
