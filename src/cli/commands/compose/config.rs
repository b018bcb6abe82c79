//! Implements the `mill compose config` command.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use mill_compose::{Document, Model, Purpose};
use serde::Serialize as _;
use serde_json::ser::PrettyFormatter;
use serde_json::{Serializer, Value, json};

use super::convert::conclude;
use super::{ComposeArgs, template};
use crate::connection::invocation::Invocation;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::SourceArgs;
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

    /// Output format (default: `json` with only strings as values, or `yaml` through a link named `docker-compose`)
    #[arg(long, value_parser = ["json", "yaml"])]
    format: Option<String>,

    /// Don't replace variables
    #[arg(long)]
    no_interpolate: bool,

    /// Ignored: a service without an image is refused only when it is deployed
    #[arg(long, hide = true)]
    no_consistency: bool,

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

    /// Print the names of the networks
    #[arg(long)]
    networks: bool,

    /// Print the variables that the files refer to
    #[arg(long)]
    variables: bool,
}

pub(super) fn run(
    ui: &mut Ui<'_>,
    invocation: &Invocation,
    compose: &ComposeArgs,
    args: &ConfigArgs,
) -> Result<(), CliError> {
    let mut files = compose.source.and(&args.source).compose_files(invocation)?;
    files.request.services.clone_from(&args.named);
    files.request.purpose = if args.no_interpolate || args.list.variables {
        Purpose::PrintUninterpolated
    } else {
        Purpose::Print
    };
    let model = files.read()?;
    conclude(ui, &files, model.findings())?;
    let text = match (args.list.names(&model), args.format.as_deref()) {
        _ if args.quiet => return Ok(()),
        (_, format) if args.list.variables => variables(&model, format)?,
        (Some(names), _) => names.iter().map(|name| format!("{name}\n")).collect(),
        (None, None | Some("json")) if !compose.as_docker => format!("{:#}\n", model.to_json()),
        (None, Some("json")) => serde_json::to_string_pretty(&model.document())? + "\n",
        (None, _) => yaml(&model.document(), 2)?,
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
        if self.services {
            Some(selected.map(|service| service.key.clone()).collect())
        } else if self.images {
            Some(selected.map(|service| model.docker_image(&service.key)).collect())
        } else if self.all_profiles {
            let profiles: BTreeSet<_> = all.iter().flat_map(|service| service.profiles.clone()).collect();
            Some(profiles.into_iter().filter(|profile| !profile.is_empty()).collect())
        } else if self.volumes {
            Some(model.keys_of("volumes"))
        } else if self.networks {
            Some(model.keys_of("networks"))
        } else {
            None
        }
    }
}

fn yaml(document: &Document, indent: usize) -> Result<String, CliError> {
    let options = serde_saphyr::ser_options! { indent_step: indent, compact_list_indent: false, folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(document, options)
        .map_err(|error| CliError::new(Exit::Failed, "the project can't be written as YAML").source(&error))
}

/// Lists the variables with Docker's names for the fields.
fn variables(model: &Model, format: Option<&str>) -> Result<String, CliError> {
    let rows = model.variable_uses().iter().map(|(name, used)| {
        (
            name,
            [
                ("Name", json!(name)),
                ("DefaultValue", json!(used.default)),
                ("PresenceValue", json!(used.alternative)),
                ("Required", json!(used.is_required)),
            ],
        )
    });
    let document = |spell: fn(&str) -> String| {
        let entry = |(field, value)| (spell(field), Document::Scalar(value));
        Document::Map(
            rows.clone()
                .map(|(name, fields)| (name.clone(), Document::Map(fields.map(entry).into())))
                .collect(),
        )
    };

    match format {
        Some("json") => {
            let mut text = vec![];
            document(str::to_owned).serialize(&mut Serializer::with_formatter(
                &mut text,
                PrettyFormatter::with_indent(b"    "),
            ))?;
            Ok(format!("{}\n", String::from_utf8_lossy(&text)))
        }
        Some(_) => yaml(&document(str::to_lowercase), 4),
        None => {
            let rows: Vec<Value> = rows.map(|(_, fields)| Value::from_iter(fields)).collect();
            template::render(
                "table",
                "{{.Name}}\t{{.Required}}\t{{.DefaultValue}}\t{{.PresenceValue}}",
                &rows,
            )
        }
    }
}
