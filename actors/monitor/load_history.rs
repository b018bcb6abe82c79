//! Keeps the recent resource use and requests of this node's services in memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mill_api::load::LoadPoint;
use mill_api::routes::RouteTraffic;
use mill_model::limits::{LOAD_POINTS_MAX, LOAD_WORKLOADS_MAX};
use mill_model::traffic::DURATIONS_MS;
use mill_model::{Bytes, Millicores, Timestamp, Workload};

/// The latest points of each service and task.
#[derive(Default)]
pub(super) struct LoadHistory(Mutex<BTreeMap<Workload, VecDeque<(Timestamp, Point)>>>);

/// A [`LoadPoint`] that needs no allocation.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) cpu: u32,
    pub(super) memory: u64,
    pub(super) errors: u32,
    pub(super) durations: [u32; DURATIONS_MS.len() + 1],
}

impl LoadHistory {
    pub(super) fn for_each(&self, is_wanted: impl Fn(&Workload) -> bool, mut take: impl FnMut(LoadPoint)) {
        for (at, point) in
            self.series().iter().filter(|(workload, _)| is_wanted(workload)).flat_map(|(_, points)| points)
        {
            let durations: Vec<u64> = point.durations.iter().copied().map(u64::from).collect();
            let traffic =
                RouteTraffic { requests: durations.iter().sum(), errors: point.errors.into(), durations };
            take(LoadPoint { at: *at, cpu: Millicores(point.cpu), memory: Bytes(point.memory), traffic });
        }
    }

    pub(super) fn add(&self, at: Timestamp, points: BTreeMap<Workload, Point>, step_ms: u64) {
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
}
