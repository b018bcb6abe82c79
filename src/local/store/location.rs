//! The place of a repository, written as restic writes it.

use std::path::PathBuf;
use std::str::FromStr;

use thiserror::Error;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    Sftp {
        /// `HOST` or `USER@HOST`, as ssh(1) takes it.
        destination: String,
        port: Option<u16>,
        path: String,
    },
    S3 {
        /// Scheme, host and port.
        endpoint: String,
        bucket: String,
        /// Empty, or it ends with `/`.
        prefix: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "a store is `/DIRECTORY`, `sftp:USER@HOST:/DIRECTORY` or `s3:https://HOST/BUCKET/PREFIX`, without a password"
)]
pub struct LocationError;

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(text: &str) -> Result<Self, LocationError> {
        let read = match text.split_once(':') {
            _ if text.chars().any(char::is_control) => None,
            _ if text.starts_with('/') => Some(Self::Directory(text.into())),
            Some(("sftp", rest)) => sftp(rest),
            Some(("s3", rest)) => s3(rest),
            _ => None,
        };
        read.ok_or(LocationError)
    }
}

/// `HOST:PATH`, or `//HOST:PORT/PATH`. A path without a slash of its own is in the user's home.
fn sftp(text: &str) -> Option<Location> {
    let (destination, port, path) = match text.strip_prefix("//") {
        Some(url) => {
            let (authority, path) = url.split_once('/')?;
            match authority.rsplit_once(':') {
                Some((destination, port)) => (destination, Some(port.parse().ok()?), path),
                None => (authority, None, path),
            }
        }
        None => text.split_once(':').map(|(destination, path)| (destination, None, path))?,
    };
    let is_plain = destination.chars().all(|sign| sign.is_ascii_alphanumeric() || "@._-".contains(sign));
    let is_good = is_plain && destination.split('@').all(|part| !part.is_empty() && !part.starts_with('-'));
    (is_good && !path.is_empty() && !path.contains('@')).then(|| Location::Sftp {
        destination: destination.to_owned(),
        port,
        path: path.to_owned(),
    })
}

fn s3(text: &str) -> Option<Location> {
    let (scheme, rest) = match text.split_once("//") {
        Some((scheme @ ("http:" | "https:"), rest)) => (scheme, rest),
        Some(("", rest)) => ("https:", rest),
        _ => ("https:", text),
    };
    let mut parts = rest.split('/').filter(|part| !part.is_empty());
    let (host, bucket) = (parts.next().filter(|host| !host.contains('@'))?, parts.next()?);
    let prefix = parts.flat_map(|part| [part, "/"]).collect();
    Some(Location::S3 { endpoint: format!("{scheme}//{host}"), bucket: bucket.to_owned(), prefix })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_read_as_restic_reads_them() {
        let sftp = |destination: &str, port, path: &str| Location::Sftp {
            destination: destination.into(),
            port,
            path: path.into(),
        };
        let s3 = |endpoint: &str, prefix: &str| Location::S3 {
            endpoint: endpoint.into(),
            bucket: "b".into(),
            prefix: prefix.into(),
        };
        for (text, location) in [
            ("/mnt/a:b", Location::Directory("/mnt/a:b".into())),
            ("sftp:u@box.test:/srv/mill", sftp("u@box.test", None, "/srv/mill")),
            ("sftp://u@box.test:23//srv/mill", sftp("u@box.test", Some(23), "/srv/mill")),
            ("sftp://box/mill", sftp("box", None, "mill")),
            ("s3:s3.test/b", s3("https://s3.test", "")),
            ("s3:http://10.0.0.9:9000/b/x/y/", s3("http://10.0.0.9:9000", "x/y/")),
        ] {
            assert_eq!(text.parse(), Ok(location));
        }
        for text in [
            "",
            "backups",
            "s3://b",
            "s3:https://id:secret@s3.test/b",
            "sftp:-oProxyCommand=x:/a",
            "sftp:u:secret@box:/a",
            "b2:x",
        ] {
            assert_eq!(text.parse::<Location>(), Err(LocationError), "{text}");
        }
    }
}
