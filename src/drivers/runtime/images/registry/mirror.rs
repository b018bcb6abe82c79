//! A registry that has the images of another one, and is asked before it.

use std::str::FromStr;

use mill_model::image::ImageError;
use mill_model::{ImageRef, RegistryHost};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryMirror {
    host: RegistryHost,
    /// The path below which it has them, with a slash at its end unless it is empty.
    prefix: String,
}

impl RegistryMirror {
    pub(super) fn host(&self) -> &str {
        self.host.as_str()
    }

    /// The name that an image with this path has at the mirror.
    pub(super) fn name_of(&self, image: &ImageRef, repository: &str) -> ImageRef {
        ImageRef {
            registry: self.host.to_string(),
            repository: format!("{}{repository}", self.prefix),
            ..image.clone()
        }
    }
}

/// Reads `HOST[/PATH]`. Docker's settings have `https://` before it.
impl FromStr for RegistryMirror {
    type Err = ImageError;

    fn from_str(text: &str) -> Result<Self, ImageError> {
        let text = text.trim().trim_start_matches("https://").trim_end_matches('/');
        let (host, prefix) =
            text.split_once('/').map_or((text, String::new()), |(host, path)| (host, format!("{path}/")));
        Ok(Self { host: host.parse()?, prefix })
    }
}
