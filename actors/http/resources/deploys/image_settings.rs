//! Settings of images that a deploy uses or replaces: their health checks, ports and volumes.
//!
//! # Why
//! The health check becomes part of the spec, like the image's digest. So all replicas are checked in the same way, by
//! nodes of every version, and a rollback restores the earlier check.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use mill_api::plan::{Warning, WarningCode};
use mill_config::{ImagePorts, ValidConfig};
use mill_drivers_runtime::images::ImageConfig;
use mill_fsm::Cluster;
use mill_model::limits::IMAGES_RESOLVED_AT_ONCE;
use mill_model::spec::defaults;
use mill_model::{Failure, ImageRef, ProjectSpec, ServiceSpec, WorkloadName};
use mill_views::images::why_unavailable;
use mill_views::plan::Notes;
use tokio::time::timeout;

use crate::server::Server;

/// Gives each service with `health image=#true` the health check of its image.
///
/// # Errors
/// Returns the reason for each service that doesn't get one.
pub(crate) async fn adopt_health_checks(
    server: &Server,
    cluster: &Cluster,
    parsed: &mut ValidConfig,
) -> Result<(), BTreeMap<WorkloadName, String>> {
    let names: Vec<WorkloadName> = parsed.services_with_image_health().cloned().collect();
    let services = parsed.spec.services.iter().filter(|service| names.contains(&service.name));
    let mut missing = BTreeMap::new();
    for (name, settings) in settings(server, services).await {
        let check = match (settings, unchanged(cluster, &parsed.spec, &name)) {
            (Ok(settings), _) => Ok(settings.health()),
            // A registry that is down must not stop a deploy that doesn't change this service.
            (Err(_), Some(deployed))
                if deployed.health.is_some() || parsed.is_image_health_optional(&name) =>
            {
                Ok(deployed.health.clone())
            }
            (Err(failure), _) => Err(failure.to_string()),
        };
        match check {
            Ok(Some(check)) => parsed.set_image_health(&name, check),
            Ok(None) if parsed.is_image_health_optional(&name) => {}
            Ok(None) => _ = missing.insert(name, "it has no `HEALTHCHECK`".to_owned()),
            Err(reason) => _ = missing.insert(name, reason),
        }
    }
    match missing.is_empty() {
        true => Ok(()),
        false => Err(missing),
    }
}

/// Finds the main ports of the images whose services need one and declare none. `notes` gets those that name none.
///
/// # Errors
/// Returns the reason for each image that can't be read.
pub(crate) async fn main_ports(
    server: &Server,
    cluster: &Cluster,
    parsed: &ValidConfig,
    notes: &mut Notes,
) -> Result<ImagePorts, BTreeMap<WorkloadName, String>> {
    let names: Vec<&WorkloadName> = parsed.services_with_image_port().collect();
    let services = parsed.spec.services.iter().filter(|service| names.contains(&&service.name));
    let (mut ports, mut unread) = (ImagePorts::new(), BTreeMap::new());
    for (name, settings) in settings(server, services).await {
        let deployed = unchanged(cluster, &parsed.spec, &name).and_then(|spec| spec.container.ports.first());
        match (settings.map(|settings| settings.main_port()), deployed) {
            (Ok(Some(port)), _) => _ = ports.insert(name, port),
            (Ok(None), Some(_)) => {}
            (Ok(None), None) => notes.entry(name).or_default().push(Warning {
                code: WarningCode::ImagePort,
                diagnostic: None,
                message: format!("the image exposes no port, so Mill uses {}", defaults::PORT),
                hint: Some("`port 8080` sets another port".to_owned()),
            }),
            (Err(_), Some(deployed)) => _ = ports.insert(name, deployed.number),
            (Err(failure), None) => _ = unread.insert(name, failure.to_string()),
        }
    }
    if unread.is_empty() { Ok(ports) } else { Err(unread) }
}

/// Returns warnings about settings that Mill doesn't use, for images that are new to their services.
pub(crate) async fn unused(server: &Server, cluster: &Cluster, target: &ProjectSpec) -> Notes {
    let new = target.services.iter().filter(|service| unchanged(cluster, target, &service.name).is_none());
    let mut notes = Notes::new();
    for (name, settings) in settings(server, new).await {
        let Some(service) = target.services.iter().find(|service| service.name == name) else { continue };
        match settings {
            Ok(settings) => _ = notes.insert(name, unused_by(service, &settings)),
            // The plan is right without them, and the image may still be pulled.
            Err(failure) => tracing::debug!(service = %name, %failure, "the image's settings can't be read"),
        }
    }
    notes
}

fn unused_by(service: &ServiceSpec, settings: &ImageConfig) -> Vec<Warning> {
    let health = settings.health().filter(|_| service.health.is_none()).map(|_| Warning {
        code: WarningCode::ImageHealthCheck,
        diagnostic: None,
        message: "the image has a `HEALTHCHECK`, which isn't used".to_owned(),
        hint: Some("`health image=#true` uses it".to_owned()),
    });
    let port = settings.replaced_port(&service.container).zip(service.container.ports.first());
    let port = port.map(|(own, first)| Warning {
        code: WarningCode::ImagePort,
        diagnostic: None,
        message: format!("the image sets PORT to {own}, Mill to {}, its first port", first.number),
        hint: Some(format!("declare `port {own}` first to keep the image's value")),
    });
    let volumes = settings.unmounted_volumes(&service.container).into_iter().map(|path| Warning { code: WarningCode::ImageVolume, diagnostic: None,
        message: format!("the image's `VOLUME` {path} outlives restarts, but each new replica begins with the image's files"),
        hint: Some(format!("`volume \"data\" path={path:?}` keeps it")),
    });
    health.into_iter().chain(port).chain(volumes).collect()
}

/// The service as it is deployed, if it has the same image.
pub(super) fn unchanged<'a>(
    cluster: &'a Cluster,
    target: &ProjectSpec,
    name: &WorkloadName,
) -> Option<&'a ServiceSpec> {
    let image = |service: &ServiceSpec| service.container.image.digest.clone();
    let wanted = target.services.iter().find(|service| service.name == *name).map(image)?;
    let deployed = &*cluster.projects.get(&target.name)?.services.get(name)?.spec;
    (image(deployed) == wanted).then_some(deployed)
}

pub(super) async fn settings(
    server: &Server,
    services: impl Iterator<Item = &ServiceSpec>,
) -> Vec<(WorkloadName, Result<ImageConfig, Failure>)> {
    let limit = server.timings.resolve_deadline;
    let late = || Failure::PullFailed {
        detail: format!("its registry gave no answer within {}", humantime::format_duration(limit)),
    };
    let images: Vec<(WorkloadName, ImageRef)> =
        services.map(|service| (service.name.clone(), service.container.image.clone())).collect();
    let asked = images.into_iter().map(|(name, image)| async move {
        let Some(image) = readable(server, image) else { return (name, Ok(ImageConfig::default())) };
        let settings = timeout(limit, server.backend.drivers().images.config(&image)).await;
        (name, settings.map_or_else(|_| Err(late()), |asked| asked.map_err(|error| Failure::from(&error))))
    });
    futures::stream::iter(asked).buffer_unordered(IMAGES_RESOLVED_AT_ONCE).collect().await
}

/// Returns the image whose settings count. A plan may name one that is still to be built: the newest of its name stands for it.
pub(super) fn readable(server: &Server, image: ImageRef) -> Option<ImageRef> {
    let Some(id) = image.pushed_id() else { return Some(image) };
    let (cluster, down) = (server.cluster(), server.down());
    if why_unavailable(&cluster, &down, &image).is_none() || !cluster.image_users(&id).is_empty() {
        return Some(image);
    }
    let newest = ImageRef::pushed(&id.repository);
    let (id, _) = cluster.pushed_image(&newest)?;
    why_unavailable(&cluster, &down, &newest).is_none().then(|| newest.pinned(id.digest.clone()))
}
