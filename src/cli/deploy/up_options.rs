//! Defines the options that `mill up` and `mill compose up` share.

use std::time::Duration;

use clap::Args;
use mill_api::names::in_mill;
use mill_model::WorkloadName;
use serde_json::{Map, json};

use super::grace::GraceOption;
use crate::error::CliError;
use crate::source::{ComposeChanges, Deployment, Format, Pull, PullPolicy, find_service, only_as_a_whole};
use crate::storage::image::BuildArgs;

#[derive(Debug, Default, Args)]
pub(crate) struct UpOptions {
    /// Deploy only these services and their dependencies, leaving the others unchanged
    #[arg(value_name = "SERVICE")]
    pub(crate) services: Vec<String>,

    /// Don't deploy the dependencies of the named services
    #[arg(long)]
    pub(super) no_deps: bool,

    /// Replace the containers even if nothing has changed. With SERVICE, only those of the named services
    #[arg(long)]
    force_recreate: bool,

    /// Policy for resolving image tags again
    #[arg(long, value_name = "POLICY")]
    pub(crate) pull: Option<PullPolicy>,

    /// Override a service's number of replicas: `--scale web=3`
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u32)>,
    /// Start staging or a preview from the latest backups of this environment. Existing volumes keep their data
    #[arg(long, value_name = "ENVIRONMENT", conflicts_with = "services")]
    pub(super) data_from: Option<String>,

    /// Copy each directory of a node into the new volume that is mounted in its place. Its services stop only for the last
    /// changes, and the directory isn't deleted
    #[arg(long)]
    pub(super) move_data: bool,

    #[command(flatten)]
    grace: GraceOption,

    #[command(flatten)]
    pub(crate) build: BuildArgs,

    /// Time to wait after the deploy for services that aren't healthy (default: 90, or 600 while they are in their first
    /// start)
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,

    /// Don't prompt before creating a cluster, changing a secret, detaching data, uploading a linked file from outside of
    /// the project, or changing a project deployed from another directory. A first deploy takes the files as they are,
    /// with all ports and the override file
    #[arg(short, long)]
    pub(crate) yes: bool,
}

pub(crate) fn parse_scale(text: &str) -> Result<(String, u32), String> {
    let read =
        text.split_once('=').and_then(|(service, count)| Some((service.to_owned(), count.parse().ok()?)));
    read.ok_or_else(|| "expected SERVICE=N, such as web=3".to_owned())
}

impl UpOptions {
    /// Options that deploy these services with their dependencies.
    pub(crate) fn of(services: Vec<String>, pull: Option<PullPolicy>, build: BuildArgs) -> Self {
        Self { services, pull, build, ..Self::default() }
    }

    /// Options that scale these services.
    pub(crate) fn scaling(scale: Vec<(String, u32)>, no_deps: bool) -> Self {
        Self {
            services: scale.iter().map(|(name, _)| name.clone()).collect(),
            scale,
            no_deps,
            ..Self::default()
        }
    }

    /// Applies `--no-deps` and `--scale` to the files.
    pub(super) fn change(&self, format: &mut Format) -> Result<(), CliError> {
        let files = match format {
            Format::Compose(files) => files,
            Format::Config(config) if self.no_deps || !self.scale.is_empty() => {
                return Err(only_as_a_whole(&config.file));
            }
            Format::Config(_) => return Ok(()),
        };
        files.request.skips_dependencies |= self.no_deps;
        if !self.scale.is_empty() {
            let known = files.read()?.summaries();
            let scaled = self.scale.iter().map(|(name, count)| {
                Ok((find_service(&known, name)?.key.clone(), json!({"deploy": {"replicas": count}})))
            });
            let overrides = Some(json!({"services": scaled.collect::<Result<Map<_, _>, CliError>>()?}));
            files.change(&ComposeChanges { skips_dependencies: self.no_deps, overrides });
        }
        Ok(())
    }

    /// Puts the options that the cluster carries out into a request.
    pub(super) fn apply(&self, deployment: &mut Deployment, keeps_images: bool) {
        deployment.choose_images(Pull { option: self.pull, keeps_by_default: keeps_images });
        deployment.request.grace = self.grace.get();
        let is_named = |name: &WorkloadName| self.services.is_empty() || self.names(name);
        let names = deployment.spec.workloads().map(|(name, ..)| name);
        deployment.request.recreate =
            names.filter(|name| self.force_recreate && is_named(name)).cloned().collect();
    }

    pub(crate) fn names(&self, service: &WorkloadName) -> bool {
        self.services.iter().any(|named| in_mill(named) == service.as_str())
    }

    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.wait_timeout.map(|seconds| Duration::from_secs(seconds.into()))
    }
}
