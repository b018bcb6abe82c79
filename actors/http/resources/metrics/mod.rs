//! `GET /v1/metrics`: numbers for Prometheus.
//!
//! # Why
//! - **A node shows its own allocs and requests, and the leader what is one for the cluster.** So the sum over all nodes counts
//!   nothing twice.
//! - **Labels are names that Mill bounds**: projects, services, allocs and hosts. No path and no client is one.

mod exposition;

use std::collections::{BTreeMap, BTreeSet};

use axum::response::{IntoResponse as _, Response};
use futures::future::join_all;
use http::header::CONTENT_TYPE;
use mill_actors::backend::Backend;
use mill_actors::kit::ActorInfo;
use mill_actors::monitor::{problems, usage};
use mill_actors::recorder;
use mill_api::status;
use mill_api::top::{Top, TopAlloc};
use mill_drivers_storage::volumes::VolumeStatus;
use mill_fsm::{Cluster, DeployKind};
use mill_model::problem::Problem;
use mill_model::traffic::{DURATIONS_MS, Traffic};
use mill_model::{Bytes, NodeName, Phase, VolumeId, Workload};
use mill_views::View;
use tracing::debug;

use self::exposition::{Exposition, Kind, Labels};
use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(status::METRICS, page);
}

async fn page(Call { server, cluster, .. }: Call) -> Answer<Response> {
    let (here, traffic, daemon, plane, counted_by_plane, mut found) = tokio::join!(
        usage::of_node(&server, &cluster),
        server.backend.traffic(),
        async {
            match server.backend.daemon_actors() {
                Some(tree) => Some(tree.tree().await),
                None => None,
            }
        },
        server.backend.plane_actors(),
        server.backend.plane_metrics(),
        problems::of_node(&server, &cluster),
    );
    let traffic = traffic.map(|traffic| traffic.services).unwrap_or_else(|error| {
        debug!(%error, "the plane doesn't say what it has answered");
        BTreeMap::new()
    });
    let mut page = Exposition::default();
    let view = server.view(&cluster);
    node(&mut page, &view, &here, server.about.version.as_str());
    allocs(&mut page, &here);
    requests(&mut page, &traffic);
    volumes(&mut page, &cluster, &here.node, &*server.backend).await;
    actors(&mut page, &[("daemon", daemon), ("plane", plane.ok())]);
    if view.role.is_leading {
        whole(&mut page, &view, &cluster);
        found.extend(problems::of_state(&view));
    }
    problems(&mut page, &found);
    // A plane of an earlier version counts nothing.
    let text = page.into_text() + &recorder::render() + &counted_by_plane.unwrap_or_default();
    Ok(([(CONTENT_TYPE, exposition::CONTENT_TYPE)], text).into_response())
}

fn problems(page: &mut Exposition, found: &[Problem]) {
    let severity = |problem: &Problem| if problem.is_urgent { "critical" } else { "warning" };
    let series: BTreeSet<_> = found.iter().map(|it| (&it.kind, &it.subject, severity(it))).collect();
    page.metric("mill_problem", Kind::Gauge, "A problem that `mill console` lists, for as long as it lasts.");
    for (kind, subject, severity) in &series {
        page.sample("mill_problem", &vec![("kind", kind), ("subject", subject), ("severity", severity)], 1);
    }
    page.one("mill_problems", Kind::Gauge, "Problems that the node reports.", series.len());
}

fn node(page: &mut Exposition, view: &View<'_>, here: &Top, version: &str) {
    page.metric("mill_node_info", Kind::Gauge, "The node and its version of Mill.");
    page.sample("mill_node_info", &vec![("node", &here.node), ("version", &version)], 1);
    let leads = u8::from(view.role.is_leading);
    page.one("mill_raft_is_leader", Kind::Gauge, "Whether the node leads the cluster.", leads);
    page.one("mill_raft_term", Kind::Gauge, "The node's term in Raft.", view.role.term.0);
    if let Some(disk) = here.nodes.iter().find_map(|node| node.disk) {
        page.one(
            "mill_node_disk_size_bytes",
            Kind::Gauge,
            "Size of the disk of the data directory.",
            disk.size.0,
        );
        page.one("mill_node_disk_used_bytes", Kind::Gauge, "Space that is taken on that disk.", disk.used.0);
    }
    let Some(node) = view.cluster.node_named(&here.node) else { return };
    let (capacity, reserved) = (node.facts.capacity, node.reserved);
    let cores = |millicores: mill_model::Millicores| f64::from(millicores.0) / 1000.0;
    page.one("mill_node_cpu_cores", Kind::Gauge, "Cores for containers.", cores(capacity.cpu));
    page.one("mill_node_cpu_reserved_cores", Kind::Gauge, "Cores that allocs reserve.", cores(reserved.cpu));
    page.one("mill_node_memory_bytes", Kind::Gauge, "Memory for containers.", capacity.memory.0);
    let help = "Memory that allocs reserve.";
    page.one("mill_node_memory_reserved_bytes", Kind::Gauge, help, reserved.memory.0);
}

fn allocs(page: &mut Exposition, here: &Top) {
    let own: Vec<&TopAlloc> = here.allocs.iter().filter(|alloc| alloc.node == here.node).collect();
    let mut metric = |name: &str, kind, help: &str, value: &dyn Fn(&TopAlloc) -> Option<f64>| {
        page.metric(name, kind, help);
        for alloc in &own {
            if let Some(value) = value(alloc) {
                let mut labels = of(&alloc.workload);
                labels.push(("alloc", &alloc.id));
                page.sample(name, &labels, value);
            }
        }
    };
    // Beyond 2^53 µs, 285 years of processor time, digits are lost.
    #[expect(clippy::cast_precision_loss, reason = "Prometheus' numbers are floats")]
    let float = |number: u64| number as f64;
    metric("mill_alloc_cpu_seconds_total", Kind::Counter, "CPU time used.", &|alloc| {
        alloc.spent.map(|spent| float(spent.cpu_us) / 1e6)
    });
    metric(
        "mill_alloc_memory_bytes",
        Kind::Gauge,
        "Memory used, without cache that can be dropped.",
        &|alloc| alloc.spent.map(|spent| float(spent.memory)),
    );
    metric(
        "mill_alloc_oom_kills_total",
        Kind::Counter,
        "Processes that the kernel killed because memory ran out.",
        &|alloc| alloc.spent.map(|spent| float(spent.oom_kills)),
    );
    metric("mill_alloc_memory_limit_bytes", Kind::Gauge, "Memory limit.", &|alloc| {
        Some(float(alloc.limit.memory.0))
    });
    metric("mill_alloc_restarts_total", Kind::Counter, "Starts after a failure.", &|alloc| {
        Some(f64::from(alloc.restarts))
    });
    metric("mill_alloc_healthy", Kind::Gauge, "Whether it is healthy.", &|alloc| {
        Some(f64::from(u8::from(alloc.phase == Phase::Healthy)))
    });
}

fn requests(page: &mut Exposition, traffic: &BTreeMap<Workload, Traffic>) {
    let name = "mill_ingress_requests_total";
    page.metric(name, Kind::Counter, "Requests from outside, by the class of their status.");
    for (service, traffic) in traffic {
        for (class, count) in (1..).zip(traffic.responses) {
            let (class, mut labels) = (format!("{class}xx"), of(service));
            labels.push(("code", &class));
            page.sample(name, &labels, count);
        }
    }
    let name = "mill_ingress_request_duration_seconds";
    page.metric(name, Kind::Histogram, "Time until the response headers.");
    for (service, traffic) in traffic {
        let ends = DURATIONS_MS.iter().map(|end| (f64::from(*end) / 1000.0).to_string());
        let mut below = 0;
        for (end, count) in ends.chain(["+Inf".to_owned()]).zip(traffic.durations) {
            below += count;
            let mut labels = of(service);
            labels.push(("le", &end));
            page.sample(&format!("{name}_bucket"), &labels, below);
        }
        page.sample(&format!("{name}_sum"), &of(service), traffic.total.as_secs_f64());
        page.sample(&format!("{name}_count"), &of(service), below);
    }
}

/// The persistent volumes of this node.
async fn volumes(page: &mut Exposition, cluster: &Cluster, here: &NodeName, backend: &dyn Backend) {
    let own = cluster.volumes.iter().filter(|(_, volume)| volume.node_name == *here);
    let own = join_all(own.map(|(id, volume)| async move {
        let recorded = VolumeStatus { size: volume.size, ..VolumeStatus::default() };
        let status = backend.volume_status(id).await.unwrap_or(recorded);
        (id, VolumeStatus { size: if volume.is_cloud() { volume.size } else { status.size }, ..status })
    }))
    .await;
    let mut gauge = |name, help, value: fn(&VolumeStatus) -> Option<Bytes>| {
        page.metric(name, Kind::Gauge, help);
        for (id, bytes) in own.iter().filter_map(|(id, status)| Some((id, value(status)?))) {
            page.sample(name, &of_volume(id), bytes.0);
        }
    };
    gauge("mill_volume_size_bytes", "Size of a persistent volume.", |status| status.size);
    gauge("mill_volume_used_bytes", "Space used by a persistent volume.", |status| status.used);
    gauge("mill_volume_free_bytes", "Free space in a persistent volume with a size.", |status| status.free);
}

fn actors(page: &mut Exposition, trees: &[(&str, Option<ActorInfo>)]) {
    fn restarts(actor: &ActorInfo) -> u64 {
        actor.restarts + actor.children.iter().map(restarts).sum::<u64>()
    }
    page.metric("mill_actor_restarts_total", Kind::Counter, "Crashes of Mill's own actors, by process.");
    for (process, tree) in trees {
        if let Some(tree) = tree {
            page.sample("mill_actor_restarts_total", &vec![("process", process)], restarts(tree));
        }
    }
}

/// Writes the metrics that exist once for the whole cluster.
fn whole(page: &mut Exposition, view: &View<'_>, cluster: &Cluster) {
    let mut states = BTreeMap::<String, u32>::new();
    for node in cluster.nodes.values() {
        *states.entry(mill_views::nodes::node(view, node).state.as_str().to_owned()).or_default() += 1;
    }
    page.metric("mill_nodes", Kind::Gauge, "Nodes of the cluster, by state.");
    states.iter().for_each(|(state, count)| page.sample("mill_nodes", &vec![("state", state)], count));

    let services = mill_views::services::services(view);
    page.metric("mill_service_replicas_wanted", Kind::Gauge, "Replicas that a service should have.");
    for service in &services {
        page.sample("mill_service_replicas_wanted", &of(&service.workload), service.wanted);
    }
    page.metric("mill_service_replicas_healthy", Kind::Gauge, "Replicas that are healthy.");
    for service in &services {
        page.sample("mill_service_replicas_healthy", &of(&service.workload), service.healthy);
    }

    let open = cluster.deploys.values().filter(|deploy| deploy.outcome.is_none());
    let open = open.filter(|deploy| deploy.kind != DeployKind::Undeploy).count();
    page.one("mill_deploys_unfinished", Kind::Gauge, "Deploys that are queued or running.", open);

    let name = "mill_volume_backup_timestamp_seconds";
    page.metric(name, Kind::Gauge, "When the latest backup of a volume began.");
    for (id, last) in
        cluster.volumes.iter().filter_map(|(id, volume)| Some((id, volume.backups.last.as_ref()?)))
    {
        page.sample(name, &of_volume(id), last.begun_at.0 / 1000);
    }

    let name = "mill_certificate_expiry_timestamp_seconds";
    page.metric(name, Kind::Gauge, "When the certificate of a host expires.");
    for (host, certificate) in &cluster.certificates.hosts {
        if let Some(issued) = &certificate.issued {
            page.sample(name, &vec![("host", host)], issued.until.0 / 1000);
        }
    }
}

fn of(workload: &Workload) -> Labels<'_> {
    vec![("project", &workload.project), ("service", &workload.name)]
}

fn of_volume(volume: &VolumeId) -> Labels<'_> {
    vec![("project", &volume.project), ("volume", &volume.name)]
}
