//! Encodes and decodes the records of adoptions.

use mill_model::adoption::{AdoptedContainer, AdoptedVolume, Adoption, AdoptionStage, ComposeSource};
use mill_model::names::VolumeName;
use mill_model::volume::ReplicaPath;
use mill_model::{DeployId, ProjectName};
use mill_protos::v1 as pb;

use super::read::{Malformed, each, required, text, texts};

pub(super) fn to_message(project: &ProjectName, adoption: Option<&Adoption>) -> pb::ProjectAdoption {
    let message = |it: &Adoption| pb::Adoption {
        node: it.node.to_string(),
        stage: stage_to_message(it.stage).into(),
        neighbours: strings(&it.neighbours),
        source: Some(source_to_message(&it.source)),
        images: it.images.iter().map(|(name, image)| (name.to_string(), image.to_string())).collect(),
        volumes: it.volumes.iter().map(|(name, volume)| volume_to_message(name, volume)).collect(),
        shared_volumes: it.shared_volumes.clone(),
        paths: strings(&it.paths),
        networks: strings(&it.networks),
        containers: it.containers.iter().map(container_to_message).collect(),
        deploy: it.deploy.map(|id| id.0),
    };
    pb::ProjectAdoption { project: project.to_string(), adoption: adoption.map(message) }
}

pub(super) fn read_change(
    message: pb::ProjectAdoption,
) -> Result<(ProjectName, Option<Adoption>), Malformed> {
    Ok((text(&message.project, "project name")?, message.adoption.map(read_adoption).transpose()?))
}

pub(super) fn read(message: pb::ProjectAdoption) -> Result<(ProjectName, Adoption), Malformed> {
    let (project, adoption) = read_change(message)?;
    Ok((project, required(adoption, "adoption")?))
}

fn read_adoption(message: pb::Adoption) -> Result<Adoption, Malformed> {
    let images =
        message.images.iter().map(|(name, image)| Ok((text(name, "service name")?, text(image, "image")?)));
    Ok(Adoption {
        node: text(&message.node, "node name")?,
        stage: read_stage(message.stage())?,
        neighbours: texts(&message.neighbours, "project name")?.into_iter().collect(),
        images: images.collect::<Result<_, Malformed>>()?,
        source: read_source(required(message.source, "source of an adoption")?)?,
        volumes: each(message.volumes, read_volume)?.into_iter().collect(),
        shared_volumes: message.shared_volumes,
        paths: message.paths.into_iter().collect(),
        networks: message.networks.into_iter().collect(),
        containers: each(message.containers, read_container)?,
        deploy: message.deploy.map(DeployId),
    })
}

const fn stage_to_message(stage: AdoptionStage) -> pb::AdoptionStage {
    match stage {
        AdoptionStage::Copying => pb::AdoptionStage::Copying,
        AdoptionStage::Switching => pb::AdoptionStage::Switching,
        AdoptionStage::Publishing => pb::AdoptionStage::Publishing,
        AdoptionStage::Adopted => pb::AdoptionStage::Adopted,
        AdoptionStage::Returning => pb::AdoptionStage::Returning,
        AdoptionStage::Returned => pb::AdoptionStage::Returned,
    }
}

const fn read_stage(stage: pb::AdoptionStage) -> Result<AdoptionStage, Malformed> {
    Ok(match stage {
        pb::AdoptionStage::Unspecified => return Err("stage of an adoption"),
        pb::AdoptionStage::Copying => AdoptionStage::Copying,
        pb::AdoptionStage::Switching => AdoptionStage::Switching,
        pb::AdoptionStage::Publishing => AdoptionStage::Publishing,
        pb::AdoptionStage::Adopted => AdoptionStage::Adopted,
        pb::AdoptionStage::Returning => AdoptionStage::Returning,
        pb::AdoptionStage::Returned => AdoptionStage::Returned,
    })
}

fn source_to_message(source: &ComposeSource) -> pb::ComposeSource {
    pb::ComposeSource {
        name: source.name.clone(),
        directory: source.directory.clone(),
        files: source.files.clone(),
        env_files: source.env_files.clone(),
        services: strings(&source.services),
        docker_socket: source.docker_socket.clone(),
        variables: strings(&source.variables),
        digests: strings(&source.digests),
    }
}

fn read_source(message: pb::ComposeSource) -> Result<ComposeSource, Malformed> {
    Ok(ComposeSource {
        name: message.name,
        directory: message.directory,
        files: message.files,
        env_files: message.env_files,
        services: message.services.into_iter().collect(),
        docker_socket: message.docker_socket,
        variables: message.variables.into_iter().collect(),
        digests: texts(&message.digests, "digest")?.into_iter().collect(),
    })
}

fn volume_to_message(name: &VolumeName, volume: &AdoptedVolume) -> pb::AdoptedVolume {
    let replica = |it: &ReplicaPath| pb::AdoptedReplica {
        service: it.service.to_string(),
        slot: it.slot,
        path: it.path.clone(),
    };
    pb::AdoptedVolume {
        name: name.to_string(),
        docker_name: volume.docker_name.clone(),
        replica: volume.replica.as_ref().map(replica),
    }
}

fn read_volume(message: pb::AdoptedVolume) -> Result<(VolumeName, AdoptedVolume), Malformed> {
    let replica = |pb::AdoptedReplica { service, slot, path }| {
        Ok::<_, Malformed>(ReplicaPath { service: text(&service, "service name")?, slot, path })
    };
    let volume = AdoptedVolume {
        docker_name: message.docker_name,
        replica: message.replica.map(replica).transpose()?,
    };
    Ok((text(&message.name, "volume name")?, volume))
}

fn container_to_message(container: &AdoptedContainer) -> pb::AdoptedContainer {
    let AdoptedContainer {
        id,
        name,
        service,
        restart,
        was_running,
        started_at,
        last_start,
        start_order,
        ports,
    } = container.clone();
    let ports = ports.into_iter().map(u32::from).collect();
    pb::AdoptedContainer {
        id,
        name,
        service,
        restart,
        was_running,
        started_at,
        last_start,
        start_order,
        ports,
    }
}

fn read_container(message: pb::AdoptedContainer) -> Result<AdoptedContainer, Malformed> {
    let pb::AdoptedContainer {
        id,
        name,
        service,
        restart,
        was_running,
        started_at,
        last_start,
        start_order,
        ports,
    } = message;
    let ports = each(ports, |port| u16::try_from(port).map_err(|_| "port"))?.into_iter().collect();
    Ok(AdoptedContainer {
        id,
        name,
        service,
        restart,
        was_running,
        started_at,
        last_start,
        start_order,
        ports,
    })
}

fn strings(items: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}
