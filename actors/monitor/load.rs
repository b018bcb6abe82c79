//! Records the resource use and the requests of this node's services, for plots.
//!
//! All nodes measure when their clocks show a multiple of the step, so their points can be added up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mill_api::load::{Load, LoadPoint};
use mill_drivers_runtime::containers::Usage;
use mill_fsm::Cluster;
use mill_model::traffic::Traffic;
use mill_model::{ContainerName, Timestamp, Workload};
use tokio::time::{Instant, sleep};

use super::load_history::Point;
use super::observer::Observer;
use crate::kit::{Job, JobResult};

pub(super) struct LoadRecorder {
    observer: Arc<Observer>,
    before: Reading,
}

/// Counters at one moment. `None`: they couldn't be read.
struct Reading {
    at: Instant,
    containers: Option<BTreeMap<ContainerName, Usage>>,
    traffic: Option<BTreeMap<Workload, Traffic>>,
}

/// Adds this node's points of some workloads to the points of other nodes.
pub fn sum_load(
    observer: &Observer,
    others: Vec<Load>,
    is_wanted: impl Fn(&Workload) -> bool,
) -> Vec<LoadPoint> {
    let mut sums = BTreeMap::<Timestamp, LoadPoint>::new();
    let mut add = |point: LoadPoint| {
        sums.entry(point.at).or_insert(LoadPoint { at: point.at, ..LoadPoint::default() }).add(&point);
    };
    others.into_iter().flat_map(|load| load.points).for_each(&mut add);
    observer.records.load.for_each(is_wanted, add);
    sums.into_values().collect()
}

impl LoadRecorder {
    pub(super) fn new(observer: Arc<Observer>) -> Self {
        // After a restart, the counters have their values from long before.
        Self { observer, before: Reading { at: Instant::now(), containers: None, traffic: None } }
    }

    fn step_ms(&self) -> u64 {
        u64::try_from(self.observer.timings.load_step.as_millis()).unwrap_or(u64::MAX).max(1)
    }
}

impl Job for LoadRecorder {
    type Work = Timestamp;

    async fn next(&mut self) -> Timestamp {
        let step = self.step_ms();
        let now = self.observer.backend.now().0;
        let mut pause = step - now % step;
        // The timer may fire a little before the clock shows its time.
        if pause < step / 10 {
            pause += step;
        }
        sleep(Duration::from_millis(pause)).await;
        Timestamp(now + pause)
    }

    async fn run(&mut self, at: Timestamp) -> JobResult {
        crate::recorder::run_upkeep();
        let cluster = self.observer.cluster();
        let reading = read(&self.observer, &cluster).await;
        let points = points(&cluster, &self.before, &reading);
        let summary = format!("workloads measured: {}", points.len());
        self.observer.records.load.add(at, points, self.step_ms());
        self.before = reading;
        Ok(summary)
    }
}

async fn read(observer: &Observer, cluster: &Cluster) -> Reading {
    let containers = match cluster.allocs.is_empty() {
        true => Some(BTreeMap::new()),
        false => observer.backend.drivers().containers.usage().await.ok(),
    };
    let traffic = match cluster.routed_hosts().is_empty() {
        true => Some(BTreeMap::new()),
        false => observer.backend.traffic().await.ok().map(|traffic| traffic.services),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(number: usize) -> Workload {
        Workload { project: "shop".parse().unwrap(), name: format!("web-{number}").parse().unwrap() }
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
