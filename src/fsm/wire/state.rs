//! The whole state, as a snapshot.

use std::net::Ipv4Addr;
use std::sync::Arc;

use imbl::OrdMap;
use mill_model::{DeployId, NodeId, Workload};
use mill_protos::v1 as pb;

use super::Wire;
use super::access;
use super::alloc::{alloc, workload};
use super::deploy::{by_name, deploy, past, service, task};
use super::event::event;
use super::keys;
use super::node::{networks, node, read_round_trips, round_trips_to_message};
use super::read::{Malformed, each, hash, required, text, time};
use super::{certificate, cloud, image, notify, rebalance, secret, spawn, spec, transfer, volume};
use crate::alloc::Alloc;
use crate::cluster::{Cluster, Runnable};
use crate::project::Project;

pub(crate) fn to_snapshot(cluster: &Cluster) -> pb::Snapshot {
    pb::Snapshot {
        level: cluster.level,
        cluster_id: cluster.id.clone(),
        time_ms: cluster.time.0,
        next_deploy: cluster.next_deploy.0,
        next_event: cluster.next_event,
        nodes: cluster.nodes.values().map(Wire::wire).collect(),
        projects: cluster.projects.values().map(Wire::wire).collect(),
        allocs: cluster.allocs.values().map(|alloc| alloc.wire()).collect(),
        deploys: cluster.deploys.values().map(|deploy| deploy.wire()).collect(),
        events: cluster.events.iter().map(Wire::wire).collect(),
        runnables: cluster.runnables.iter().map(runnable_to_message).collect(),
        ca_certificate: cluster.ca_certificate.clone(),
        secrets: cluster.secrets.iter().map(secret::to_message).collect(),
        access: Some(access::wire(cluster)),
        spawns: cluster.spawns.values().map(|spawn| spawn.wire()).collect(),
        next_node: cluster.next_node.0,
        networks: Some(cluster.networks.wire()),
        ca_key: cluster.ca_key.clone(),
        keys: keys::to_message(&cluster.keys),
        older_cas: cluster.retiring_cas.iter().skip(1).map(Wire::wire).collect(),
        addresses: cluster.addresses.iter().map(service_address).collect(),
        former_addresses: cluster.former_addresses.iter().map(|it| service_address((&it.0, &it.1))).collect(),
        images: cluster.images.iter().map(image::to_message).collect(),
        volumes: cluster.volumes.iter().map(volume::to_message).collect(),
        transfers: cluster.transfers.values().map(Wire::wire).collect(),
        leftovers: cluster.leftovers.iter().map(Wire::wire).collect(),
        mirrors: cluster.mirrors.values().map(Wire::wire).collect(),
        provider: cluster.provider.as_ref().map(Wire::wire),
        receivers: cluster.receivers.iter().map(notify::to_message).collect(),
        origins: cluster.origins.iter().map(super::origin::to_message).collect(),
        written_paths: cluster.written_paths.iter().map(super::storage::path_to_message).collect(),
        deletions: cluster.deletions.iter().map(volume::deletion_to_message).collect(),
        former_data: cluster.former_data.iter().map(Wire::wire).collect(),
        adoptions: cluster
            .adoptions
            .iter()
            .map(|(project, it)| super::adoption::to_message(project, Some(it)))
            .collect(),
        pulls: cluster
            .pulls
            .iter()
            .map(|(project, images)| super::origin::pulls_to_message(project, images))
            .collect(),
        purges: cluster.purges.iter().map(super::purge::to_message).collect(),
        purged_projects: cluster.purged_projects.iter().map(super::purge::project_to_message).collect(),
        storage: cluster.storage.values().map(|storage| storage.wire()).collect(),
        shipping: cluster.shipping.as_ref().map(Wire::wire),
        backup_store: cluster.backup_store.as_ref().map(Wire::wire),
        store_removed_at_ms: cluster.store_removed_at.map(|at| at.0),
        backup_watches: cluster.backup_watches.iter().map(super::backup::watch_to_message).collect(),
        retained_secrets: cluster.retained_secrets.iter().map(secret::retained_to_message).collect(),
        rehearsals: cluster.rehearsals.iter().map(super::rehearsal::to_message).collect(),
        verified_starts: cluster.verified_starts.iter().map(super::rehearsal::start_to_message).collect(),
        round_trips: cluster
            .round_trips
            .iter()
            .map(|(node, times)| round_trips_to_message(*node, times))
            .collect(),
        balances_voters: cluster.balances_voters,
        registry_copies: cluster.registry_copies.iter().map(image::copies_to_message).collect(),
        domains: cluster.domains.iter().map(super::domain::to_message).collect(),
        timeline: super::timeline::to_message(&cluster.timeline),
        epochs: super::epoch::to_message(&cluster.epochs),
        recovery: cluster.recovery.wire(),
        is_rehearsal: cluster.is_rehearsal,
        certificates: certificate::to_message(&cluster.certificates),
        settings: rebalance::settings_to_message(&cluster.settings),
        rebalance: cluster.rebalance.as_ref().map(Wire::wire),
    }
}

fn runnable_to_message((hash, runnable): (&mill_model::SpecHash, &Runnable)) -> pb::Runnable {
    pb::Runnable {
        hash: hash.0.to_vec(),
        kind: Some(match runnable {
            Runnable::Service(spec) => pb::runnable::Kind::Service(spec.wire()),
            Runnable::Task(spec) => pb::runnable::Kind::Task(spec.wire()),
        }),
    }
}

fn service_address((service, address): (&Workload, &Ipv4Addr)) -> pb::ServiceAddress {
    pb::ServiceAddress { service: Some(service.wire()), address: (*address).into() }
}

fn read_address(message: pb::ServiceAddress) -> Result<(Workload, Ipv4Addr), Malformed> {
    Ok((workload(&required(message.service, "service")?)?, message.address.into()))
}

pub(crate) fn from_snapshot(message: pb::Snapshot) -> Result<Cluster, Malformed> {
    let runnables: OrdMap<_, _> = each(message.runnables, runnable)?.into_iter().collect();
    let allocs: Vec<Alloc> =
        each(message.allocs, |message| alloc(message, |version| runnables.get(&version.hash).cloned()))?;
    let nodes = each(message.nodes, node)?;
    // A level that has one node gave its id out and didn't count.
    let counted = nodes.iter().map(|node| node.facts.id.next()).max().unwrap_or(NodeId(1));
    let mut cluster = Cluster {
        level: message.level,
        id: message.cluster_id,
        time: time(message.time_ms),
        ca_certificate: message.ca_certificate,
        next_deploy: DeployId(message.next_deploy),
        next_event: message.next_event,
        ca_key: message.ca_key,
        keys: message.keys.map(keys::read).unwrap_or_default(),
        retiring_cas: message.older_cas.into_iter().map(access::retiring_ca).collect(),
        networks: networks(message.networks)?,
        next_node: counted.max(NodeId(message.next_node)),
        nodes: nodes.into_iter().map(|node| (node.facts.id, node)).collect(),
        projects: each(message.projects, project)?.into_iter().map(|p| (p.name.clone(), p)).collect(),
        deploys: each(message.deploys, deploy)?.into_iter().map(|d| (d.id, Arc::new(d))).collect(),
        events: each(message.events, event)?.into_iter().collect(),
        runnables,
        secrets: each(message.secrets, secret::read)?.into_iter().collect(),
        addresses: each(message.addresses, read_address)?.into_iter().collect(),
        former_addresses: each(message.former_addresses, read_address)?.into_iter().collect(),
        images: each(message.images, image::read)?.into_iter().collect(),
        volumes: each(message.volumes, |message| volume::read(&message))?.into_iter().collect(),
        transfers: each(message.transfers, transfer::transfer)?.into_iter().map(|it| (it.id, it)).collect(),
        leftovers: each(message.leftovers, |message| transfer::leftover(&message))?.into_iter().collect(),
        mirrors: each(message.mirrors, super::mirror::read)?.into(),
        provider: message.provider.map(cloud::provider).transpose()?,
        receivers: each(message.receivers, notify::receiver)?.into_iter().collect(),
        origins: each(message.origins, super::origin::read)?.into(),
        written_paths: each(message.written_paths, super::storage::read_path)?.into(),
        deletions: each(message.deletions, |it| volume::read_deletion(&it))?.into(),
        former_data: each(message.former_data, super::data_origin::read_former)?.into(),
        adoptions: each(message.adoptions, super::adoption::read)?.into(),
        pulls: each(message.pulls, |it| super::origin::read_pulls(&it))?.into(),
        purges: each(message.purges, |it| super::purge::read(&it))?.into(),
        purged_projects: each(message.purged_projects, super::purge::read_project)?.into(),
        storage: each(message.storage, super::storage::read)?.into(),
        shipping: message.shipping.map(super::shipping::read),
        backup_store: message.backup_store.map(super::backup::store).transpose()?,
        store_removed_at: message.store_removed_at_ms.map(time),
        backup_watches: each(message.backup_watches, super::backup::watch)?.into(),
        retained_secrets: each(message.retained_secrets, secret::read_retained)?.into(),
        rehearsals: each(message.rehearsals, super::rehearsal::read)?.into(),
        verified_starts: each(message.verified_starts, super::rehearsal::read_start)?.into(),
        recovery: super::recovery::read(message.recovery.unwrap_or_default())?,
        round_trips: message.round_trips.into_iter().map(read_round_trips).collect(),
        balances_voters: message.balances_voters,
        registry_copies: each(message.registry_copies, image::read_copies)?.into_iter().collect(),
        domains: each(message.domains, super::domain::read)?.into(),
        timeline: super::timeline::read(message.timeline.unwrap_or_default())?,
        epochs: message.epochs.as_ref().map(super::epoch::read).unwrap_or_default(),
        is_rehearsal: message.is_rehearsal,
        certificates: Arc::new(message.certificates.map(certificate::read).transpose()?.unwrap_or_default()),
        settings: message.settings.as_ref().map(rebalance::settings).transpose()?.unwrap_or_default(),
        rebalance: message.rebalance.map(rebalance::rebalance).transpose()?,
        spawns: each(message.spawns, spawn::read)?.into_iter().map(|s| (s.id.clone(), Arc::new(s))).collect(),
        ..Cluster::default()
    };
    access::read(required(message.access, "access")?, &mut cluster)?;
    add_allocs(&mut cluster, allocs);
    Ok(cluster)
}

fn add_allocs(cluster: &mut Cluster, allocs: Vec<Alloc>) {
    for alloc in allocs {
        if let Some(node) = cluster.nodes.get_mut(&alloc.node).filter(|_| alloc.is_live()) {
            node.reserved = node.reserved.plus(alloc.resources);
        }
        cluster.put_alloc(alloc);
    }
}

fn runnable(message: pb::Runnable) -> Result<(mill_model::SpecHash, Runnable), Malformed> {
    let runnable = match required(message.kind, "runnable")? {
        pb::runnable::Kind::Service(spec) => Runnable::Service(Arc::new(spec::service(spec)?)),
        pb::runnable::Kind::Task(spec) => Runnable::Task(Arc::new(spec::task(spec)?)),
    };
    Ok((hash(&message.hash)?, runnable))
}

impl Wire for Project {
    type Message = pb::Project;

    fn wire(&self) -> pb::Project {
        pb::Project {
            name: self.name.to_string(),
            services: self.services.values().map(Wire::wire).collect(),
            tasks: self.tasks.values().map(Wire::wire).collect(),
            history: self.history.iter().map(Wire::wire).collect(),
            changed_at_ms: self.changed_at.0,
            maintenance: self.maintenance.as_deref().map(Wire::wire),
            image_checks: self.image_checks.iter().map(super::image_update::to_message).collect(),
        }
    }
}

fn project(message: pb::Project) -> Result<Project, Malformed> {
    let services = each(message.services, service)?;
    let tasks = each(message.tasks, task)?;
    Ok(Project {
        name: text(&message.name, "project name")?,
        services: by_name(services, |service| service.spec.name.clone()),
        tasks: by_name(tasks, |task| task.spec.name.clone()),
        history: each(message.history, past)?.into_iter().collect(),
        changed_at: time(message.changed_at_ms),
        image_checks: each(message.image_checks, super::image_update::read)?.into(),
        maintenance: message.maintenance.map(super::maintenance::read).transpose()?,
    })
}
