//! Records the resource use and the requests of this node's services, for plots.
//!
//! All nodes measure when their clocks show a multiple of the step, so their points can be added up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mill_api::load::LoadPoint;
use mill_api::routes::RouteTraffic;
use mill_drivers::containers::{Containers as _, Usage};
use mill_fsm::Cluster;
use mill_model::limits::{LOAD_POINTS_MAX, LOAD_WORKLOADS_MAX};
use mill_model::traffic::{DURATIONS_MS, Traffic};
use mill_model::{Bytes, ContainerName, Millicores, Timestamp, Workload};
use tokio::time::{Instant, sleep};

use crate::backend::Backend;
use crate::http::server::Server;

/// The latest points of each service and task.
#[derive(Default)]
pub(in crate::http) struct LoadHistory(Mutex<BTreeMap<Workload, VecDeque<(Timestamp, Point)>>>);

/// A [`LoadPoint`] that needs no allocation.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Point {
    cpu: u32,
    memory: u64,
    errors: u32,
    durations: [u32; DURATIONS_MS.len() + 1],
}

/// Counters at one moment. `None`: they couldn't be read.
struct Reading {
    at: Instant,
    containers: Option<BTreeMap<ContainerName, Usage>>,
    traffic: Option<BTreeMap<Workload, Traffic>>,
}

pub(super) async fn record<B: Backend>(server: Server<B>) {
    let step = u64::try_from(server.timings.load_step.as_millis()).unwrap_or(u64::MAX).max(1);
    // After a restart, the counters have their values from long before.
    let mut before = Reading { at: Instant::now(), containers: None, traffic: None };
    loop {
        let now = server.backend.now().0;
        let mut pause = step - now % step;
        // The timer may fire a little before the clock shows its time.
        if pause < step / 10 {
            pause += step;
        }
        sleep(Duration::from_millis(pause)).await;
        crate::recorder::run_upkeep();
        let (cluster, at) = (server.cluster(), Timestamp(now + pause));
        let reading = read(&server, &cluster).await;
        server.caches.load.add(at, points(&cluster, &before, &reading), step);
        before = reading;
    }
}

async fn read<B: Backend>(server: &Server<B>, cluster: &Cluster) -> Reading {
    let containers = match cluster.allocs.is_empty() {
        true => Some(BTreeMap::new()),
        false => server.backend.containers().usage().await.ok(),
    };
    let traffic = match cluster.routed_hosts().is_empty() {
        true => Some(BTreeMap::new()),
        false => server.backend.traffic().await.ok().map(|traffic| traffic.services),
    };
    Reading { at: Instant::now(), containers, traffic }
}

fn points(cluster: &Cluster, before: &Reading, now: &Reading) -> BTreeMap<Workload, Point> {
    let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let mut points = BTreeMap::<Workload, Point>::new();
    for (earlier, used) in before.containers.iter().zip(&now.containers) {
        for (name, usage) in used {
            let Some(alloc) = cluster.allocs.get(&name.alloc) else { continue };
            let spent =
                usage.cpu_time.saturating_sub(earlier.get(name).map(|it| it.cpu_time).unwrap_or_default());
            let cpu = spent
                .as_micros()
                .checked_div(now.at.duration_since(before.at).as_millis())
                .unwrap_or_default();
            let point = points.entry(alloc.workload.clone()).or_default();
            point.cpu = point.cpu.saturating_add(u32::try_from(cpu).unwrap_or(u32::MAX));
            point.memory += usage.memory.0;
        }
    }
    for (earlier, counted) in before.traffic.iter().zip(&now.traffic) {
        for (workload, traffic) in
            counted.iter().filter(|(workload, traffic)| earlier.get(workload) != Some(traffic))
        {
            // A new plane counts from nothing.
            let goes_on = |earlier: &&Traffic| {
                earlier.durations.iter().zip(traffic.durations).all(|(was, is)| *was <= is)
            };
            let earlier = earlier.get(workload).filter(goes_on).copied().unwrap_or_default();
            let ([.., errors], [.., earlier_errors]) = (traffic.responses, earlier.responses);
            let point = points.entry(workload.clone()).or_default();
            point.errors = small(errors.saturating_sub(earlier_errors));
            for (count, (is, was)) in
                point.durations.iter_mut().zip(traffic.durations.iter().zip(earlier.durations))
            {
                *count = small(is - was);
            }
        }
    }
    points
}

impl LoadHistory {
    pub(in crate::http) fn for_each(
        &self,
        is_wanted: impl Fn(&Workload) -> bool,
        mut take: impl FnMut(LoadPoint),
    ) {
        for (at, point) in
            self.series().iter().filter(|(workload, _)| is_wanted(workload)).flat_map(|(_, points)| points)
        {
            let durations: Vec<u64> = point.durations.iter().copied().map(u64::from).collect();
            let traffic =
                RouteTraffic { requests: durations.iter().sum(), errors: point.errors.into(), durations };
            take(LoadPoint { at: *at, cpu: Millicores(point.cpu), memory: Bytes(point.memory), traffic });
        }
    }

    fn add(&self, at: Timestamp, points: BTreeMap<Workload, Point>, step_ms: u64) {
        let (mut series, span) = (self.series(), step_ms * LOAD_POINTS_MAX as u64);
        // Points of the future are from before the clock was set back.
        series.values_mut().for_each(|points| points.retain(|(then, _)| *then < at && at.0 - then.0 < span));
        series.retain(|_, points| !points.is_empty());
        for (workload, point) in points {
            if series.len() < LOAD_WORKLOADS_MAX || series.contains_key(&workload) {
                series.entry(workload).or_default().push_back((at, point));
            }
        }
    }

    fn series(&self) -> MutexGuard<'_, BTreeMap<Workload, VecDeque<(Timestamp, Point)>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(number: usize) -> Workload {
        Workload { project: "shop".parse().unwrap(), name: format!("web-{number}").parse().unwrap() }
    }

    #[test]
    fn history_is_bounded_and_follows_a_clock_that_is_set_back() {
        let history = LoadHistory::default();
        let add = |at, workloads| {
            history.add(
                Timestamp(at),
                (0..workloads).map(|it| (workload(it), Point::default())).collect(),
                10,
            );
        };
        add(0, LOAD_WORKLOADS_MAX + 5);
        assert_eq!(history.series().len(), LOAD_WORKLOADS_MAX);
        (1..1000).for_each(|step| add(step * 10, 1));
        assert_eq!(history.series().values().map(VecDeque::len).collect::<Vec<_>>(), [LOAD_POINTS_MAX]);
        add(50, 1);
        assert_eq!(history.series()[&workload(0)].len(), 1);
    }

    #[test]
    fn point_has_the_requests_since_the_last_reading_also_after_a_new_plane() {
        let reading = |statuses: Option<&[u16]>| {
            let mut traffic = Traffic::default();
            statuses.into_iter().flatten().for_each(|status| traffic.count(*status, Duration::ZERO));
            Reading {
                at: Instant::now(),
                containers: None,
                traffic: statuses.map(|_| [(workload(0), traffic)].into()),
            }
        };
        let between = |before, now| {
            let points = points(&Cluster::default(), &reading(before), &reading(Some(now)));
            points.get(&workload(0)).map(|point| (point.durations[0], point.errors))
        };
        assert_eq!(between(Some(&[200, 500]), &[200, 500, 200, 200, 503]), Some((3, 1)));
        assert_eq!(between(Some(&[200, 200, 500]), &[500]), Some((1, 1)));
        assert_eq!(between(None, &[200]), None);
    }
}
