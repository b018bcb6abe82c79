//! Reads the blobs of images from this node or from another, and serves this node's to the others.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use mill_drivers_runtime::images::{
    Blob, BlobStore, ClusterImages, PullError, RegistryCopies, read_document,
};
use mill_drivers_system::error_chain;
use mill_model::{Digest, ImageId, ImageRef, NodeId, ProjectName, Timings};
use mill_rpc::v1::blobs_client::BlobsClient;
use mill_rpc::v1::{self, ReadBlobRequest, ReadBlobResponse};
use mill_views::images::why_unavailable;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::kit::Crash;
use crate::member::MemberContext;
use crate::raft::PublishedState;
use crate::rpc::Peers;

/// The copies of the cluster's images, as one node reaches them.
#[derive(Clone)]
pub struct ImageCopies {
    pub store: BlobStore,
    pub of_registries: RegistryCopies,
    node: NodeId,
    peers: Peers,
    published: PublishedState,
    timings: Arc<Timings>,
}

impl ImageCopies {
    pub fn of(member: &MemberContext) -> Self {
        let MemberContext { home, identity, peers, published, timings, .. } = member;
        let store = BlobStore::in_directory(home.path());
        Self {
            store,
            of_registries: RegistryCopies::in_directory(home.path()),
            node: identity.node,
            peers: peers.clone(),
            published: published.clone(),
            timings: Arc::clone(timings),
        }
    }

    /// Looks in `store` first, instead of this node's own.
    pub(crate) fn reading_from(&self, store: BlobStore) -> Self {
        Self { store, ..self.clone() }
    }

    /// Copies the blobs of an image that `store` lacks.
    pub(crate) async fn copy_to(&self, id: &ImageId, store: &BlobStore) -> Result<(), Crash> {
        let project = &id.repository.project;
        let image = ImageRef::pushed(&id.repository).pinned(id.digest.clone()).untagged();
        let manifest = read_document(self, &image, &id.digest).await?;
        let (config, mut blobs) = Blob::of_manifest(&image, &manifest)?;
        blobs.push(config);
        for (blob, mut offset) in store.missing(project, blobs.clone()).await? {
            while offset < blob.size {
                let part = self.read(&image, &blob.digest, offset).await?;
                if part.is_empty() {
                    break;
                }
                offset = store.append(project, &blob.digest, offset, part).await?;
            }
        }
        if let Some((blob, _)) = store.missing(project, blobs).await?.pop() {
            return Err(
                PullError::DigestMismatch { url: format!("a blob of {image}"), wanted: blob.digest }.into()
            );
        }
        store.put(project, manifest.into()).await?;
        Ok(())
    }

    /// The error says why no node has given them.
    async fn read_anywhere(&self, image: &ImageRef, blob: &Digest, offset: u64) -> Result<Bytes, String> {
        let here = match image.pushed_repository() {
            Some(repository) => self.store.read(&repository.project, blob, offset).await,
            None => self.of_registries.blobs.read(image, blob, offset).await,
        };
        let mut trouble = match here {
            Ok(Some(part)) => return Ok(part),
            Ok(None) => "its copies are incomplete".to_owned(),
            Err(error) => error_chain(&error),
        };
        let (cluster, down) =
            (Arc::clone(&self.published.cluster.borrow()), self.published.down_nodes(&self.timings));
        let holders = &cluster.holders_of(image) - &down;
        for holder in holders.into_iter().filter(|holder| *holder != self.node) {
            match self.read_at(holder, image, blob, offset).await {
                Ok(part) => return Ok(part),
                Err(reason) => {
                    let name = cluster.nodes.get(&holder).map(|node| node.facts.name.to_string());
                    trouble = format!("{}: {reason}", name.unwrap_or_default());
                }
            }
        }
        let reason = image.pushed_repository().and_then(|_| why_unavailable(&cluster, &down, image));
        Err(reason.unwrap_or(trouble))
    }

    async fn read_at(
        &self,
        node: NodeId,
        image: &ImageRef,
        blob: &Digest,
        offset: u64,
    ) -> Result<Bytes, String> {
        let mut client = BlobsClient::new(self.peers.to(node).map_err(|error| error.to_string())?);
        let mut request = ReadBlobRequest { digest: blob.to_string(), offset, ..ReadBlobRequest::default() };
        match image.pushed_repository() {
            Some(repository) => request.project = repository.project.to_string(),
            None => request.image = image.to_string(),
        }
        let answer = timeout(self.timings.pull_stalled_after, client.read_blob(request))
            .await
            .map_err(|_| "it doesn't answer")?;
        answer.map(|answer| answer.into_inner().part).map_err(|status| status.message().to_owned())
    }
}

impl ClusterImages for ImageCopies {
    fn has_copy(&self, image: &ImageRef) -> bool {
        let holders = self.published.cluster.borrow().holders_of(image);
        !holders.is_subset(&self.published.down_nodes(&self.timings))
    }

    fn read<'a>(
        &'a self,
        image: &'a ImageRef,
        blob: &'a Digest,
        offset: u64,
    ) -> BoxFuture<'a, Result<Bytes, PullError>> {
        let no_copy = |reason| PullError::NoCopy { image: image.clone().into(), reason };
        self.read_anywhere(image, blob, offset).map(move |read| read.map_err(no_copy)).boxed()
    }
}

impl fmt::Debug for ImageCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

#[tonic::async_trait]
impl v1::blobs_server::Blobs for ImageCopies {
    async fn read_blob(
        &self,
        request: Request<ReadBlobRequest>,
    ) -> Result<Response<ReadBlobResponse>, Status> {
        let ReadBlobRequest { project, digest, offset, image } = request.into_inner();
        let invalid = || Status::invalid_argument("invalid blob name");
        let digest: Digest = digest.parse().map_err(|_| invalid())?;
        let part = match (project.parse::<ProjectName>(), image.parse::<ImageRef>()) {
            (Ok(project), _) => self.store.read(&project, &digest, offset).await,
            (_, Ok(image)) => self.of_registries.blobs.read(&image, &digest, offset).await,
            _ => return Err(invalid()),
        };
        let part = part.map_err(|error| Status::internal(error_chain(&error)))?;
        Ok(Response::new(ReadBlobResponse {
            part: part.ok_or_else(|| Status::not_found(format!("it lacks {digest}")))?,
        }))
    }
}
