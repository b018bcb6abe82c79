//! Builds and sends the images of a Compose project that the cluster doesn't have.

use clap::Args;
use mill_api::Api;
use mill_api::images::{Image, Images};
use mill_api::plan::{Change, Plan, Warning};
use mill_compose::BuildPolicy;
use mill_local::builder::{Builder, CHOICE, RemoteBuild};
use mill_model::image::{DEFAULT_TAG, REHEARSAL_TAG};
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{ImageRef, Workload};

use super::build_run::BuildRun;
use super::copies::await_copies;
use super::files::PendingFiles;
use super::local_images::LocalImages;
use super::order::{self, PlannedBuild};
use super::steps::Steps;
use super::{local_build, node_build};
use crate::connection::shell::Shell;
use crate::error::CliError;
use crate::exit::Exit;
use crate::source::Deployment;
use crate::ui::Ui;

/// Stands for an image that is still to be built, in a plan.
const UNBUILT_TAG: &str = "to-be-built";

/// The words of Buildah for a registry's statuses 401 and 403.
const LOGIN_ERRORS: [&str; 3] =
    ["unauthorized", "authentication required", "access to the resource is denied"];

#[derive(Debug, Default, Clone, Copy, Args)]
pub(crate) struct BuildArgs {
    /// Rebuild Compose images even if their source files are unchanged
    #[arg(long)]
    build: bool,

    /// Use the images that were built last, and fail if there is none
    #[arg(long, conflicts_with = "build")]
    no_build: bool,

    #[arg(skip)]
    reuses_latest: bool,

    #[arg(skip)]
    shows_output: bool,

    /// Push built images that have an `image` name to their registry instead of the cluster
    #[arg(long)]
    registry: bool,
}

impl BuildArgs {
    /// Options that build every image.
    pub(crate) fn forced(shows_output: bool) -> Self {
        Self { build: true, shows_output, reuses_latest: true, ..Self::default() }
    }

    pub(crate) const fn policy(self) -> BuildPolicy {
        if self.no_build {
            BuildPolicy::Never
        } else if self.build {
            BuildPolicy::Always
        } else if self.reuses_latest && !self.registry {
            BuildPolicy::Missing
        } else {
            BuildPolicy::Current
        }
    }

    /// The same options, but the image that was built last is used even though the files have changed, as under Docker.
    pub(crate) const fn reusing_latest(self) -> Self {
        Self { reuses_latest: true, ..self }
    }
}

/// The images that have to be built, or packed from large files.
#[derive(Default)]
pub(crate) struct PendingBuilds {
    files: PendingFiles,
    local: LocalImages,
    builds: Vec<PlannedBuild>,
    known: Option<Images>,
    to_registry: bool,
    shows_output: bool,
    is_for_rehearsal: bool,
}

impl PendingBuilds {
    /// Gives a request the images that the cluster has from the same files, and a placeholder for the others.
    pub(crate) async fn find(
        api: &Api,
        shell: &Shell,
        deployment: &mut Deployment,
        args: &BuildArgs,
    ) -> Result<Self, CliError> {
        let mut all =
            deployment.compose.as_ref().map(|project| project.conversion.builds.clone()).unwrap_or_default();
        // `--image` goes before `build`.
        all.iter_mut()
            .for_each(|build| build.users.retain(|user| !deployment.request.images.contains_key(user)));
        let files = PendingFiles::find(api, deployment).await?;
        let local = Box::pin(LocalImages::find(api, shell, deployment)).await?;
        let mut pending = Self {
            files,
            local,
            builds: vec![],
            known: None,
            to_registry: args.registry,
            shows_output: args.shows_output,
            is_for_rehearsal: false,
        };
        if all.iter().all(|build| build.users.is_empty()) {
            return Ok(pending);
        }
        let known = pending.known.insert(api.images().await?);
        pending.builds = order::bases_first(&deployment.spec.name, &all);
        for PlannedBuild { build, source, is_sent, .. } in &mut pending.builds {
            let latest = ImageRef::pushed(&Workload {
                project: deployment.spec.name.clone(),
                name: build.name.clone(),
            });
            let is_published = args.registry && build.spec.image.is_some();
            let follows_sources = build.follows_sources;
            let may_reuse = !args.build && !is_published;
            let mut versions = known
                .images
                .iter()
                .filter(|known| known.image.repository == latest.repository && !known.nodes.is_empty());
            let is_current = |known: &Image| {
                if follows_sources {
                    source.as_ref().is_some_and(|it| known.source.as_ref() == Some(&it.digest))
                } else {
                    known.tags.iter().any(|tag| tag == DEFAULT_TAG)
                }
            };
            let mut same = versions.find(|known| may_reuse && is_current(known));
            *is_sent = same.is_none() && !build.users.is_empty();
            if args.reuses_latest
                && !follows_sources
                && let Some((name, known)) = build.spec.image.as_ref().zip(same)
                && pending.local.add_later_build(shell, name, known, &build.users).await
            {
                same = None;
            }
            let same = same.and_then(|known| known.image.digest.clone());
            let is_first = known.images.iter().all(|known| known.image.repository != latest.repository);
            let unbuilt = ImageRef {
                tag: Some(if is_first { DEFAULT_TAG } else { UNBUILT_TAG }.to_owned()),
                ..latest.clone()
            };
            deployment.set_image(&build.users, &same.map_or(unbuilt, |digest| latest.pinned(digest)));
        }
        order::retain_needed(&mut pending.builds);
        if args.reuses_latest {
            pending.tag_as_docker();
        }
        if let Some(missing) = pending.builds.first().filter(|_| args.no_build) {
            return Err(CliError::new(
                Exit::Refused,
                format!("the cluster has no image of {}", missing.build.name),
            )
            .hint("remove `--no-build`"));
        }
        Ok(pending)
    }

    /// The same for the large files alone.
    pub(crate) async fn of_files(api: &Api, deployment: &mut Deployment) -> Result<Self, CliError> {
        Ok(Self { files: PendingFiles::find(api, deployment).await?, ..Self::default() })
    }

    /// Keeps the images from becoming the latest, which `mill compose up` would deploy, and from being published.
    pub(crate) fn for_rehearsal(self) -> Self {
        Self { is_for_rehearsal: true, to_registry: false, ..self }
    }

    /// Returns the warnings about local images that aren't used.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = Warning> {
        self.local.warnings.clone().into_iter()
    }

    /// Scripts look for the name that Docker Compose gives an image.
    fn tag_as_docker(&mut self) {
        for PlannedBuild { build, .. } in
            self.builds.iter_mut().filter(|it| it.build.spec.image.is_none() && !it.is_base)
        {
            build.spec.flags.push(("tag", Some(build.default_image.clone())));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.builds.is_empty() && self.files.is_empty() && self.local.pending.is_empty()
    }

    /// Replaces the placeholders in a plan, and the warnings that the cluster lacks their images.
    pub(crate) fn explain(&self, plan: &mut Plan) {
        self.files.explain(plan);
        self.local.explain(plan);
        let is_built = |name: &_| self.builds.iter().any(|it| it.is_sent && it.build.users.contains(name));
        for service in plan.services.iter_mut().filter(|service| is_built(&service.name)) {
            service.warnings.retain(|warning| !warning.message.starts_with(CLUSTER_REGISTRY));
            if let Change::Change { fields } | Change::Run { fields } = &mut service.change {
                let images = fields.iter_mut().filter(|field| field.field == "image");
                images.for_each(|field| field.to = Some("a new build".to_owned()));
            }
        }
    }

    /// Builds and sends them, and puts their names into the request.
    pub(crate) async fn run(
        self,
        ui: &mut Ui<'_>,
        api: &Api,
        deployment: &mut Deployment,
    ) -> Result<(), CliError> {
        self.files.upload(ui, api, deployment).await?;
        Box::pin(self.local.upload(ui, api, deployment)).await?;
        let Some(known) = self.known else { return Ok(()) };
        if self.builds.is_empty() {
            return Ok(());
        }

        let widths = deployment.spec.services.iter().map(|service| service.name.as_str().len());
        let steps = Steps::new(ui, widths.max().unwrap_or_default());
        let mut run = BuildRun {
            ui,
            api,
            steps,
            project: deployment.spec.name.clone(),
            platform: known.platform,
            shows_output: self.shows_output,
            tag: if self.is_for_rehearsal { REHEARSAL_TAG } else { DEFAULT_TAG },
        };
        let images = match choose_site(&run, &self.builds, self.to_registry).await? {
            BuildSite::Local(builder) => {
                local_build::run(&mut run, builder, &self.builds, self.to_registry).await?
            }
            BuildSite::Node { fallback } => {
                run.steps.widen("context-000000".len());
                match (Box::pin(node_build::run(&mut run, &self.builds)).await, fallback) {
                    (Err(error), Some(builder)) if lacks_login(&error) => {
                        run.steps.say(
                            run.ui,
                            "the node's builder has no login for a base image; building on this machine",
                        )?;
                        local_build::run(&mut run, builder, &self.builds, self.to_registry).await?
                    }
                    (Err(error), None) if lacks_login(&error) => {
                        return Err(error.hint(format!(
                            "a builder on a node has no registry logins; if a base image is private, build on this machine with `{CHOICE}=docker`"
                        )));
                    }
                    (built, _) => built?,
                }
            }
        };

        for (planned, image) in images {
            deployment.set_image(&planned.build.users, &image);
            await_copies(run.ui, &mut run.steps, api, &image).await?;
        }
        Ok(())
    }
}

enum BuildSite {
    Local(Builder),
    /// `fallback` is this machine's builder, which has the user's logins.
    Node {
        fallback: Option<Builder>,
    },
}

/// Returns true if a builder's output has a registry's refusal.
fn lacks_login(error: &CliError) -> bool {
    let lines = error.because.iter().flat_map(|cause| &cause.log_tail).map(|line| line.to_lowercase());
    lines.into_iter().any(|line| LOGIN_ERRORS.iter().any(|words| line.contains(words)))
}

/// Prefers this machine, unless it would have to emulate the nodes' CPU.
async fn choose_site(
    run: &BuildRun<'_, '_>,
    builds: &[PlannedBuild],
    to_registry: bool,
) -> Result<BuildSite, CliError> {
    let choice = std::env::var(CHOICE).unwrap_or_default();
    let needs_login = to_registry && builds.iter().any(|planned| planned.build.spec.image.is_some());
    let is_enabled = async || run.api.settings().await.map(|settings| settings.builder.image().is_some());

    if let Some(builder) = Builder::find().await {
        let own = if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" };
        let is_portable = !needs_login
            && builds.iter().all(|planned| RemoteBuild::unsupported_key(&planned.build.spec).is_none());
        let prefers_node = choice.is_empty() && run.platform != own && is_portable && is_enabled().await?;
        return Ok(if prefers_node {
            BuildSite::Node { fallback: Some(builder) }
        } else {
            BuildSite::Local(builder)
        });
    }
    if !["", "node"].contains(&choice.as_str()) || !is_enabled().await? {
        return Err(no_builder(&choice));
    }
    if needs_login {
        return Err(CliError::usage("`--registry` needs a builder on this machine")
            .because("a builder on a node has no registry credentials")
            .hint("remove `--registry` to store the image in the cluster"));
    }
    Ok(BuildSite::Node { fallback: None })
}

fn no_builder(choice: &str) -> CliError {
    let enable = "an admin can enable builds on a node: `mill settings builder=on`";
    if choice == "node" {
        return CliError::new(Exit::Failed, "this cluster doesn't build images").hint(enable);
    }
    CliError::new(Exit::Failed, "`build` needs Docker, Podman, Buildah or BuildKit on this machine")
.because(format!("none of them is available to this user; {CHOICE} may name `docker`, `podman`, `buildah`, `buildctl` or `node`"))
.hint(format!("{enable}. Or send an image from another machine: `mill image push FILE.tar NAME`, then `mill up --image NAME=mill.local/PROJECT/NAME`"))
}
