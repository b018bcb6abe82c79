//! Reads and checks a config file in KDL.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use mill_api::deploys::DeployRequest;
use mill_config::{Diagnostics, EncodingError, Source, ValidConfig};
use mill_local::files::canonicalize;
use mill_model::ProjectName;
use mill_model::limits::{CONFIG_BYTES_MAX, NAME_LENGTH_MAX};
use mill_project::deployment::attachments;
use mill_project::deployment::attachments::Contents;

use crate::connection::invocation::Invocation;
use crate::error::CliError;

/// A file that was read.
#[derive(Debug, Clone)]
pub(crate) struct ConfigText {
    /// Its name in messages.
    pub(crate) file: String,
    pub(super) text: String,
    /// The directory that holds it.
    holder: Option<PathBuf>,
}

impl ConfigText {
    /// Reads a file, or stdin for `-`.
    pub(super) fn read(invocation: &Invocation, path: &Path) -> Result<Self, CliError> {
        if path == Path::new("-") {
            let text = read(io::stdin().lock(), "stdin")?;
            return Ok(Self {
                file: "stdin".to_owned(),
                text,
                holder: Some(invocation.shell().directory.clone()),
            });
        }
        let file = path.display().to_string();
        let path = &invocation.path(path);
        let text = read(File::open(path).map_err(|error| unreadable(&file, &error))?, &file)?;
        Ok(Self {
            file,
            text,
            holder: canonicalize(path).ok().and_then(|path| path.parent().map(Path::to_owned)),
        })
    }

    /// Checks it as far as that is possible here. `asked` is the project that the command line names.
    pub(super) fn prepare(
        &self,
        asked: Option<&ProjectName>,
    ) -> Result<(DeployRequest, ValidConfig), CliError> {
        let Self { file, text, holder } = self;
        let wrong = |complaints| wrong(file, text, complaints);
        let default_project = asked.cloned().or_else(|| named_after(holder.as_deref()));
        let mut parsed = self.parse(default_project.as_ref()).map_err(wrong)?;
        if let Some(asked) = asked.filter(|asked| **asked != parsed.spec.name) {
            return Err(CliError::usage(format!(
                "{file} describes project `{}`, not `{asked}`",
                parsed.spec.name
            ))
            .because("the name in the file takes precedence over `--project`")
            .hint("omit `--project`, or change the file"));
        }
        let Contents { files, images: file_images, .. } =
            attachments::attach(&mut parsed, self.directory(), &BTreeSet::new(), &|_| vec![])
                .map_err(wrong)?;
        let default_project = default_project.unwrap_or_else(|| parsed.spec.name.clone());
        Ok((DeployRequest { files, file_images, ..DeployRequest::new(text, file, default_project) }, parsed))
    }

    /// The directory that its paths are relative to.
    pub(super) fn directory(&self) -> &Path {
        self.holder.as_deref().unwrap_or(Path::new(""))
    }

    /// The name of the project that it describes.
    pub(super) fn project(&self) -> Result<ProjectName, CliError> {
        let parsed = self.parse(named_after(self.holder.as_deref()).as_ref());
        parsed.map(|parsed| parsed.spec.name).map_err(|complaints| {
            CliError::usage(format!("failed to read the project name from {}", self.file))
                .complaints(complaints, &self.text)
                .because("it can't be read")
                .hint("fix the errors above, or name the project")
        })
    }

    fn parse(&self, default: Option<&ProjectName>) -> Result<ValidConfig, Diagnostics> {
        mill_config::parse(&Source {
            file: &self.file,
            text: &self.text,
            default_project: default.map(ProjectName::as_str),
        })
    }
}

fn wrong(file: &str, text: &str, complaints: Diagnostics) -> CliError {
    CliError::usage(format!("{file} can't be deployed"))
        .complaints(complaints, text)
        .because("it has the errors shown above")
        .hint("fix the errors above; nothing was changed")
}

fn unreadable(name: &str, error: &io::Error) -> CliError {
    let hint = match error.kind() {
        io::ErrorKind::NotFound => "`-f FILE` names a config file or a Compose file, `-f -` reads stdin",
        _ => "check that it is a file, and check its permissions",
    };
    CliError::usage(format!("{name} can't be read")).source(error).hint(hint)
}

/// Reads a text of bounded size.
pub(super) fn read(from: impl Read, name: &str) -> Result<String, CliError> {
    let mut bytes = vec![];
    let limit = u64::try_from(CONFIG_BYTES_MAX).unwrap_or(u64::MAX).saturating_add(1);
    from.take(limit).read_to_end(&mut bytes).map_err(|error| unreadable(name, &error))?;
    let no_config = |why: String| {
        CliError::usage(format!("{name} isn't a config file")).because(why).hint("is it the right file?")
    };
    if bytes.len() > CONFIG_BYTES_MAX {
        return Err(no_config(format!("it has more than {} KiB", CONFIG_BYTES_MAX >> 10)));
    }
    mill_config::text(name, &bytes).map(Cow::into_owned).map_err(|complaints| {
        CliError::usage(format!("{name} can't be read as text"))
            .complaints(complaints, &String::from_utf8_lossy(&bytes))
            .because("its encoding is neither UTF-8 nor UTF-16")
            .hint(EncodingError::HINT)
    })
}

/// The name of a project whose file gives none: that of its directory, as far as it can be one.
fn named_after(directory: Option<&Path>) -> Option<ProjectName> {
    let name = directory.and_then(Path::file_name)?.to_string_lossy().to_ascii_lowercase();
    let fit = |c: char| if c.is_ascii_lowercase() || c.is_ascii_digit() { c } else { '-' };
    let label: String = name.chars().map(fit).take(NAME_LENGTH_MAX).collect();
    ProjectName::new(label.trim_matches('-')).ok()
}
