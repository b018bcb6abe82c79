//! Moves a node's directory into the volume that takes its place in a project's files.
//!
//! # Why
//! A failed deploy rolls back only some services, which would leave them on different copies. So the users of the directory get
//! their new config in a deploy of its own, while they are stopped. It starts nothing, so it has no reason to fail.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use mill_api::Api;
use mill_api::allocs::AllocQuery;
use mill_api::deploys::DeployRequest;
use mill_model::text::space;
use mill_model::{ProjectName, RunAction};
use mill_project::Deployment;
use mill_project::subjects::moves::DataMoves;

use super::follow;
use super::run_state::{self, RunOptions};
use crate::error::CliError;
use crate::exit::Exit;
use crate::storage::volumes::directory_import::DirectoryImport;
use crate::ui::Ui;

/// The second pass copies what was written during the first, so that the last one is short.
const LIVE_PASSES: usize = 2;

/// Fills the volumes, and leaves their users stopped for the deploy. The directories stay as they are.
pub(super) async fn run(
    ui: &mut Ui<'_>,
    api: &Api,
    moves: &DataMoves,
    project: &ProjectName,
) -> Result<(), CliError> {
    let mut imports = vec![];
    for copy in &moves.copies {
        ui.say(&format!("copying {} to the volume {} on {}", copy.source, copy.volume, copy.node))?;
        imports.push(DirectoryImport::begin(api, copy.clone()).await?);
    }
    let mut bytes = 0;
    for _ in 0..LIVE_PASSES {
        bytes = try_join_all(imports.iter_mut().map(DirectoryImport::pass)).await?.into_iter().sum();
    }

    let mut services = api.services().await?;
    services.retain(|it| {
        it.workload.project == *project && it.wanted > 0 && moves.users.contains(&it.workload.name)
    });
    let names: Vec<&str> = services.iter().map(|it| it.workload.name.as_str()).collect();
    ui.say(&format!("copied {}", space(bytes)))?;
    if !names.is_empty() {
        ui.say(&format!("if this is interrupted, `mill start {}` ends the outage", names.join(" ")))?;
    }
    let options = RunOptions { services, ..RunOptions::default() };
    run_state::stop(ui, api, &options).await?;

    let result = finish(api, moves, project, imports).await;
    if result.is_err() {
        run_state::start(ui, api, &options).await?;
    }
    result
}

/// Gives the stopped users their new config. The request then builds on that.
pub(super) async fn switch(
    ui: &mut Ui<'_>,
    api: &Api,
    moves: &DataMoves,
    deployment: &mut Deployment,
) -> Result<(), CliError> {
    let mut actions = BTreeMap::new();
    actions.extend(moves.users.iter().map(|name| (name.clone(), RunAction::Stop)));
    let request = DeployRequest {
        actions,
        only_actions: true,
        watch: None,
        recreate: BTreeSet::new(),
        renew_volumes: BTreeSet::new(),
        ..deployment.request.clone()
    };
    let mut deploy = api.deploy(&request).await.map_err(|error| deployment.refused(error))?;
    // The next deploy repeats them.
    deploy.warnings.clear();
    follow::begun(ui, api, &deploy, false).await?;
    if let Some(preconditions) = &mut deployment.request.preconditions {
        preconditions.revision = Some(deploy.id);
    }
    Ok(())
}

async fn finish(
    api: &Api,
    moves: &DataMoves,
    project: &ProjectName,
    imports: Vec<DirectoryImport>,
) -> Result<(), CliError> {
    let query = AllocQuery { project: Some(project.clone()), ..AllocQuery::default() };
    if let Some(writer) = moves.running_writer(&api.clone().consistent().allocs(&query).await?) {
        return Err(CliError::new(
            Exit::Failed,
            format!("{writer} is running, and may write to a directory that is copied"),
        )
        .hint("nothing was moved: try again when it has ended"));
    }
    try_join_all(imports.into_iter().map(|import| import.finish(api))).await.map(drop)
}
