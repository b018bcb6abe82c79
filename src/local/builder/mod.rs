//! Builds images with the Docker, Podman, Buildah or BuildKit of this machine. Only the command line uses it.

mod arguments;
mod bases;
mod environment;
mod export;
pub(crate) mod ignore;
mod remote;
mod source;
mod store;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, PipeReader, Read as _};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use mill_model::BuildSpec;
use thiserror::Error;
use tokio::process::Command;
use tokio::sync::mpsc;

pub use self::bases::base_images;
pub use self::export::BuilderImage;
pub use self::remote::{RemoteBuild, RemoteBuildError};
pub use self::source::BuildSource;
pub use self::store::{ImageOrigin, StoredImage};
use crate::image::{ArchiveError, temporary_file};

/// The variable that names the builder to use.
pub const CHOICE: &str = "MILL_BUILDER";

/// Time that a builder has to say that it works. Podman sets its storage up at the first call.
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);

/// Last lines of a builder that an error shows: a compiler's message fits. Longer lines are split.
pub const LINES_KEPT: usize = 25;
pub const LINE_BYTES_MAX: u64 = 1000;

/// The error of a `buildctl` that is too old to read build arguments from its environment.
const VALUE_REQUIRED: &str = "invalid value build-arg:";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Builder {
    Buildx,
    Docker,
    Podman,
    Buildah,
    Buildctl,
}

#[derive(Debug, Error)]
pub enum BuildError {
    #[error("`{program}` can't be run")]
    Unusable { program: &'static str, source: io::Error },
    #[error("`{program}` ended with {status}")]
    Failed { program: &'static str, status: ExitStatus, lines: Vec<String> },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

impl BuildError {
    /// Returns true if the kernel has refused to execute a program of the build, as it does with one for another CPU.
    pub fn lacks_emulation(&self) -> bool {
        let is_refusal = |line: &String| line.to_ascii_lowercase().contains("exec format error");
        matches!(self, Self::Failed { lines, .. } if lines.iter().any(is_refusal))
    }
}

/// One image to build.
#[derive(Debug, Clone, Copy)]
pub struct Build<'a> {
    pub spec: &'a BuildSpec,
    /// Its name in the builder's own store.
    pub name: &'a str,
    /// The nodes' platform: `linux/amd64`.
    pub platform: &'a str,
}

impl Builder {
    /// Returns the first that answers, or the one that [`CHOICE`] names if it does.
    pub async fn find() -> Option<Self> {
        let chosen = std::env::var(CHOICE).ok().filter(|name| !name.is_empty());
        let probes = [
            (Self::Docker, "version"),
            (Self::Podman, "info"),
            (Self::Buildah, "version"),
            (Self::Buildctl, "debug workers"),
        ];
        for (builder, probe) in probes {
            if chosen.as_ref().is_none_or(|name| name == builder.program()) && builder.answers(probe).await {
                let has_buildx = builder == Self::Docker && builder.answers("buildx version").await;
                return Some(if has_buildx { Self::Buildx } else { builder });
            }
        }
        None
    }

    pub const fn program(self) -> &'static str {
        match self {
            Self::Buildx | Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
            Self::Buildctl => "buildctl",
        }
    }

    /// Returns the name of the Buildx builder that sees the images of Docker's own store. One with the docker-container driver doesn't.
    pub async fn engine_builder(self) -> Option<String> {
        if self != Self::Buildx {
            return None;
        }
        // Buildx names the engine's builder after Docker's context.
        let mut name = None;
        let mut command = Command::new(self.program());
        self.run(command.args(["context", "show"]), None, &mut |line| name = Some(line.to_owned()))
            .await
            .ok()?;
        name
    }

    /// Builds an image into the builder's store, or returns its archive if the builder has no store. `heard` gets each line of the builder.
    ///
    /// # Errors
    /// The build fails.
    pub async fn build(
        self,
        build: Build<'_>,
        heard: &mut dyn FnMut(&str),
    ) -> Result<Option<File>, BuildError> {
        if self != Self::Buildctl {
            self.run_build(build, &[], None, heard).await?;
            return Ok(None);
        }
        let archive = temporary_file()?;
        self.run_build(build, &[format!("--output=type=docker,name={}", build.name)], Some(&archive), heard)
            .await?;
        Ok(Some(archive))
    }

    /// Builds an image into the builder's own store, so that later builds can use it as their base.
    ///
    /// # Errors
    /// The build fails.
    pub async fn build_locally(
        self,
        build: Build<'_>,
        heard: &mut dyn FnMut(&str),
    ) -> Result<(), BuildError> {
        self.run_build(build, &[], None, heard).await
    }

    /// Builds an image, and pushes it to the registry that its name has.
    ///
    /// # Errors
    /// The build or the push fails.
    pub async fn publish(self, build: Build<'_>, heard: &mut dyn FnMut(&str)) -> Result<(), BuildError> {
        if self == Self::Buildctl {
            return self
                .run_build(
                    build,
                    &[format!("--output=type=image,name={},push=true", build.name)],
                    None,
                    heard,
                )
                .await;
        }
        self.run_build(build, &[], None, heard).await?;
        self.push(build.name, heard).await
    }

    /// Pushes an image of its store to the registry of its name.
    ///
    /// # Errors
    /// The store lacks it, or the registry refuses it.
    pub async fn push(self, name: &str, heard: &mut dyn FnMut(&str)) -> Result<(), BuildError> {
        self.run(Command::new(self.program()).args(["push", "--", name]), None, heard).await
    }

    /// Returns the archive of an image in the builder's own store.
    ///
    /// # Errors
    /// It has none of this name.
    pub async fn save(self, name: &str) -> Result<File, BuildError> {
        let arguments = match self {
            Self::Buildah => vec!["push", "--quiet", "--", name, "docker-archive:/dev/stdout"],
            _ => vec!["save", "--", name],
        };
        let archive = temporary_file()?;
        self.run(Command::new(self.program()).args(arguments), Some(&archive), &mut |_| {}).await?;
        Ok(archive)
    }

    async fn run_build(
        self,
        build: Build<'_>,
        more: &[String],
        output: Option<&File>,
        heard: &mut dyn FnMut(&str),
    ) -> Result<(), BuildError> {
        let mut spec = environment::hide_arguments(build.spec);
        if matches!(self, Self::Podman | Self::Buildah) && bases::has_bind_mount(&spec) {
            spec.flags.push(("no-cache", None));
        }
        match self.run_build_command(Build { spec: &spec, ..build }, more, output, heard).await {
            Err(BuildError::Failed { lines, .. })
                if self == Self::Buildctl && lines.iter().any(|line| line.contains(VALUE_REQUIRED)) =>
            {
                self.run_build_command(build, more, output, heard).await
            }
            result => result,
        }
    }

    async fn run_build_command(
        self,
        build: Build<'_>,
        more: &[String],
        output: Option<&File>,
        heard: &mut dyn FnMut(&str),
    ) -> Result<(), BuildError> {
        let write = |text: &String| {
            let directory = tempfile::tempdir()?;
            std::fs::write(directory.path().join("Dockerfile"), text).map(|()| directory)
        };
        let inline = build.spec.inline.as_ref().map(write).transpose().map_err(ArchiveError::Temporary)?;
        let dockerfile = inline.as_ref().map(|directory| directory.path().join("Dockerfile"));
        let mut command = Command::new(self.program());
        command
            .args(arguments::of(
                self,
                build,
                dockerfile.as_deref().unwrap_or(Path::new(&build.spec.dockerfile)),
            ))
            .args(more);
        command.envs(build.spec.environment.iter().map(|(name, value)| (name, value.expose())));
        // `docker` may be a wrapper of Podman, whose default format has no HEALTHCHECK. Docker would refuse `--format`.
        command.env("BUILDAH_FORMAT", "docker");
        // An attestation has the time of the build, so the same files would give another image.
        self.run(command.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1"), output, heard).await
    }

    /// Runs a command to its end. Its stdout goes to `output`, or with its stderr to `heard`.
    async fn run(
        self,
        command: &mut Command,
        output: Option<&File>,
        heard: &mut dyn FnMut(&str),
    ) -> Result<(), BuildError> {
        let (program, mut lines) = (self.program(), VecDeque::new());
        let run = async {
            let (reader, writer) = io::pipe()?;
            let stdout = output.map_or_else(
                || writer.try_clone().map(Stdio::from),
                |file| file.try_clone().map(Stdio::from),
            )?;
            let mut child =
                command.stdin(Stdio::null()).stdout(stdout).stderr(writer).kill_on_drop(true).spawn()?;
            // The command holds the pipe open as long as it has it.
            command.stdout(Stdio::null()).stderr(Stdio::null());
            let mut received = read_lines(reader);
            while let Some(text) = received.recv().await {
                heard(&text);
                lines.drain(..lines.len().saturating_sub(LINES_KEPT - 1));
                lines.push_back(text);
            }
            child.wait().await
        };
        match run.await.map_err(|source| BuildError::Unusable { program, source })? {
            status if status.success() => Ok(()),
            status => Err(BuildError::Failed { program, status, lines: lines.into() }),
        }
    }

    async fn answers(self, probe: &str) -> bool {
        let (mut command, mut unheard) = (Command::new(self.program()), |_: &str| {});
        let asked = self.run(command.args(probe.split(' ')), None, &mut unheard);
        matches!(tokio::time::timeout(ANSWERS_WITHIN, asked).await, Ok(Ok(())))
    }
}

/// Reads a pipe to its end on a thread, because Windows can't poll an anonymous one.
fn read_lines(pipe: PipeReader) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(LINES_KEPT);
    std::thread::spawn(move || {
        let mut reader = BufReader::new(pipe);
        let mut line = vec![];
        while let Ok(1..) = (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            if sender.blocking_send(String::from_utf8_lossy(&line).trim_end().to_owned()).is_err() {
                return;
            }
            line.clear();
        }
    });
    lines
}
