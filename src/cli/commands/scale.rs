//! Implements the `mill scale` command.

use clap::Args;
use mill_model::limits::REPLICAS_MAX;

use crate::connection::ConnectionArgs;
use crate::connection::invocation::Invocation;
use crate::deploy::follow;
use crate::error::CliError;
use crate::source::name_args::ProjectOption;
use crate::ui::Ui;

/// Set the number of replicas of a service
///
/// The next deploy restores the count in the config file. `mill plan` shows the difference.
#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// Service name: `web` or `shop/web`. `web=3` also sets the replica count
    #[arg(value_name = "SERVICE")]
    name: String,

    /// Number of replicas
    replicas: Option<u32>,

    /// Don't wait for the deploy. Follow it later with `mill deploy --attach N`
    #[arg(short, long)]
    detach: bool,

    #[command(flatten)]
    project: ProjectOption,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

impl ScaleArgs {
    /// Returns the service and the number of replicas.
    fn wanted(&self) -> Result<(&str, u32), CliError> {
        let wrong = |why: String| {
            CliError::usage(format!("invalid arguments for scaling `{}`", self.name))
                .because(why)
                .hint("`mill scale web 3`")
        };
        let (name, replicas) = match (self.name.split_once('='), self.replicas) {
            (None, Some(replicas)) => (self.name.as_str(), replicas),
            (Some((name, number)), None) => (
                name,
                number.parse().map_err(|_| wrong(format!("`{number}` isn't a valid number of replicas")))?,
            ),
            (Some(_), Some(_)) => return Err(wrong("the number of replicas is given twice".into())),
            (None, None) => return Err(wrong("the number of replicas is missing".into())),
        };
        match replicas > REPLICAS_MAX {
            true => Err(wrong(format!("a service has at most {REPLICAS_MAX} replicas"))),
            false => Ok((name, replicas)),
        }
    }
}

pub(crate) async fn run(ui: &mut Ui<'_>, invocation: &Invocation, args: &ScaleArgs) -> Result<(), CliError> {
    let api = &invocation.api()?;
    let (name, replicas) = args.wanted()?;
    let workload =
        crate::source::workload::find(api, invocation, &args.project.prefix(invocation, name)?).await?;
    crate::ui::target_line::announce(ui, Some(&workload.project))?;
    let deploy = api.scale(&workload, replicas).await?;
    follow::begun(ui, api, &deploy, args.detach).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_is_said_once() {
        for (name, replicas, wanted) in [
            ("web", Some(3), Some(("web", 3))),
            ("shop/web=0", None, Some(("shop/web", 0))),
            ("web=3", Some(3), None),
            ("web", None, None),
            ("web=many", None, None),
            ("web", Some(1001), None),
        ] {
            let args = ScaleArgs {
                name: name.into(),
                replicas,
                detach: false,
                project: ProjectOption::default(),
                reach: ConnectionArgs::default(),
            };
            assert_eq!(args.wanted().ok(), wanted, "{name} {replicas:?}");
        }
    }
}
