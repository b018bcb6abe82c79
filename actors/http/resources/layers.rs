//! Finds the stored layers for a push, and rebuilds layers from deltas.

use std::cmp::Reverse;

use mill_api::images::MissingBlob;
use mill_api::layers::{self, FoundLayers, LayerQuery, LayerSignature, PatchRequest, PatchState};
use mill_api::{ApiError, Code};
use mill_drivers_runtime::images::{Blob, BlobStore, LayerMatches, Patch};
use mill_model::limits::IMAGE_LAYERS_MAX;
use mill_model::{BaseLayer, ProjectName};

use super::images::unstored;
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(layers::FIND, find).serve(layers::SIGNATURE, signature).serve(layers::PATCH, patch);
}

async fn find(
    Call { server, cluster, .. }: Call,
    project: ProjectName,
    query: LayerQuery,
) -> Answer<FoundLayers> {
    if query.diff_ids.len() > IMAGE_LAYERS_MAX {
        return Err(ApiError::new(
            Code::BadRequest,
            format!("an image can't have more than {IMAGE_LAYERS_MAX} layers"),
        )
        .hint("combine steps of its Dockerfile"));
    }

    // The state has only the images that the caller may see.
    let mut images: Vec<_> = cluster.images.iter().collect();
    let previous = query.previous.and_then(|image| image.pushed_id());
    images.sort_by_key(|(id, image)| {
        (previous.as_ref() != Some(*id), id.repository.project != project, Reverse(image.pushed_at))
    });
    let images = images.into_iter().map(|(id, _)| id.clone()).collect();

    let matches = BlobStore::in_directory(&server.data_dir())
        .find_layers(&project, query.diff_ids, images, previous)
        .await;
    let LayerMatches { found, bases } = matches.map_err(|error| unstored(&server, &error))?;
    Ok(FoundLayers { node: server.node_name(), found, bases })
}

async fn signature(
    Call { server, caller, .. }: Call,
    _: ProjectName,
    base: BaseLayer,
) -> Answer<LayerSignature> {
    caller.may_deploy(&base.project)?;
    let signature = BlobStore::in_directory(&server.data_dir()).signature(&base.project, base.blob).await;
    Ok(LayerSignature { chunks: signature.map_err(|error| unstored(&server, &error))?.to_base64() })
}

async fn patch(
    Call { server, caller, .. }: Call,
    project: ProjectName,
    request: PatchRequest,
) -> Answer<PatchState> {
    let PatchRequest { base, delta, diff_id, size } = request;
    caller.may_deploy(&base.project)?;
    let store = BlobStore::in_directory(&server.data_dir());
    let failed = |error| unstored(&server, &error);

    let blob = Blob { digest: delta.digest.clone(), size: delta.size };
    if let Some((Blob { digest, size }, offset)) =
        store.missing(&project, vec![blob]).await.map_err(failed)?.pop()
    {
        return Ok(PatchState::Missing(MissingBlob { digest, size, offset }));
    }
    let patch = Patch { base, delta: delta.digest, diff_id, size };
    store.patch(&project, patch).await.map(PatchState::Stored).map_err(failed)
}
