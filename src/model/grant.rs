//! Defines a grant: the limits of a project-scoped token within its projects.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::image::canonical_registry;
use crate::{Bytes, ImageRef, Labels, Millicores, SecretName};

/// Longest host name (RFC 1035 §2.3.4).
const HOST_BYTES_MAX: usize = 253;

/// The limits of a project-scoped token. An absent field sets no limit.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// The hosts that its routes can have.
    #[schemars(with = "Option<BTreeSet<String>>")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<BTreeSet<HostPattern>>,
    /// The images that it can run, besides those that are pushed to its projects.
    #[schemars(with = "Option<BTreeSet<String>>")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<BTreeSet<ImagePrefix>>,
    /// The shared secrets that its containers can use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_secrets: Option<BTreeSet<SecretName>>,
    /// The labels that a node needs to get its containers and volumes.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub node_labels: Labels,
    /// If present, it deploys only previews, which expire after at most this time.
    #[schemars(with = "Option<String>")]
    #[serde(default, skip_serializing_if = "Option::is_none", with = "crate::time::optional_human")]
    pub max_lifetime: Option<Duration>,
    /// The sum of the CPU limits in all of its projects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Millicores>,
    /// The sum of their memory limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Bytes>,
    /// The sum of their limits of processes and threads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pids: Option<u32>,
    /// The sum of their volumes' sizes, `disk` limits and pushed images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Bytes>,
}

/// A host name, or one whose first label ends with `*`. `pr-*.example.com` also covers `api.pr-1.example.com`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostPattern(String);

/// A registry with any number of path components: `ghcr.io/acme`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ImagePrefix(String);

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GrantError {
    #[error("expected a host name, whose first label may end with `*`, such as `pr-*.staging.example.com`")]
    Host,
    #[error(
        "expected a registry and optionally a path, without a tag, such as `docker.io/library` or `ghcr.io/acme/web`"
    )]
    Image,
}

impl Grant {
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if one of its patterns covers the host.
    pub fn names_host(&self, host: &str) -> bool {
        self.hosts.iter().flatten().any(|pattern| pattern.matches(host))
    }

    pub fn allows_image(&self, image: &ImageRef) -> bool {
        self.images.as_ref().is_none_or(|prefixes| prefixes.iter().any(|prefix| prefix.matches(image)))
    }

    pub fn allows_node(&self, labels: &Labels) -> bool {
        self.node_labels.iter().all(|(name, value)| labels.get(name) == Some(value))
    }

    pub const fn has_budget(&self) -> bool {
        self.cpu.is_some() || self.memory.is_some() || self.pids.is_some() || self.storage.is_some()
    }
}

impl HostPattern {
    fn matches(&self, host: &str) -> bool {
        let Some((start, domain)) = self.0.split_once('*') else { return self.0 == host };
        let label = host.strip_suffix(domain).and_then(|rest| rest.rsplit('.').next());
        label.is_some_and(|label| label.starts_with(start))
    }
}

impl FromStr for HostPattern {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<Self, GrantError> {
        let pattern = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let example = match pattern.split_once("*.") {
            Some((start, domain)) if !start.contains('.') => format!("{start}0.{domain}"),
            _ => pattern.clone(),
        };
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        if example.len() > HOST_BYTES_MAX || !example.split('.').all(is_label) {
            return Err(GrantError::Host);
        }
        Ok(Self(pattern))
    }
}

impl ImagePrefix {
    /// Returns the prefix that covers all versions of an image.
    pub fn of(image: &ImageRef) -> Self {
        Self(format!("{}/{}", canonical_registry(&image.registry), image.repository))
    }

    pub fn matches(&self, image: &ImageRef) -> bool {
        Self::of(image).0.strip_prefix(&self.0).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl FromStr for ImagePrefix {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<Self, GrantError> {
        // With two components, Docker Hub's `library` isn't added.
        const EXAMPLE: &str = "/a/b";
        let text = text.trim_end_matches('/');
        let image: ImageRef = format!("{text}{EXAMPLE}").parse().map_err(|_| GrantError::Image)?;

        // Without its registry, `postgres` could mean an image or an account.
        let has_registry =
            text.split('/').next().is_some_and(|first| first.contains(['.', ':']) || first == "localhost");
        match Self::of(&image).0.strip_suffix(EXAMPLE) {
            Some(prefix) if has_registry => Ok(Self(prefix.to_owned())),
            _ => Err(GrantError::Image),
        }
    }
}

macro_rules! text_conversions {
    ($($name:ident),*) => {$(
        impl TryFrom<String> for $name {
            type Error = GrantError;

            fn try_from(text: String) -> Result<Self, GrantError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    )*};
}

text_conversions!(HostPattern, ImagePrefix);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_pattern_covers_its_label_and_the_names_below() {
        let pattern: HostPattern = "PR-*.a.test.".parse().unwrap();
        for host in ["pr-1.a.test", "api.pr-1.a.test", "*.pr-1.a.test"] {
            assert!(pattern.matches(host), "{host}");
        }
        for host in
            ["a.test", "*.a.test", "*", "www.a.test", "pr-1.www.a.test", "pr-1a.test", "pr-1.a.test.b"]
        {
            assert!(!pattern.matches(host), "{host}");
        }
        assert!(!"a.test".parse::<HostPattern>().unwrap().matches("www.a.test"));
        for wrong in ["", "*", "a.*.test", "*a.test", "https://a.test", "*.*.test"] {
            assert_eq!(wrong.parse::<HostPattern>(), Err(GrantError::Host), "{wrong}");
        }
    }

    #[test]
    fn image_prefix_ends_at_a_path_component() {
        for (prefix, image, matches) in [
            ("docker.io/library/", "postgres:17", true),
            ("index.docker.io/acme", "acme/web", true),
            ("docker.io/acme", "acme-private/web", false),
            ("r.test:5000", "r.test:5000/web", true),
            ("r.test", "r.test:5000/web", false),
            ("r.test/web", "r.test/web:v2", true),
        ] {
            assert_eq!(
                prefix.parse::<ImagePrefix>().unwrap().matches(&image.parse().unwrap()),
                matches,
                "{prefix} {image}"
            );
        }
        for wrong in ["", "postgres", "r.test/web:v1", "r.test/*"] {
            assert_eq!(wrong.parse::<ImagePrefix>(), Err(GrantError::Image), "{wrong}");
        }
    }
}
