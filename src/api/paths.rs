//! Writes and reads the paths and queries of requests.

use std::fmt::{Display, Write as _};
use std::str::FromStr;

use mill_model::limits::NAME_LENGTH_MAX;
use mill_model::names::ReceiverName;
use mill_model::{
    DeployId, ImageId, NodeId, NodeName, ProjectName, RegistryHost, Scope, SecretId, VolumeId, Workload,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::images::BlobPosition;

/// The header that tells one write from another of the same: a client repeats a write whose answer it lost with the same
/// key, and it is done once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Query parameter for consistent reads: the answer contains everything that any client was told before, from
/// whichever node it comes.
pub const CONSISTENT: &str = "consistent=true";

/// All but the unreserved characters (RFC 3986 §2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// A value that the `{names}` of a path stand for.
pub trait PathNames: Sized + Send + 'static {
    /// Returns one text for each name, in the order of the path.
    fn segments(&self) -> Vec<String>;

    /// Reads the segments, which are still percent-encoded. The error says why they name nothing.
    fn read(segments: &[&str]) -> Result<Self, String>;
}

/// A value that takes one segment.
trait Segment: FromStr<Err: Display> + Display + Send + 'static {}

impl Segment for String {}
impl Segment for ProjectName {}
impl Segment for NodeName {}
impl Segment for NodeId {}
impl Segment for ReceiverName {}
impl Segment for DeployId {}
impl Segment for RegistryHost {}

fn parse<T: FromStr<Err: Display>>(segments: &[&str], index: usize) -> Result<T, String> {
    let segment = segments.get(index).copied().unwrap_or_default();
    let wrong = |error: &dyn Display| format!("`{segment:.NAME_LENGTH_MAX$}`: {error}");
    let text = percent_decode_str(segment).decode_utf8().map_err(|error| wrong(&error))?;
    text.parse().map_err(|error| wrong(&error))
}

impl PathNames for () {
    fn segments(&self) -> Vec<String> {
        vec![]
    }

    fn read(_: &[&str]) -> Result<Self, String> {
        Ok(())
    }
}

impl<T: Segment> PathNames for T {
    fn segments(&self) -> Vec<String> {
        vec![self.to_string()]
    }

    fn read(segments: &[&str]) -> Result<Self, String> {
        parse(segments, 0)
    }
}

impl PathNames for Workload {
    fn segments(&self) -> Vec<String> {
        vec![self.project.to_string(), self.name.to_string()]
    }

    fn read(segments: &[&str]) -> Result<Self, String> {
        Ok(Self { project: parse(segments, 0)?, name: parse(segments, 1)? })
    }
}

impl PathNames for VolumeId {
    fn segments(&self) -> Vec<String> {
        vec![self.project.to_string(), self.name.to_string()]
    }

    fn read(segments: &[&str]) -> Result<Self, String> {
        Ok(Self { project: parse(segments, 0)?, name: parse(segments, 1)? })
    }
}

impl PathNames for ImageId {
    fn segments(&self) -> Vec<String> {
        [self.repository.segments(), vec![self.digest.to_string()]].concat()
    }

    fn read(segments: &[&str]) -> Result<Self, String> {
        Ok(Self { repository: Workload::read(segments)?, digest: parse(segments, 2)? })
    }
}

impl PathNames for BlobPosition {
    fn segments(&self) -> Vec<String> {
        vec![self.project.to_string(), self.digest.to_string(), self.offset.to_string()]
    }

    fn read(segments: &[&str]) -> Result<Self, String> {
        Ok(Self { project: parse(segments, 0)?, digest: parse(segments, 1)?, offset: parse(segments, 2)? })
    }
}

/// A shared secret has routes of its own, without a project in their path.
impl PathNames for SecretId {
    fn segments(&self) -> Vec<String> {
        match &self.scope {
            Scope::Shared => vec![self.name.to_string()],
            Scope::Project(project) => vec![project.to_string(), self.name.to_string()],
        }
    }

    fn read(segments: &[&str]) -> Result<Self, String> {
        Ok(match segments {
            [_] => Self::shared(parse(segments, 0)?),
            _ => Self::of_project(parse(segments, 0)?, parse(segments, 1)?),
        })
    }
}

/// Returns `name` for the segment `{name}`.
pub(crate) fn placeholder(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

/// Returns the path of a route with its `{names}` filled in, in order. What is missing stays empty.
pub fn fill(route: &str, segments: &[impl AsRef<str>]) -> String {
    let mut segments = segments.iter().map(AsRef::as_ref);
    let filled = route.split('/').map(|part| match placeholder(part) {
        Some(_) => utf8_percent_encode(segments.next().unwrap_or_default(), ESCAPED).to_string(),
        None => part.to_owned(),
    });
    filled.collect::<Vec<_>>().join("/")
}

/// `path` with a word more in its query.
pub fn with_word(path: &str, word: &str) -> String {
    let sign = if path.contains('?') { '&' } else { '?' };
    format!("{path}{sign}{word}")
}

/// `path` with the fields of `query` behind it. Fields that are absent are left out; a query is a flat structure of
/// texts, numbers and truths, anything else in it is left out too.
pub(crate) fn with_query(path: &str, query: &impl serde::Serialize) -> String {
    let mut full = path.to_owned();
    let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(query) else { return full };
    let mut separator = '?';
    for (name, value) in fields {
        let text = match value {
            serde_json::Value::String(text) => text,
            serde_json::Value::Bool(_) | serde_json::Value::Number(_) => value.to_string(),
            _ => continue,
        };
        let _ = write!(full, "{separator}{name}={}", utf8_percent_encode(&text, ESCAPED));
        separator = '&';
    }
    full
}
