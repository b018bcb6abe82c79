//! Images in memory: a registry that can be told to lack, refuse, stall and lie.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use mill_drivers_system::host::Disk;
use mill_model::{Bytes, Digest, ImageRef, Timestamp};

use super::config::sha256;
use super::{
    ClusterImages, GcReport, ImageConfig, Images, Layer, Login, Logins, Progress, PullError, RegistryCopies,
    StoredImage, read_document,
};

/// Images of a node in a test. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeImages {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// Digests of tags, by registry, repository and tag.
    tags: BTreeMap<String, Digest>,
    /// Settings of images, by digest or repository.
    configs: BTreeMap<String, ImageConfig>,
    /// The manifests of indexes, by their architectures.
    indexes: BTreeMap<Digest, Vec<(String, Digest)>>,
    missing: BTreeSet<String>,
    logins: Logins,
    cluster: Option<Arc<dyn ClusterImages>>,
    /// Registries that accept only this login.
    wanted: Logins,
    failures: Vec<PullError>,
    slow: Duration,
    stored: BTreeMap<Digest, StoredImage>,
    pulls: u32,
    collections: u32,
    disk: Option<Disk>,
}

impl FakeImages {
    /// Sets the digest of a tag from now on. A tag that was never set has a digest made from its name.
    pub fn set_tag(&self, image: &ImageRef, digest: Digest) {
        self.state().tags.insert(key(image), digest);
    }

    /// Sets the settings of a pinned image, or else of all images of a repository.
    pub fn set_config(&self, image: &ImageRef, config: ImageConfig) {
        let key = image.digest.as_ref().map_or(image.repository.as_str(), Digest::as_str);
        self.state().configs.insert(key.to_owned(), config);
    }

    /// Makes an image an index of these manifests, each with its architecture.
    pub fn set_index(&self, index: Digest, manifests: Vec<(String, Digest)>) {
        self.state().indexes.insert(index, manifests);
    }

    /// The registry doesn't have this image (whatever its tag or digest).
    pub fn lose(&self, image: &ImageRef) {
        self.state().missing.insert(format!("{}/{}", image.registry, image.repository));
    }

    /// Makes a registry accept only this login from now on.
    pub fn lock(&self, registry: &str, login: Login) {
        self.state().wanted.insert(registry.to_owned(), login);
    }

    /// The next call to a registry fails so; several are used up in order.
    pub fn fail_next(&self, error: PullError) {
        self.state().failures.push(error);
    }

    /// Each call to a registry takes this long.
    pub fn slow_down(&self, each: Duration) {
        self.state().slow = each;
    }

    /// Forgets an image behind Mill's back.
    pub fn forget(&self, digest: &Digest) {
        self.state().stored.remove(digest);
    }

    /// Sets the free share of the images' disk, in percent of 100 GiB.
    pub fn leave_free(&self, percent: u64) {
        let (path, free, size) = ("/".into(), Bytes(percent << 30), Bytes(100 << 30));
        self.state().disk = Some(Disk { path, free, size, inodes_free: u64::MAX });
    }

    /// Pulls that reached the registry.
    pub fn pulls(&self) -> u32 {
        self.state().pulls
    }

    /// Returns the number of times that unused images were removed.
    pub fn collections(&self) -> u32 {
        self.state().collections
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates the work of a registry before it responds.
    async fn ask(&self, image: &ImageRef) -> Result<(), PullError> {
        let slow = self.state().slow;
        if !slow.is_zero() {
            tokio::time::sleep(slow).await;
        }
        let cluster = self.state().cluster.clone();
        if let Some(cluster) = cluster.as_ref().filter(|it| image.digest.is_some() && it.has_copy(image))
            && let Ok(blob) = sha256(image.untagged().to_string().as_bytes()).parse()
            && read_document(&**cluster, image, &blob).await.is_ok()
        {
            return Ok(());
        }
        if let Some((cluster, id)) = cluster.zip(image.pushed_id()) {
            read_document(&*cluster, image, &id.digest).await?;
        }
        let mut state = self.state();
        if !state.failures.is_empty() {
            return Err(state.failures.remove(0));
        }
        let login = state.logins.get(&image.registry);
        if state.wanted.get(&image.registry).is_some_and(|wanted| login != Some(wanted)) {
            let user = login.map(|login| login.user.clone());
            return Err(PullError::Unauthorized { image: image.clone().into(), status: 401, user });
        }
        match state.missing.contains(&format!("{}/{}", image.registry, image.repository)) {
            true => Err(PullError::NoSuchImage { image: image.clone().into() }),
            false => Ok(()),
        }
    }
}

/// Half of an image: there, or on its way.
fn layer(digest: &Digest, unpacked: bool) -> Layer {
    Layer { digest: digest.clone(), bytes_done: if unpacked { 512 } else { 0 }, bytes_total: 512, unpacked }
}

fn key(image: &ImageRef) -> String {
    format!("{}/{}:{}", image.registry, image.repository, image.tag.as_deref().unwrap_or_default())
}

#[async_trait]
impl Images for FakeImages {
    fn know(&self, logins: Logins) {
        self.state().logins = logins;
    }

    fn know_cluster(&self, cluster: Arc<dyn ClusterImages>) {
        self.state().cluster = Some(cluster);
    }

    async fn resolve(&self, image: &ImageRef) -> Result<Digest, PullError> {
        if let Some(digest) = &image.digest {
            return Ok(digest.clone());
        }
        self.ask(image).await?;
        let told = self.state().tags.get(&key(image)).cloned();
        match told {
            Some(digest) => Ok(digest),
            None => sha256(key(image).as_bytes())
                .parse()
                .map_err(|_| PullError::NotPinned { image: image.clone().into() }),
        }
    }

    async fn config(&self, image: &ImageRef) -> Result<ImageConfig, PullError> {
        let is_here = image.digest.as_ref().is_some_and(|digest| self.state().stored.contains_key(digest));
        if !is_here {
            self.ask(image).await?;
        }
        let configs = &self.state().configs;
        let own = image.digest.as_ref().and_then(|digest| configs.get(digest.as_str()));
        Ok(own.or(configs.get(&image.repository)).cloned().unwrap_or_default())
    }

    async fn manifests(
        &self,
        image: &ImageRef,
        architectures: &[String],
    ) -> Result<BTreeSet<Digest>, PullError> {
        self.ask(image).await?;
        let digest =
            image.digest.clone().ok_or_else(|| PullError::NotPinned { image: image.clone().into() })?;
        let Some(index) = self.state().indexes.get(&digest).cloned() else { return Ok([digest].into()) };
        Ok(index
            .into_iter()
            .filter(|(own, _)| architectures.contains(own))
            .map(|(_, digest)| digest)
            .collect())
    }

    async fn pull(
        &self,
        image: &ImageRef,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(), PullError> {
        let Some(digest) = image.digest.clone() else {
            return Err(PullError::NotPinned { image: image.clone().into() });
        };
        if self.state().stored.contains_key(&digest) {
            return Ok(());
        }
        let (low, high) = (layer(&digest, true), layer(&digest, false));
        progress(Progress { layers: vec![low.clone(), high], trouble: None });
        self.ask(image).await?;
        progress(Progress { layers: vec![low.clone(), low], trouble: None });
        let mut state = self.state();
        state.pulls += 1;
        let image = ImageRef { tag: None, ..image.clone() };
        let stored = StoredImage { image, digest: digest.clone(), bytes: 1024, pulled_at: Timestamp(0) };
        state.stored.insert(digest, stored);
        Ok(())
    }

    /// The copy has one blob, which is the image's name.
    async fn copy(&self, image: &ImageRef, to: &RegistryCopies, _: u64) -> Result<(), PullError> {
        self.ask(image).await?;
        let blob = to.blobs.put(image, image.untagged().to_string().into()).await?;
        Ok(to.complete(image, &[blob]).await?)
    }

    async fn list(&self) -> Result<Vec<StoredImage>, PullError> {
        Ok(self.state().stored.values().cloned().collect())
    }

    async fn disk(&self) -> Option<Disk> {
        self.state().disk.clone()
    }

    async fn remove_unused(&self, keep: &BTreeSet<Digest>) -> Result<GcReport, PullError> {
        let mut state = self.state();
        state.collections += 1;
        let before = state.stored.len();
        state.stored.retain(|digest, _| keep.contains(digest));
        let images = u32::try_from(before - state.stored.len()).unwrap_or(u32::MAX);
        Ok(GcReport { images, snapshots: images * 2, bytes: u64::from(images) * 1024 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_fake_pulls_once_forgets_and_fails_as_told() {
        let images = FakeImages::default();
        let web: ImageRef = "web:v1".parse().unwrap();
        let pinned = web.pinned(images.resolve(&web).await.unwrap());
        for _ in 0..2 {
            images.pull(&pinned, &|_| {}).await.unwrap();
        }
        assert_eq!(images.pulls(), 1);
        let digest = pinned.digest.clone().unwrap();
        assert_eq!(images.remove_unused(&[digest.clone()].into()).await.unwrap().images, 0);
        images.forget(&digest);
        images.lose(&web);
        assert!(matches!(images.pull(&pinned, &|_| {}).await, Err(PullError::NoSuchImage { .. })));
        assert!(matches!(images.pull(&web, &|_| {}).await, Err(PullError::NotPinned { .. })));
    }
}
