//! Looks up images in the store of this machine's Docker or Podman.

use std::process::Stdio;
use std::time::Duration;

use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{Digest, ImageRef};
use tokio::process::Command;

use super::Builder;

/// An engine answers within milliseconds, and a registry within seconds. One that hangs must not hold up a deploy.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An image in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredImage {
    pub id: Digest,
    pub origin: ImageOrigin,
    /// The digests that it has in the repository of its name.
    pub digests: Vec<Digest>,
    /// True if it has several tags in that repository, as after `docker tag app:v1 app:latest`.
    pub is_retagged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageOrigin {
    /// It was built, tagged or loaded here, and not pushed.
    Local,
    Registry,
    /// Podman and Docker's containerd store give every image a digest, so only the registry can tell.
    Unknown,
}

impl Builder {
    /// `None` if the store lacks the image, or there is no store. `path` is the value of `PATH`.
    pub async fn stored_image(self, name: &str, path: &str) -> Option<StoredImage> {
        let format = "--format={{.Id}}{{range .RepoDigests}} {{.}}{{end}}{{range .RepoTags}} {{.}}{{end}}";
        let output = self.query(&["image", "inspect", format, "--", name], path).await?;
        parse(&name.parse().ok()?, str::from_utf8(&output.stdout).ok()?)
    }

    /// Returns the time at which Docker last gave an image a tag, in RFC 3339.
    pub async fn tagged_at(self, name: &str, path: &str) -> Option<String> {
        let output = self
            .query(&["image", "inspect", "--format={{json .Metadata.LastTagTime}}", "--", name], path)
            .await?;
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).trim().trim_matches('"').to_owned())
    }

    /// Returns true only if the registry confirms that it has this image.
    pub async fn is_published(self, image: &ImageRef, path: &str) -> bool {
        let output = self.query(&["manifest", "inspect", "--", &image.untagged().to_string()], path).await;
        output.is_some_and(|output| output.status.success())
    }

    /// Returns the times at which an image was created and tagged, in RFC 3339. There are none for one of Mill's own builds, which may be
    /// another environment's, or under Podman.
    pub async fn times_of_foreign_build(self, name: &str, path: &str) -> Vec<String> {
        let format = "--format={{json .Created}} {{json .Metadata.LastTagTime}} {{json .RepoTags}}";
        let Some(output) = self.query(&["image", "inspect", format, "--", name], path).await else {
            return vec![];
        };
        let text = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() || text.contains(CLUSTER_REGISTRY) {
            return vec![];
        }
        text.split(' ').take(2).map(|time| time.trim_matches('"').to_owned()).collect()
    }

    async fn query(self, arguments: &[&str], path: &str) -> Option<std::process::Output> {
        let mut command = Command::new(self.program());
        command.args(arguments).env("PATH", path).stdin(Stdio::null()).kill_on_drop(true);
        tokio::time::timeout(TIMEOUT, command.output()).await.ok()?.ok()
    }
}

fn parse(name: &ImageRef, output: &str) -> Option<StoredImage> {
    let mut words = output.split_whitespace();
    let id = words.next()?;
    // Podman prints an ID without its algorithm, also under the name `docker`.
    let is_podman = !id.starts_with("sha256:");
    let id: Digest = format!("sha256:{}", id.trim_start_matches("sha256:")).parse().ok()?;

    let names = words.filter_map(|word| word.parse::<ImageRef>().ok());
    let own: Vec<ImageRef> =
        names.filter(|it| it.registry == name.registry && it.repository == name.repository).collect();
    let digests: Vec<Digest> = own.iter().filter_map(|it| it.digest.clone()).collect();
    let origin = if digests.is_empty() {
        ImageOrigin::Local
    } else if is_podman || digests.contains(&id) {
        ImageOrigin::Unknown
    } else {
        ImageOrigin::Registry
    };
    Some(StoredImage { id, origin, is_retagged: own.len() > digests.len() + 1, digests })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_local_without_a_digest_of_its_own_repository() {
        let [id, other] = ["1", "2"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        for (digests, origin) in [
            (String::new(), ImageOrigin::Local),
            (format!("nginx@{other} localhost/myapp@{other}"), ImageOrigin::Local),
            (format!("docker.io/library/myapp@{other}"), ImageOrigin::Registry),
            (format!("myapp@{id}"), ImageOrigin::Unknown),
        ] {
            assert_eq!(
                parse(&"myapp".parse().unwrap(), &format!("{id} {digests}\n")).unwrap().origin,
                origin,
                "{digests}"
            );
        }

        let of_podman = format!("{} r.test/app@{other} r.test/app:v1 r.test/app:latest", "1".repeat(64));
        let image = parse(&"r.test/app".parse().unwrap(), &of_podman).unwrap();
        assert_eq!((image.origin, image.is_retagged), (ImageOrigin::Unknown, true));
    }
}
