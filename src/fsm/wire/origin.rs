//! Encodes and decodes the origins of Compose projects.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use mill_model::choices::DeployChoices;
use mill_model::compose::{Domain, EnvFileRecord, Preview, ProjectOrigin};
use mill_model::{ImageRef, ProjectName, WorkloadName};
use mill_protos::v1 as pb;

use super::read::{Malformed, duration, millis, required, text, texts, time};
use crate::Command;

pub(super) fn to_message((project, origin): (&ProjectName, &ProjectOrigin)) -> pb::ProjectOrigin {
    let volumes = origin
        .volumes
        .iter()
        .map(|(name, volume)| pb::NamedValue { name: name.clone(), value: volume.to_string() });
    let images = origin
        .images
        .iter()
        .map(|(name, image)| pb::NamedValue { name: name.to_string(), value: image.to_string() });
    let domains = origin.domains.iter().map(|domain| pb::ProjectDomain {
        host: domain.host.clone(),
        service: domain.service.to_string(),
        port: domain.port.map_or(0, |port| port.get().into()),
    });
    pb::ProjectOrigin {
        domains: domains.collect(),
        preview: origin.preview.as_ref().map(|preview| pb::ProjectPreview {
            like: preview.like.clone(),
            lifetime_ms: preview.lifetime.map(millis),
            expires_at_ms: preview.expires_at.map(|at| at.0),
            kept_volumes: preview.kept_volumes.iter().map(ToString::to_string).collect(),
        }),
        project: project.to_string(),
        env_file: origin.env_file.clone().map(|it| pb::EnvFileRecord {
            paths: it.paths,
            defined: Vec::from_iter(it.defined),
            removed: Vec::from_iter(it.removed),
        }),
        choices: origin.choices.as_ref().map(|choices| pb::DeployChoices {
            closed_ports: choices.closed_ports.iter().map(ToString::to_string).collect(),
            open_ports: choices.open_ports.iter().map(ToString::to_string).collect(),
            skips_override: choices.skips_override,
            skips_env_file: choices.skips_env_file,
        }),
        reserved_hosts: origin.reserved_hosts.iter().cloned().collect(),
        name: origin.name.clone(),
        directory: origin.directory.clone(),
        services: origin.services.iter().map(ToString::to_string).collect(),
        volumes: volumes.collect(),
        images: images.collect(),
        own_volumes: origin
            .own_volumes
            .as_ref()
            .map(|names| pb::VolumeNames { names: names.iter().map(ToString::to_string).collect() }),
        link_targets: origin
            .link_targets
            .clone()
            .map(|paths| pb::LinkTargets { paths: Vec::from_iter(paths) }),
        application: origin.application.as_ref().map(ToString::to_string),
        clean_task: origin.clean_task.as_ref().map(ToString::to_string),
    }
}

pub(super) fn read(message: pb::ProjectOrigin) -> Result<(ProjectName, ProjectOrigin), Malformed> {
    let services = message.services.iter().map(|name| text(name, "service name"));
    let volumes = message.volumes.into_iter().map(|it| Ok((it.name, text(&it.value, "volume name")?)));
    let images =
        message.images.iter().map(|it| Ok((text(&it.name, "service name")?, text(&it.value, "image")?)));
    let own_volumes =
        message.own_volumes.map(|own| own.names.iter().map(|name| text(name, "volume name")).collect());
    let origin = ProjectOrigin {
        own_volumes: own_volumes.transpose()?,
        link_targets: message.link_targets.map(|targets| targets.paths.into_iter().collect()),
        application: message.application.map(|name| text(&name, "project name")).transpose()?,
        clean_task: message.clean_task.map(|name| text(&name, "task name")).transpose()?,
        domains: message.domains.into_iter().map(domain).collect::<Result<_, _>>()?,
        images: images.collect::<Result<_, Malformed>>()?,
        preview: message.preview.map(preview).transpose()?,
        name: message.name,
        env_file: message.env_file.map(|it| EnvFileRecord {
            paths: it.paths,
            defined: it.defined.into_iter().collect(),
            removed: it.removed.into_iter().collect(),
        }),
        choices: message.choices.as_ref().map(choices).transpose()?,
        reserved_hosts: message.reserved_hosts.into_iter().collect(),
        directory: message.directory,
        services: services.collect::<Result<_, _>>()?,
        volumes: volumes.collect::<Result<_, Malformed>>()?,
    };
    Ok((text(&message.project, "project name")?, origin))
}

fn preview(message: pb::ProjectPreview) -> Result<Preview, Malformed> {
    let kept_volumes = message.kept_volumes.iter().map(|name| text(name, "volume name"));
    Ok(Preview {
        kept_volumes: kept_volumes.collect::<Result<_, _>>()?,
        like: message.like,
        lifetime: message.lifetime_ms.map(duration),
        expires_at: message.expires_at_ms.map(time),
    })
}

fn choices(message: &pb::DeployChoices) -> Result<DeployChoices, Malformed> {
    Ok(DeployChoices {
        closed_ports: texts(&message.closed_ports, "port")?.into_iter().collect(),
        open_ports: texts(&message.open_ports, "port")?.into_iter().collect(),
        skips_override: message.skips_override,
        skips_env_file: message.skips_env_file,
    })
}

fn domain(message: pb::ProjectDomain) -> Result<Domain, Malformed> {
    let port = required(u16::try_from(message.port).ok(), "domain port")?;
    Ok(Domain {
        host: message.host,
        service: text(&message.service, "service name")?,
        port: NonZeroU16::new(port),
    })
}

pub(super) fn read_command(message: pb::SetOrigin) -> Result<Command, Malformed> {
    let (project, origin) = read(required(message.origin, "origin")?)?;
    Ok(Command::SetOrigin(project, origin))
}

pub(super) fn read_purge(message: pb::PurgeProject) -> Result<Command, Malformed> {
    Ok(Command::PurgeProject {
        project: text(&message.project, "project name")?,
        by: message.by,
        keeps_secrets: message.keeps_secrets,
    })
}

pub(super) fn pulls_to_message(
    project: &ProjectName,
    images: &BTreeMap<WorkloadName, ImageRef>,
) -> pb::PulledImages {
    let images = images.iter().map(|(name, image)| (name.to_string(), image.to_string()));
    pb::PulledImages { project: project.to_string(), images: images.collect() }
}

pub(super) fn read_pulls(
    message: &pb::PulledImages,
) -> Result<(ProjectName, BTreeMap<WorkloadName, ImageRef>), Malformed> {
    let images =
        message.images.iter().map(|(name, image)| Ok((text(name, "service name")?, text(image, "image")?)));
    Ok((text(&message.project, "project name")?, images.collect::<Result<_, Malformed>>()?))
}
