//! Defines the options that `mill up` and `mill compose up` share.

use std::time::Duration;

use clap::{Args, ValueEnum};
use mill_model::WorkloadName;
use mill_project::deployment::pull::{Pull, PullPolicy};
use mill_project::images::builds::BuildOptions;
use mill_project::{DeployOptions, Deployment};
use serde_json::{Map, json};

use super::grace::GraceOption;
use crate::error::CliError;
use crate::source::{ComposeChanges, Format, find_service, only_as_a_whole};

#[derive(Debug, Default, Args)]
pub(crate) struct UpOptions {
    /// Deploy only these services and their dependencies, leaving the others unchanged
    #[arg(value_name = "SERVICE")]
    pub(crate) services: Vec<String>,

    /// Don't deploy the dependencies of the named services
    #[arg(long)]
    no_deps: bool,

    /// Replace the containers even if nothing has changed. With SERVICE, only those of the named services
    #[arg(long)]
    force_recreate: bool,

    /// Policy for resolving image tags again
    #[arg(long, value_name = "POLICY")]
    pub(crate) pull: Option<PullOption>,

    /// Override a service's number of replicas: `--scale web=3`
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u32)>,
    /// Start staging or a preview from the latest backups of this environment. Existing volumes keep their data
    #[arg(long, value_name = "ENVIRONMENT", conflicts_with = "services")]
    data_from: Option<String>,

    /// Copy each directory of a node into the new volume that is mounted in its place. Its services stop only for the last
    /// changes, and the directory isn't deleted
    #[arg(long)]
    move_data: bool,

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

#[derive(Debug, Default, Clone, Copy, Args)]
pub(crate) struct BuildArgs {
    /// Rebuild Compose images even if their source files are unchanged
    #[arg(long)]
    build: bool,

    /// Use the images that were built last, and fail if there is none
    #[arg(long, conflicts_with = "build")]
    no_build: bool,

    /// Push built images that have an `image` name to their registry instead of the cluster
    #[arg(long)]
    registry: bool,
}

impl From<BuildArgs> for BuildOptions {
    fn from(BuildArgs { build, no_build, registry }: BuildArgs) -> Self {
        Self { build, no_build, registry, reuses_latest: false }
    }
}

/// The values of `--pull`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PullOption {
    /// Resolve every tag again
    Always,
    /// Resolve only tags that are new to their service
    Missing,
    /// Use only the images that the project or this machine has
    Never,
    /// Follow each service's `pull_policy`
    Policy,
}

impl From<PullOption> for PullPolicy {
    fn from(option: PullOption) -> Self {
        match option {
            PullOption::Always => Self::Always,
            PullOption::Missing => Self::Missing,
            PullOption::Never => Self::Never,
            PullOption::Policy => Self::Policy,
        }
    }
}

pub(crate) fn parse_scale(text: &str) -> Result<(String, u32), String> {
    let read =
        text.split_once('=').and_then(|(service, count)| Some((service.to_owned(), count.parse().ok()?)));
    read.ok_or_else(|| "expected SERVICE=N, such as web=3".to_owned())
}

impl UpOptions {
    /// Options that deploy these services with their dependencies.
    pub(crate) fn of(services: Vec<String>, pull: Option<PullOption>, build: BuildArgs) -> Self {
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
        let options = self.for_plan();
        deployment.choose_images(Pull { option: options.pull, keeps_by_default: keeps_images });
        deployment.request.grace = self.grace.get();
        let is_named = |name: &WorkloadName| self.services.is_empty() || options.names(name);
        let names = deployment.spec.workloads().map(|(name, ..)| name);
        deployment.request.recreate =
            names.filter(|name| self.force_recreate && is_named(name)).cloned().collect();
    }

    /// Returns the options that a plan depends on.
    pub(crate) fn for_plan(&self) -> DeployOptions {
        DeployOptions {
            services: self.services.clone(),
            no_deps: self.no_deps,
            pull: self.pull.map(PullPolicy::from),
            build: self.build.into(),
            data_from: self.data_from.clone(),
            move_data: self.move_data,
        }
    }

    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.wait_timeout.map(|seconds| Duration::from_secs(seconds.into()))
    }
}
