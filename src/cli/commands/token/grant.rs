//! Reads and shows the limits of a project-scoped token.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_model::grant::{Grant, HostPattern, ImagePrefix};
use mill_model::limits::{BUDGETED_CPU, BUDGETED_MEMORY, BUDGETED_PIDS, BUDGETED_VOLUME};
use mill_model::node::parse_label;
use mill_model::pushed_image::CLUSTER_REGISTRY;
use mill_model::{
    Bytes, LabelName, LabelValue, Millicores, ProjectName, ProjectPattern, ProjectSpec, SecretName,
};
use mill_project::cluster::deployed_spec;

use crate::error::CliError;
use crate::exit::Exit;
use crate::source::names::parse_project;

/// Containers without limits of their own that a preview token can run: five previews of a usual application.
const PREVIEW_CONTAINERS: u32 = 20;

/// A pull request without a push for a week is rarely under review.
const PREVIEW_LIFETIME: Duration = Duration::from_hours(7 * 24);

/// Docker's official images, which are all public.
const OFFICIAL_IMAGES: &str = "docker.io/library";

#[derive(Debug, Args)]
pub(super) struct GrantArgs {
    /// Create a deployer token for previews that copy this deployed project, such as `notes-staging`
    ///
    /// It covers previews named `pr-*`, their hosts, the project's images and Docker's official ones, and no shared
    /// secret. The options below add to its lists, and replace its lifetime and budget.
    #[arg(long, value_name = "PROJECT", value_parser = parse_project)]
    previews_of: Option<ProjectName>,
    /// Allow only routes with this host, or with a pattern such as `pr-*.example.com`. Can be repeated
    #[arg(long = "host", value_name = "PATTERN")]
    hosts: Vec<HostPattern>,
    /// Allow only images with this prefix, such as `ghcr.io/acme`, and the token's own builds. Can be repeated
    #[arg(long = "image", value_name = "PREFIX")]
    images: Vec<ImagePrefix>,
    /// Allow only this shared secret. Can be repeated
    #[arg(long = "shared-secret", value_name = "NAME")]
    shared_secrets: Vec<SecretName>,
    /// Use only nodes with this label. Can be repeated
    #[arg(long = "node-label", value_name = "NAME=VALUE", value_parser = parse_label)]
    node_labels: Vec<(LabelName, LabelValue)>,
    /// Allow only previews, which expire after at most this time
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    max_lifetime: Option<Duration>,
    /// Budget for the CPU limits of all its containers
    #[arg(long, value_name = "N")]
    cpus: Option<u16>,
    /// Budget for their memory limits, such as `8G`
    #[arg(long, value_name = "SIZE")]
    memory: Option<Bytes>,
    /// Budget for their processes and threads
    #[arg(long, value_name = "N")]
    pids: Option<u32>,
    /// Budget for its volumes, its containers' own files and its pushed images, such as `50G`
    #[arg(long, value_name = "SIZE")]
    storage: Option<Bytes>,
}

impl GrantArgs {
    /// Returns the grant, and adds the pattern of its previews to `projects`.
    pub(super) async fn resolve(
        &self,
        api: &Api,
        projects: &mut Vec<ProjectPattern>,
    ) -> Result<Grant, CliError> {
        let base = match &self.previews_of {
            Some(original) => {
                let (pattern, spec) = look_up(api, original).await?;
                projects.push(pattern);
                for_previews(&spec)
            }
            None => Grant::default(),
        };
        Ok(Grant {
            hosts: extended(base.hosts, &self.hosts),
            images: extended(base.images, &self.images),
            shared_secrets: extended(base.shared_secrets, &self.shared_secrets),
            node_labels: self.node_labels.iter().cloned().collect(),
            max_lifetime: self.max_lifetime.or(base.max_lifetime),
            cpu: self.cpus.map(|cores| Millicores(u32::from(cores) * 1000)).or(base.cpu),
            memory: self.memory.or(base.memory),
            pids: self.pids.or(base.pids),
            storage: self.storage.or(base.storage),
        })
    }
}

pub(super) fn describe(grant: &Grant) -> String {
    let labels: BTreeSet<String> =
        grant.node_labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let rows = [
        ("hosts", grant.hosts.as_ref().map(list)),
        ("images", grant.images.as_ref().map(list)),
        ("shared secrets", grant.shared_secrets.as_ref().map(list)),
        ("node labels", (!labels.is_empty()).then(|| list(&labels))),
        ("max lifetime", grant.max_lifetime.map(|time| humantime::format_duration(time).to_string())),
        ("cpus", grant.cpu.map(|cpu| cpu.to_string())),
        ("memory", grant.memory.map(|size| size.to_string())),
        ("pids", grant.pids.map(|count| count.to_string())),
        ("storage", grant.storage.map(|size| size.to_string())),
    ];
    let mut text = "Limits:\n".to_owned();
    for (name, value) in rows {
        let _ = writeln!(text, "  {name:<16}{}", value.as_deref().unwrap_or("unlimited"));
    }
    text
}

/// Returns the pattern of a project's previews, and its spec.
async fn look_up(api: &Api, original: &ProjectName) -> Result<(ProjectPattern, ProjectSpec), CliError> {
    let origin = api.project_state(original).await?.and_then(|state| state.origin);
    let spec = deployed_spec(api, original).await?.filter(|spec| !spec.services.is_empty());
    let Some((origin, spec)) = origin.zip(spec) else {
        return Err(CliError::new(Exit::Refused, format!("`{original}` isn't a deployed Compose project"))
            .because("the token gets its hosts and images from that project")
            .hint("deploy it first; `mill env list` shows the project of each environment"));
    };
    let pattern = format!("{}-pr-*", origin.application.as_ref().unwrap_or(original));
    let pattern = pattern
        .parse()
        .map_err(|error| CliError::usage(format!("previews can't be named `{pattern}`: {error}")))?;
    Ok((pattern, spec))
}

fn for_previews(original: &ProjectSpec) -> Grant {
    // `route "*"` gives no valid pattern, and a preview doesn't copy it.
    let routes = original.services.iter().flat_map(|service| &service.routes);
    let hosts =
        routes.filter_map(|route| format!("pr-*.{}", route.host.trim_start_matches("*.")).parse().ok());

    let mut images: BTreeSet<ImagePrefix> = OFFICIAL_IMAGES.parse().into_iter().collect();
    for image in original.containers().map(|container| &container.image) {
        if image.registry != CLUSTER_REGISTRY && !images.iter().any(|prefix| prefix.matches(image)) {
            images.insert(ImagePrefix::of(image));
        }
    }

    Grant {
        hosts: Some(hosts.collect()),
        images: Some(images),
        shared_secrets: Some(BTreeSet::new()),
        max_lifetime: Some(PREVIEW_LIFETIME),
        cpu: Some(Millicores(BUDGETED_CPU.0 * PREVIEW_CONTAINERS)),
        memory: Some(Bytes(BUDGETED_MEMORY.0 * u64::from(PREVIEW_CONTAINERS))),
        pids: Some(BUDGETED_PIDS * PREVIEW_CONTAINERS),
        storage: Some(Bytes(BUDGETED_VOLUME.0 * u64::from(PREVIEW_CONTAINERS))),
        ..Grant::default()
    }
}

fn extended<T: Ord + Clone>(mut entries: Option<BTreeSet<T>>, more: &[T]) -> Option<BTreeSet<T>> {
    for entry in more {
        entries.get_or_insert_default().insert(entry.clone());
    }
    entries
}

fn list<T: ToString>(entries: &BTreeSet<T>) -> String {
    if entries.is_empty() {
        return "none".to_owned();
    }
    entries.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
