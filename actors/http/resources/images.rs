//! Images are pushed to the cluster, listed and deleted.

use mill_actors::raft::ProposeError;
use mill_api::endpoint::Octets;
use mill_api::images::{self, BlobEnd, BlobPosition, Image, Images, MissingBlob, Push, PushRequest};
use mill_api::{ApiError, Code};
use mill_drivers_runtime::images::{Blob, BlobError, BlobStore, platform};
use mill_drivers_system::error_chain;
use mill_fsm::image::NewImage;
use mill_fsm::level::PUSHED_IMAGES;
use mill_fsm::{Command, Rejected};
use mill_model::limits::{IMAGE_COPIES, MANIFEST_BYTES_MAX};
use mill_model::{Bytes, ImageId, ImageRef, Workload};

use crate::lookup;
use crate::refusal::{not_proposed, rejected_write};
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(images::LIST, list)
        .serve(images::PUSH, push)
        .serve(images::APPEND, append)
        .serve(images::DELETE, delete);
}

async fn list(Call { server, cluster, .. }: Call) -> Answer<Images> {
    let down = server.down();
    let copies_wanted = cluster.image_keepers(&down).len().clamp(1, IMAGE_COPIES);
    Ok(Images {
        platform: platform(),
        copies_wanted,
        images: mill_views::images::images(&cluster, &down),
        registry_copies: mill_views::images::registry_copies(&cluster, &down),
    })
}

async fn push(
    Call { server, caller, cluster, .. }: Call,
    repository: Workload,
    request: PushRequest,
) -> Answer<Push> {
    if cluster.level < PUSHED_IMAGES {
        return Err(not_proposed(ProposeError::Level { needs: PUSHED_IMAGES, level: cluster.level }));
    }
    let PushRequest { manifest, tag, source } = request;
    let wrong = |what: &str, why: String| {
        ApiError::new(Code::BadRequest, format!("{what} can't be used")).because(why)
    };
    let image = ImageRef { tag: Some(tag.clone()), ..ImageRef::pushed(&repository) };
    if image.to_string().parse().as_ref() != Ok(&image) || manifest.len() as u64 > MANIFEST_BYTES_MAX {
        return Err(wrong(
            "the tag or the manifest",
            "a tag has at most 128 letters, digits, `.`, `_` and `-`, and a manifest 4 MiB".to_owned(),
        ));
    }
    let (config, mut blobs) = Blob::of_manifest(&image, manifest.as_bytes())
        .map_err(|error| wrong("the image", error_chain(&error)))?;
    blobs.push(config);
    let bytes = Bytes(blobs.iter().fold(0, |sum, blob| sum.saturating_add(blob.size)));
    let (store, node, project) =
        (BlobStore::in_directory(&server.data_dir()), server.node_name(), &repository.project);
    // The state has only the images that the caller may see.
    let mut donors: Vec<_> = cluster.images.keys().map(|id| &id.repository.project).collect();
    donors.dedup();
    store.share(project, &donors, &blobs).await.map_err(|error| unstored(&server, &error))?;
    let missing = store.missing(project, blobs).await.map_err(|error| unstored(&server, &error))?;
    let digest = match missing.is_empty() {
        true => store.put(project, manifest.into()).await.map_err(|error| unstored(&server, &error))?,
        false => {
            Blob::of(manifest.as_bytes()).map_err(|error| wrong("the manifest", error.to_string()))?.digest
        }
    };
    if missing.is_empty() {
        let (id, here) =
            (ImageId { repository, digest: digest.clone() }, lookup::node(&cluster, &node)?.facts.id);
        let new = NewImage { id: id.clone(), tag, source, bytes, node: here, by: caller.name.clone() };
        server.write(&caller, Command::AddImage(new), |cluster, _| cluster.images.contains_key(&id)).await?;
    }
    let missing =
        missing.into_iter().map(|(Blob { digest, size }, offset)| MissingBlob { digest, size, offset });
    Ok(Push { node, image: image.pinned(digest), missing: missing.collect() })
}

async fn append(Call { server, .. }: Call, at: BlobPosition, Octets(bytes): Octets) -> Answer<BlobEnd> {
    let store = BlobStore::in_directory(&server.data_dir());
    let offset = store.append(&at.project, &at.digest, at.offset, bytes.into()).await;
    Ok(BlobEnd { offset: offset.map_err(|error| unstored(&server, &error))? })
}

async fn delete(Call { server, caller, cluster, .. }: Call, id: ImageId) -> Answer<Image> {
    let image = mill_views::images::images(&cluster, &server.down())
        .into_iter()
        .find(|image| image.image.pushed_id().as_ref() == Some(&id));
    let image = image.ok_or_else(|| rejected_write(&Rejected::NoSuchImage(id.repository.clone())))?;
    if server.cluster().image_users(&id).iter().any(|user| !caller.role.sees(&user.project)) {
        return Err(ApiError::new(Code::Conflict, "another project uses this version of the image")
            .hint("an admin sees which: `mill image list`"));
    }
    server
        .write(&caller.answering(&image), Command::DeleteImage(id.clone()), |cluster, _| {
            !cluster.images.contains_key(&id)
        })
        .await?;
    Ok(image)
}

pub(super) fn unstored(server: &Server, error: &BlobError) -> ApiError {
    let node = server.node_name();
    let (code, hint) = match error {
        BlobError::NoRoom { .. } => (
            Code::TooLarge,
            format!(
                "free disk space on {node}; `mill image delete` removes old versions. The next push resumes where this one stopped"
            ),
        ),
        BlobError::Unusable { .. } => (Code::Conflict, "upload the whole layer".to_owned()),
        BlobError::Io { .. } => (Code::Crashed, format!("`mill doctor` on {node} checks its disk")),
    };
    ApiError::new(code, format!("{node} can't store the image")).because(error_chain(error)).hint(hint)
}
