//! Exports single layers of an image from a builder's store.
//!
//! # Why
//! `docker save` always writes all layers. Only a push skips some, so the builder pushes to a port of this process.

use std::io::{self, Seek as _};
use std::time::Duration;

use mill_model::Digest;
use tokio::process::Command;

use super::{BuildError, Builder};
use crate::image::receiver::{Delivery, Receiver};
use crate::image::{LocalImage, temporary_file};

/// Docker tries up to three compressed digests that it knows for a layer, and each can cost a push.
const PUSHES_MAX: usize = 4;

/// A builder on this machine connects within milliseconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// An image in a builder's store.
#[derive(Debug)]
pub struct BuilderImage {
    builder: Builder,
    id: Digest,
    pub platform: String,
    pub diff_ids: Vec<Digest>,
}

impl Builder {
    /// Describes an image by one of its tags. `None` if the builder can't.
    pub async fn inspect(self, name: &str) -> Option<BuilderImage> {
        let arguments = match self {
            Self::Buildctl => return None,
            Self::Buildah => [
                "inspect",
                "--type=image",
                "--format={{.FromImageID}} {{.OCIv1.OS}}/{{.OCIv1.Architecture}} {{range .OCIv1.RootFS.DiffIDs}}{{.}} {{end}}",
            ],
            _ => [
                "image",
                "inspect",
                "--format={{.Id}} {{.Os}}/{{.Architecture}} {{range .RootFS.Layers}}{{.}} {{end}}",
            ],
        };
        let mut output = temporary_file().ok()?;
        self.run(Command::new(self.program()).args(arguments).args(["--", name]), Some(&output), &mut |_| {})
            .await
            .ok()?;
        output.rewind().ok()?;

        let output = io::read_to_string(output).ok()?;
        let mut words = output.split_whitespace();
        let id: Digest = format!("sha256:{}", words.next()?.trim_start_matches("sha256:")).parse().ok()?;
        // An image that is named by a digest may have no tag. Docker would then delete it with the tag of the export.
        if name.contains("sha256:") || id.hex().starts_with(name) {
            return None;
        }
        let platform = words.next()?.to_owned();
        let diff_ids = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        Some(BuilderImage { builder: self, id, platform, diff_ids })
    }
}

impl BuilderImage {
    /// Returns the image with at least the needed layers. `None` if the builder can only export all of it.
    pub async fn export(&self, is_needed: impl Fn(&Digest) -> bool) -> Option<LocalImage> {
        let needed: Vec<bool> = self.diff_ids.iter().map(&is_needed).collect();
        let wanted = self.diff_ids.iter().filter(|id| is_needed(id)).chain([&self.id]).cloned().collect();
        let receiver = Receiver::start(wanted).await.ok()?;
        let name = receiver.image_name();
        if !self.reaches(&receiver).await {
            return None;
        }
        if !self.is_docker() {
            return self
                .push(
                    &["push", "--tls-verify=false", self.id.hex(), &format!("docker://{name}")],
                    &receiver,
                    &needed,
                )
                .await;
        }

        self.run(&["tag", self.id.as_str(), &name]).await.ok()?;
        let image = self.push(&["push", &name], &receiver, &needed).await;
        // A tag that stays is replaced by the next export.
        let _ = self.run(&["rmi", "--no-prune", &name]).await;
        image
    }

    /// A builder in a virtual machine or on another host has another loopback, where a stranger could receive the image.
    async fn reaches(&self, receiver: &Receiver) -> bool {
        let name = receiver.image_name();
        let pull: &[&str] =
            if self.is_docker() { &["pull", &name] } else { &["pull", "--tls-verify=false", &name] };
        // The pull fails, because the receiver has no image.
        let _ = tokio::time::timeout(PROBE_TIMEOUT, self.run(pull)).await;
        receiver.was_contacted()
    }

    async fn push(&self, command: &[&str], receiver: &Receiver, needed: &[bool]) -> Option<LocalImage> {
        for _ in 0..PUSHES_MAX {
            self.run(command).await.ok()?;
            match receiver.delivery(&self.id, needed) {
                Delivery::Complete(image) => return Some(image),
                Delivery::Partial => {}
                Delivery::Unusable => break,
            }
        }
        None
    }

    async fn run(&self, arguments: &[&str]) -> Result<(), BuildError> {
        let mut command = Command::new(self.builder.program());
        command.args(arguments).env("DOCKER_CONTENT_TRUST", "0");
        self.builder.run(&mut command, None, &mut |line| tracing::debug!(line, "output of the builder")).await
    }

    const fn is_docker(&self) -> bool {
        matches!(self.builder, Builder::Docker | Builder::Buildx)
    }
}
