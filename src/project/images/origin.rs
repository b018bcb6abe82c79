//! Finds out whether an image of this machine's store has come from a registry.
//!
//! # Why
//! The cluster asks, because it is the one that would pull the image, with its logins, its mirrors and its platform.

use mill_api::images::{LOOK_UP, LookupQuery, Presence};
use mill_api::{Api, ClientError, Code};
use mill_local::builder::{Builder, ImageOrigin, StoredImage};
use mill_model::{ImageRef, ProjectName};

use crate::error::ProjectError;

/// An image of Docker's or Podman's store.
pub(super) struct StoreEntry<'a> {
    pub(super) name: &'a ImageRef,
    pub(super) builder: Builder,
    pub(super) stored: &'a StoredImage,
    /// The value of `PATH`.
    pub(super) path: &'a str,
}

pub(super) enum Origin {
    Local,
    /// It has the pinned image, if the nodes can pull exactly this one.
    Registry(Option<ImageRef>),
}

impl StoreEntry<'_> {
    /// Fails unless the store or the registry gives a clear answer.
    pub(super) async fn is_local(&self, api: &Api, project: &ProjectName) -> Result<bool, ProjectError> {
        Ok(match self.stored.origin {
            ImageOrigin::Local => true,
            ImageOrigin::Registry => false,
            ImageOrigin::Unknown => matches!(self.ask_registry(api, project).await?, Origin::Local),
        })
    }

    pub(super) async fn ask_registry(
        &self,
        api: &Api,
        project: &ProjectName,
    ) -> Result<Origin, ProjectError> {
        let mut origin = Origin::Local;
        for digest in &self.stored.digests {
            let image = self.name.pinned(digest.clone());
            match self.presence(api, project, &image).await? {
                Presence::Present => return Ok(Origin::Registry(Some(image))),
                Presence::OtherPlatform => origin = Origin::Registry(None),
                Presence::Absent => {}
            }
        }
        Ok(origin)
    }

    async fn presence(
        &self,
        api: &Api,
        project: &ProjectName,
        image: &ImageRef,
    ) -> Result<Presence, ProjectError> {
        match api.call(LOOK_UP, project, &LookupQuery { image: image.clone() }).await {
            Ok(lookup) => Ok(lookup.presence),
            // Nodes before Mill 0.4 don't have this route.
            Err(ClientError::Refused(refusal)) if refusal.code == Code::NotFound => {
                Ok(if self.builder.is_published(image, self.path).await {
                    Presence::Present
                } else {
                    Presence::Absent
                })
            }
            // The project may not pull from there, so only an upload can work.
            Err(ClientError::Refused(refusal)) if refusal.code == Code::Forbidden => Ok(Presence::Absent),
            Err(source) => Err(ProjectError::UnknownImageOrigin { image: self.name.to_string(), source }),
        }
    }
}
