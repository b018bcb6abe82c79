//! Defines the files that travel with a deploy.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ImageRef;

/// A file or a directory that a container can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigFile {
    /// Absolute path in the container.
    pub path: String,
    /// Its path beside the config file. `None`: the config has its text.
    pub from: Option<String>,
    /// One entry without a name for a file; all files below it for a directory.
    pub entries: Vec<FileEntry>,
    /// The pushed image that holds content which is too large for `entries`. Its only layer has it at `/content`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageRef>,
}

/// The content of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileEntry {
    /// Its path within a directory, with `/` between the names. Empty for a file by itself.
    pub name: String,
    /// Its bytes, in Base64.
    #[schemars(with = "String")]
    pub content: FileContent,
    pub executable: bool,
    /// Only in answers to viewers, for whom `content` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<FileSummary>,
}

/// A description of a file's content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileSummary {
    /// Size in bytes.
    pub size: usize,
    /// SHA-256 of the content, as `sha256:HEX`.
    pub digest: String,
}

/// Bytes that all copies of a spec share.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FileContent(pub Arc<[u8]>);

impl ConfigFile {
    /// The entry of a file. `None` for a directory.
    pub fn single(&self) -> Option<&FileEntry> {
        self.entries.first().filter(|entry| entry.name.is_empty())
    }
}

impl fmt::Debug for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl From<FileContent> for String {
    fn from(content: FileContent) -> Self {
        STANDARD.encode(content.0)
    }
}

impl TryFrom<String> for FileContent {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(|bytes| Self(bytes.into()))
    }
}
