//! Prepares a build for a Buildah on another machine: lists the files that it needs, and rewrites their paths.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mill_model::{BuildSpec, SecretBox};
use thiserror::Error;

use super::ignore::IgnoreRules;
use super::{Build, Builder, arguments, bases, environment};
use crate::image::{LocalFiles, LocalFilesError};

/// Size of a Dockerfile, an ignore file or a secret. BuildKit allows a secret half as much.
const INPUT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub struct RemoteBuild {
    /// Arguments of `buildah build`.
    pub arguments: Vec<String>,
    pub environment: Vec<(String, SecretBox<String>)>,
    /// The Dockerfile and the secrets, by their file names.
    pub inputs: BTreeMap<String, SecretBox<Vec<u8>>>,
}

#[derive(Debug, Error)]
pub enum RemoteBuildError {
    #[error("a build on a node doesn't support `{0}`")]
    Unsupported(&'static str),
    #[error("Mill can't tell which files the pattern `{pattern}` in {path} excludes")]
    Pattern { path: PathBuf, pattern: String },
    #[error("{0} and {1} differ, and builders disagree on which of them counts")]
    TwoIgnoreFiles(PathBuf, PathBuf),
    #[error("{path} can't be read")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("the build context {path} can't be uploaded")]
    Context { path: PathBuf, source: LocalFilesError },
}

impl RemoteBuild {
    /// Returns a Compose key of the build that needs a local builder.
    pub fn unsupported_key(spec: &BuildSpec) -> Option<&'static str> {
        spec.flags.iter().find_map(|(flag, value)| match (*flag, value.as_deref()) {
            ("ssh", _) => Some("ssh"),
            ("allow", _) => Some("entitlements"),
            ("cache-to", _) => Some("cache_to"),
            ("network", Some(network)) if network != "default" => Some("network"),
            _ => None,
        })
    }

    /// `inputs` is the builder's directory for [`Self::inputs`]. `place` takes a context, and returns its path in the builder.
    ///
    /// # Errors
    /// The build needs a local builder, or its files can't be read.
    pub fn prepare(
        build: Build<'_>,
        inputs: &str,
        mut place: impl FnMut(LocalFiles) -> Result<String, LocalFilesError>,
    ) -> Result<Self, RemoteBuildError> {
        if let Some(key) = Self::unsupported_key(build.spec) {
            return Err(RemoteBuildError::Unsupported(key));
        }
        let mut spec = environment::hide_arguments(build.spec);
        if bases::has_bind_mount(&spec) {
            spec.flags.push(("no-cache", None));
        }
        let mut files = BTreeMap::new();
        let mut add_input = |bytes| {
            let name = format!("input-{}", files.len());
            files.insert(name.clone(), SecretBox::new(bytes));
            format!("{inputs}/{name}")
        };
        let mut add_context = |path: &Path, dockerfile: Option<&Path>| {
            let rules = Arc::new(ignore_rules(path, dockerfile)?);
            LocalFiles::list_without(path, Some(rules))
                .and_then(&mut place)
                .map_err(|source| RemoteBuildError::Context { path: path.to_owned(), source })
        };

        let context = Path::new(&build.spec.context);
        let dockerfile = context.join(&spec.dockerfile);
        if let Some(text) = spec.inline.take() {
            spec.dockerfile = add_input(text.into_bytes()).into();
        } else if context.is_absolute() {
            spec.dockerfile = add_input(read(&dockerfile)?).into();
        }
        if context.is_absolute() {
            spec.context = add_context(context, build.spec.inline.is_none().then_some(&dockerfile))?;
        }

        // The node has its own cache.
        spec.flags.retain(|(flag, _)| !["cache-from", "network"].contains(flag));
        for (flag, value) in &mut spec.flags {
            let text = value.clone().unwrap_or_default();
            if *flag == "secret"
                && let Some((id, path)) = text.split_once(",src=")
            {
                *value = Some(format!("{id},src={}", add_input(read(Path::new(path))?)));
            } else if *flag == "build-context"
                && let Some((name, path)) = text.split_once('=')
                && Path::new(path).is_absolute()
            {
                *value = Some(format!("{name}={}", add_context(Path::new(path), None)?));
            } else if *flag == "no-cache-filter" {
                *flag = "no-cache";
                *value = None;
            }
        }

        let arguments =
            arguments::of(Builder::Buildah, Build { spec: &spec, ..build }, &spec.dockerfile).split_off(1);
        Ok(Self { arguments, environment: spec.environment, inputs: files })
    }
}

/// An ignored file may be a secret, so rules that aren't fully understood are an error.
fn ignore_rules(context: &Path, dockerfile: Option<&Path>) -> Result<IgnoreRules, RemoteBuildError> {
    let endings = ["dockerignore", "containerignore"];
    let specific =
        dockerfile.into_iter().flat_map(|file| endings.map(|ending| file.with_added_extension(ending)));
    let general = endings.map(|ending| context.join(format!(".{ending}")));
    let Some(path) = specific.chain(general).find(|path| path.symlink_metadata().is_ok()) else {
        return Ok(IgnoreRules::default());
    };

    let other = path.with_file_name(
        path.file_name().unwrap_or_default().to_string_lossy().replace("dockerignore", "containerignore"),
    );
    if other.exists() && read(&other)? != read(&path)? {
        return Err(RemoteBuildError::TwoIgnoreFiles(path, other));
    }

    let Some(text) = String::from_utf8(read(&path)?).ok().filter(|text| !text.contains('\0')) else {
        return Err(RemoteBuildError::Unreadable {
            path,
            source: io::Error::other("it isn't saved as UTF-8"),
        });
    };
    let rules = IgnoreRules::read(&text);
    match rules.unclear {
        Some(pattern) => Err(RemoteBuildError::Pattern { path, pattern }),
        None => Ok(rules),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, RemoteBuildError> {
    let unreadable = |source| RemoteBuildError::Unreadable { path: path.to_owned(), source };
    let mut bytes = vec![];
    File::open(path)
        .and_then(|file| file.take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(unreadable)?;
    if bytes.len() as u64 > INPUT_BYTES_MAX {
        return Err(unreadable(io::Error::other(format!("it has more than {} MiB", INPUT_BYTES_MAX >> 20))));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use mill_model::Digest;

    use super::*;

    /// Returns the digest of the context that would be uploaded.
    fn context(rules: &[u8], files: &[&str]) -> Result<Option<Digest>, RemoteBuildError> {
        let directory = tempfile::tempdir().unwrap();
        let context = directory.path().join("context");
        for path in files.iter().map(|name| context.join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        fs::write(directory.path().join("Dockerfile"), "FROM scratch").unwrap();
        fs::write(directory.path().join("Dockerfile.dockerignore"), rules).unwrap();
        let spec = BuildSpec {
            context: context.display().to_string(),
            dockerfile: "../Dockerfile".into(),
            inline: None,
            flags: vec![],
            environment: vec![],
            image: None,
        };

        let mut digest = None;
        RemoteBuild::prepare(
            Build { spec: &spec, name: "web", platform: "linux/amd64" },
            "/inputs",
            |files| {
                digest = Some(files.digest()?);
                Ok("/context".to_owned())
            },
        )?;
        Ok(digest)
    }

    #[test]
    fn ignored_files_are_not_uploaded() {
        let all = [".env", "src/main.rs", "src/key.pem", "docs/notes"];
        let only_code = context(b"", &["src/main.rs"]).unwrap();
        assert_eq!(context(b"**\n!**/*.rs", &all).unwrap(), only_code);
        assert_ne!(context(b"", &all).unwrap(), only_code);
        assert!(matches!(context(b"src/**key.pem", &all), Err(RemoteBuildError::Pattern { .. })));
        assert!(matches!(context(b".\0e\0n\0v\0", &all), Err(RemoteBuildError::Unreadable { .. })));
    }

    #[test]
    fn ignore_files_that_differ_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(".containerignore"), ".env").unwrap();
        assert!(ignore_rules(directory.path(), None).unwrap().ignores(&[".env"]));
        fs::write(directory.path().join(".dockerignore"), "target").unwrap();
        assert!(matches!(ignore_rules(directory.path(), None), Err(RemoteBuildError::TwoIgnoreFiles(..))));
    }
}
