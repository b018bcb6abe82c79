//! Implements the `mill compose config` command.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use mill_compose::{Model, ServiceSummary};
use serde_json::Value;

use super::convert::conclude;
use crate::config_file::SourceArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::invocation::Invocation;
use crate::ui::Ui;

/// Print the resolved Compose file
///
/// Merges the files, interpolates variables and expands values to their long syntax. The output includes passwords.
#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    /// Show only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    named: Vec<String>,

    #[command(flatten)]
    source: SourceArgs,

    /// Output format. JSON is also valid YAML
    #[arg(long, default_value = "json", value_parser = ["json", "yaml"])]
    format: String,

    /// Only validate the files
    #[arg(short, long)]
    quiet: bool,

    /// Write to a file instead of stdout
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,

    #[command(flatten)]
    list: ListOptions,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
struct ListOptions {
    /// Print the names of the services
    #[arg(long)]
    services: bool,

    /// Print the names of the volumes
    #[arg(long)]
    volumes: bool,

    /// Print the names of the images
    #[arg(long)]
    images: bool,

    /// Print the names of the profiles
    #[arg(long = "profiles")]
    all_profiles: bool,
}

pub(super) fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    source: &SourceArgs,
    args: &ConfigArgs,
) -> Result<(), CliError> {
    let mut files = source.and(&args.source).compose_files(invocation)?;
    files.request.services.clone_from(&args.named);
    files.request.purpose = mill_compose::Purpose::Print;
    let model = files.read()?;
    conclude(ui, &files, model.findings())?;
    let text = match (args.list.names(&model), args.format.as_str()) {
        _ if args.quiet => return Ok(()),
        (Some(names), _) => names.iter().map(|name| format!("{name}\n")).collect(),
        (None, "json") => format!("{:#}\n", model.to_json()),
        (None, _) => serde_saphyr::to_string(&model.to_json()).map_err(|error| {
            CliError::new(Exit::Failed, "the project can't be written as YAML").source(&error)
        })?,
    };
    match &args.output {
        Some(path) => std::fs::write(path, text).map_err(|error| {
            CliError::new(Exit::Failed, format!("{} can't be written", path.display())).source(&error)
        }),
        None => Ok(write!(ui.data, "{text}")?),
    }
}

impl ListOptions {
    /// `None` if no list is asked for.
    fn names(&self, model: &Model) -> Option<Vec<String>> {
        let all = model.summaries();
        let selected = all.iter().filter(|service| service.is_selected);
        let image = |service: &ServiceSummary| match service.image.as_str() {
            "" => format!("{}-{}", model.origin().name, service.key),
            image => image.to_owned(),
        };
        if self.services {
            Some(selected.map(|service| service.key.clone()).collect())
        } else if self.images {
            Some(selected.map(image).collect())
        } else if self.all_profiles {
            let profiles: BTreeSet<_> = all.iter().flat_map(|service| service.profiles.clone()).collect();
            Some(profiles.into_iter().filter(|profile| !profile.is_empty()).collect())
        } else if self.volumes {
            let file = model.to_json();
            Some(
                file.get("volumes")
                    .and_then(Value::as_object)
                    .into_iter()
                    .flat_map(|all| all.keys().cloned())
                    .collect(),
            )
        } else {
            None
        }
    }
}
