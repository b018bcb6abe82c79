//! Reports the failure of a command: what failed, why, and what to do (docs/reference/guarantees.md P10).

use std::error::Error;
use std::io;

use mill_api::Code;
use mill_api::client::ClientError;
use mill_compose::{Findings, Texts};
use mill_config::Diagnostics;
use mill_local::image::LocalFilesError;
use mill_project::ProjectError;
use serde::Serialize;

use crate::exit::Exit;

/// Failure of a command.
#[derive(Debug, Serialize)]
pub struct CliError {
    /// Description of the failure, in a sentence.
    pub message: String,
    /// Reasons, from near to far, each with the log lines that show it.
    pub because: Vec<Because>,
    pub hint: Option<String>,
    /// Errors in the config file.
    #[serde(flatten)]
    pub(crate) config: Option<Box<BadConfig>>,
    #[serde(skip)]
    pub exit: Exit,
    /// True if the error only reports that a deploy was called off, which the user may have requested.
    #[serde(skip)]
    pub(crate) cancelled: bool,
    /// The code with which the cluster has refused a request.
    #[serde(skip)]
    pub(crate) refusal: Option<Code>,
}

/// A config file and what is wrong with it.
#[derive(Debug, Serialize)]
pub(crate) struct BadConfig {
    #[serde(flatten)]
    pub(crate) complaints: Diagnostics,
    /// The files, to draw them in.
    #[serde(skip)]
    pub(crate) texts: Texts,
}

#[derive(Debug, Clone, Serialize)]
pub struct Because {
    /// In a sentence.
    pub reason: String,
    /// Log lines that show it, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) log_tail: Vec<String>,
}

impl CliError {
    /// An error that ends with `exit`.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            because: vec![],
            hint: None,
            config: None,
            exit,
            cancelled: false,
            refusal: None,
        }
    }

    /// Wrong use: nothing was tried.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    #[must_use]
    pub fn because(mut self, reason: impl Into<String>) -> Self {
        self.because.push(Because { reason: reason.into(), log_tail: vec![] });
        self
    }

    /// Makes the message the first reason of a wider failure.
    #[must_use]
    pub(crate) fn context(mut self, message: String) -> Self {
        let reason = std::mem::replace(&mut self.message, message);
        self.because.insert(0, Because { reason, log_tail: vec![] });
        self
    }

    /// Adds what a command has left undone if Ctrl-C has ended one of its steps. The step's own hint wouldn't do the rest.
    #[must_use]
    pub(crate) fn if_interrupted(self, undone: impl Into<String>) -> Self {
        const REPEAT: &str = "to do the rest, repeat the command";
        if self.exit != Exit::Interrupted {
            return self;
        }
        let hint = match &self.hint {
            Some(hint) if hint.ends_with(REPEAT) => hint.clone(),
            Some(hint) => format!("{hint}; {REPEAT}"),
            None => REPEAT.to_owned(),
        };
        self.because(undone).hint(hint)
    }

    /// The message and its reasons, for a log.
    pub fn in_a_line(&self) -> String {
        let reasons = self.because.iter().map(|because| because.reason.as_str());
        std::iter::once(self.message.as_str()).chain(reasons).collect::<Vec<_>>().join(": ")
    }

    /// Says what to do.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Says why, all the way down.
    #[must_use]
    pub fn source(mut self, source: &dyn Error) -> Self {
        let mut next = Some(source);
        while let Some(error) = next {
            let reason = error.to_string();
            if self.because.last().is_none_or(|last| last.reason != reason) {
                self.because.push(Because { reason, log_tail: vec![] });
            }
            next = error.source();
        }
        self
    }

    /// Says what is wrong with a config file.
    #[must_use]
    pub(crate) fn complaints(self, complaints: Diagnostics, config: &str) -> Self {
        let file = complaints.list.first().map(|complaint| complaint.file.clone()).unwrap_or_default();
        self.findings(Findings { diagnostics: complaints, texts: [(file, config.to_owned())].into() })
    }

    /// The same for several files.
    #[must_use]
    pub(crate) fn findings(self, Findings { diagnostics, texts }: Findings) -> Self {
        Self { config: Some(Box::new(BadConfig { complaints: diagnostics, texts })), ..self }
    }

    /// Returns true if the reader of the output has gone, so that a message would have no reader.
    pub(crate) fn is_silent(&self) -> bool {
        self.message.is_empty()
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        let exit = Exit::of(&error);
        let hint = error.hint();
        let mut cli = Self::new(exit, error.to_string());
        cli.hint = hint;
        match error {
            ClientError::Refused(refused) => {
                cli.refusal = Some(refused.code);
                cli.because.extend(refused.reason.map(|reason| Because { reason, log_tail: vec![] }));
                match refused.complaints.is_empty() {
                    true => cli,
                    false => cli.complaints(Diagnostics { list: refused.complaints, omitted: 0 }, ""),
                }
            }
            other => match other.source() {
                Some(source) => cli.source(source),
                None => cli,
            },
        }
    }
}

impl From<ProjectError> for CliError {
    fn from(error: ProjectError) -> Self {
        let message = error.to_string();
        let with = |exit| Self::new(exit, &message);
        match error {
            ProjectError::Api(error) => error.into(),
            ProjectError::InvalidConfig { source, findings } => Self::from(source).findings(*findings),
            ProjectError::NameCollision { other, project, directory, .. } => with(Exit::Refused)
                .because(format!("both are called `{project}` in Mill, and `{other}` was deployed from {directory}"))
                .hint(format!("choose another name, or write `name: {other}` if it is the same project")),

            ProjectError::RunActionsUnsupported => with(Exit::Refused).hint("run `mill upgrade`"),
            ProjectError::NetworkOwnerDown { owner, .. } => with(Exit::Failed)
                .because(format!("it uses the network of {owner}, which isn't running"))
                .hint(format!("start it with `mill compose up -d {owner}`")),

            ProjectError::NotBuilt { .. } => with(Exit::Refused).hint("remove `--no-build`"),
            ProjectError::NoImage { .. } => with(Exit::Refused)
                .because("it must not be pulled, and neither this machine nor the cluster has it")
                .hint("build it, or pass `--pull always`"),
            ProjectError::UnknownImageOrigin { source, .. } => Self::from(source).context(message).hint(
                "try again; or choose this machine's image with `pull_policy: never`, or the registry's with `pull_policy: always`",
            ),

            ProjectError::Files { source: source @ LocalFilesError::Changed, .. } => with(Exit::Failed)
                .source(&source)
                .hint("run the command again when the files aren't changing; nothing was deployed"),
            ProjectError::Files { source, .. } => with(Exit::Failed)
                .source(&source)
                .hint("fix that, or mount only the files that the service needs; nothing was deployed"),
            ProjectError::TooManyUncommittedFiles => {
                with(Exit::Refused).hint("commit them, or give their mount `x-mill: {kind: host}`")
            }
            ProjectError::Digest(error) => error.into(),
            ProjectError::Encode(error) => error.into(),

            ProjectError::MissingExternalVolume { name, id, .. } => with(Exit::Refused)
                .because("Mill uses neither Docker's volumes nor those of other projects")
                .hint(format!(
                    "create it with `mill volume create {id}`, or copy Docker's with `mill volume import {id} --docker {name}`"
                )),
            ProjectError::MoveNeedsAdmin => with(Exit::Refused)
                .because("it reads a directory of the node")
                .hint("have an admin run this deploy; nothing was changed"),
            ProjectError::DataForProduction => {
                with(Exit::Usage).hint("add `--env NAME`; `mill volume restore` restores production")
            }
            ProjectError::UnknownEnvironment { .. } => with(Exit::Usage).hint("`mill env list` shows them"),
            ProjectError::NoBackup { original, .. } => {
                with(Exit::Refused).hint(format!("run `mill backup now -p {original}`; nothing was deployed"))
            }
            ProjectError::ReachableBeforeCleaning { task, .. } => with(Exit::Usage).hint(format!(
                "close its ports, or remove it from the `depends_on` of `{task}`; don't use `--no-deps`"
            )),
        }
    }
}

impl From<io::Error> for CliError {
    /// The output can't be written. A pipe whose reader has gone (`mill logs | head`) is no error.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::new(Exit::Ok, ""),
            _ => Self::new(Exit::Failed, "the output can't be written")
                .source(&error)
                .hint("check that the disk isn't full and the terminal is still open"),
        }
    }
}

impl From<serde_json::Error> for CliError {
    fn from(error: serde_json::Error) -> Self {
        Self::new(Exit::Failed, "failed to serialise the response as JSON")
            .source(&error)
            .hint("this is a bug in Mill: please report it with the command")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_has_gone_is_no_error() {
        let error = CliError::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert!(error.is_silent());
        assert_eq!(error.exit, Exit::Ok);
        assert!(!CliError::usage("no such service").is_silent());
    }
}
