//! Implements the `mill compose convert` command.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use mill_compose::{Conversion, Findings, Model, SecretOrigin};
use mill_local::files::canonicalize;

use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::{ComposeFiles, SourceArgs};
use crate::ui::Ui;
use crate::ui::failure::draw;

/// Convert a Compose file to mill.kdl
///
/// Prints the config that `mill up` would deploy, which works without the Compose file. Warnings and errors appear
/// as comments, and errors set the exit code to 2. The output contains no passwords: the commands that store them
/// as secrets are printed to stderr.
#[derive(Debug, Args)]
pub(super) struct ConvertArgs {
    #[command(flatten)]
    source: SourceArgs,

    /// Write to a new file instead of stdout
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub(super) fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    source: &SourceArgs,
    args: &ConvertArgs,
) -> Result<(), CliError> {
    let files = source.and(&args.source).compose_files(invocation)?;
    let model = files.read_for_deploy()?;
    let beside = args
        .output
        .as_ref()
        .and_then(|path| canonicalize(files.request.working_directory.join(path).parent()?).ok());
    let conversion = files.convert(&model, beside.as_deref().unwrap_or(model.directory()), true);
    match &args.output {
        Some(path) => write_new(path, &conversion.source)?,
        None => write!(ui.data, "{}", conversion.source)?,
    }
    conclude(ui, &files, conversion.findings()).map_err(|error| CliError {
        message: "the Compose file was only partly converted".to_owned(),
        hint: Some("each `// error:` in it says what is missing".to_owned()),
        ..error
    })?;
    secret_commands(&model, &conversion).iter().try_for_each(|line| ui.say(line))
}

/// Draws the warnings, or returns the errors.
pub(super) fn conclude(ui: &mut Ui<'_>, files: &ComposeFiles, findings: Findings) -> Result<(), CliError> {
    match findings.diagnostics.list.is_empty() {
        true => Ok(()),
        false if findings.has_errors() => Err(files.wrong(findings)),
        false => ui.say(&draw(&findings, &ui.talk_terminal)),
    }
}

fn write_new(path: &Path, text: &str) -> Result<(), CliError> {
    let failed = |error: io::Error| {
        let hint = match error.kind() {
            io::ErrorKind::AlreadyExists => "remove it first, or name another file",
            _ => "check that the directory exists and the disk isn't full",
        };
        CliError::new(Exit::Failed, format!("{} can't be written", path.display())).source(&error).hint(hint)
    };
    let mut file = File::create_new(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(|error| {
        // Half of a config would be deployed in place of the Compose file.
        drop(std::fs::remove_file(path));
        failed(error)
    })
}

fn secret_commands(model: &Model, conversion: &Conversion) -> Vec<String> {
    let project = model.project().map(|name| name.to_string()).unwrap_or_default();
    let commands = conversion.secrets.iter().map(|(name, secret)| {
        let source = match &secret.origin {
            SecretOrigin::File(path) => {
                format!("--file '{}'", path.display().to_string().replace('\'', "'\\''"))
            }
            SecretOrigin::Variable(variable) => format!("  # the value of {}", variable.escape_debug()),
            SecretOrigin::Config(config) => {
                format!("  # the content of the config {}", config.escape_debug())
            }
        };
        format!("mill secret set {project}/{name} {source}")
    });
    let head =
        (!conversion.secrets.is_empty()).then(|| "# its secrets, unless `mill up` has set them:".to_owned());
    head.into_iter().chain(commands).collect()
}
