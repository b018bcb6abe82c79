//! Follows the exits of containers, and implements `mill compose wait`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_api::allocs::Alloc;
use mill_model::{AllocId, Incarnation, WorkloadName};
use tokio::time::sleep;

use super::Target;
use super::containers::{Containers, exit_code, state};
use super::down::{self, DownArgs};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

/// Interval for looking whether containers have exited. It is shorter than the delay of a restart.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Wait until the containers of services exit, and return their exit code
#[derive(Debug, Args)]
pub(super) struct WaitArgs {
    /// Services to wait for
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,

    /// Remove the project afterwards
    #[arg(long)]
    pub(super) down_project: bool,
}

/// The containers of some services, and the exits that are known of them.
pub(super) struct ExitWatch<'a> {
    api: &'a Api,
    target: &'a Target<'a>,
    services: Vec<WorkloadName>,
    known: BTreeSet<(AllocId, Incarnation)>,
    pub(super) containers: Vec<Alloc>,
}

impl<'a> ExitWatch<'a> {
    pub(super) const fn new(api: &'a Api, target: &'a Target<'a>, services: Vec<WorkloadName>) -> Self {
        Self { api, target, services, known: BTreeSet::new(), containers: vec![] }
    }

    /// Returns the containers that have exited since the last call, in the order of their exits.
    pub(super) async fn poll(&mut self) -> Result<Vec<Alloc>, CliError> {
        let Containers { mut current, mut others, .. } =
            Containers::of(self.api, &self.target.project).await?;
        current.retain(|alloc| self.services.contains(&alloc.workload.name));
        // Another client may have removed or replaced some.
        others.retain(|alloc| self.containers.iter().any(|known| known.id == alloc.id));

        let is_new = |alloc: &&Alloc| {
            alloc.last_end.as_ref().is_some_and(|end| self.known.insert((alloc.id.clone(), end.incarnation)))
        };
        let mut exits: Vec<Alloc> = current.iter().chain(&others).filter(is_new).cloned().collect();
        exits.sort_by_key(|alloc| alloc.last_end.as_ref().map(|end| end.at));
        self.containers = current;
        Ok(exits)
    }
}

pub(super) async fn wait(ui: &mut Ui<'_>, target: &Target<'_>, args: &WaitArgs) -> Result<(), CliError> {
    let api = target.invocation.api()?;
    let names = target.names(&args.services)?;
    let mut watch = ExitWatch::new(&api, target, names.clone());
    let mut exits = watch.poll().await?;
    exits.retain(|alloc| state(alloc) == "exited");
    if let Some(name) = names.iter().find(|name| watch.containers.iter().all(|it| it.workload.name != **name))
    {
        return Err(CliError::new(Exit::Failed, format!("{} has no container", target.key(name)))
            .hint("`mill compose up -d` starts it"));
    }

    let mut awaited: BTreeSet<AllocId> = watch.containers.iter().map(|alloc| alloc.id.clone()).collect();
    let mut code = 0;
    loop {
        for alloc in exits.iter().filter(|alloc| awaited.remove(&alloc.id)) {
            writeln!(ui.data, "container \"{}\" exited with status code {}", alloc.id, exit_code(alloc))?;
            code = code.max(exit_code(alloc));
        }
        if awaited.is_empty() {
            break;
        }
        let may_exit = |id: &AllocId| watch.containers.iter().any(|it| it.id == *id && state(it) != "exited");
        if let Some(id) = awaited.iter().find(|id| !may_exit(id)) {
            return Err(CliError::new(Exit::Failed, format!("{id} has ended without an exit code"))
                .hint(format!("`mill inspect {id}` shows why")));
        }
        sleep(POLL_INTERVAL).await;
        exits = watch.poll().await?;
    }

    if args.down_project {
        down::down(ui, target, &DownArgs::with_orphans()).await?;
    }
    exit_with(code)
}

pub(super) fn exit_with(code: u8) -> Result<(), CliError> {
    if code == 0 { Ok(()) } else { Err(CliError::new(Exit::Program(code), "")) }
}
