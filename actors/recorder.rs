//! Collects the numbers that a process counts with the macros of the crate `metrics`.
//!
//! A new metric takes one line where it is counted, and a row in a table here. The row gives it a help text, and makes its series
//! exist from the start: `rate` doesn't see the first increase of a series that appears with it.

use std::sync::OnceLock;

use metrics::{Label, counter, describe_counter, describe_histogram, histogram};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tracing::warn;

/// Name, help text, and the values of the label `outcome`. A name that ends with `_total` is a counter, any other a histogram.
type Metric = (&'static str, &'static str, &'static [&'static str]);

const SUCCESS_OR_FAILURE: &[&str] = &["succeeded", "failed"];

const DAEMON: &[Metric] = &[
    (
        "mill_deploy_duration_seconds",
        "Deploys that ended while the node led.",
        &["succeeded", "failed", "cancelled", "replaced"],
    ),
    (
        "mill_task_duration_seconds",
        "Tasks that ended while the node led, from their placement on.",
        SUCCESS_OR_FAILURE,
    ),
    (
        "mill_image_pull_duration_seconds",
        "Attempts to get an image that the node didn't have.",
        SUCCESS_OR_FAILURE,
    ),
    ("mill_raft_commit_duration_seconds", "Time from a leader's proposal until it is applied.", &[]),
    ("mill_raft_disk_write_duration_seconds", "Time to write and sync a batch of the log.", &[]),
    ("mill_raft_entries_applied_total", "Entries of the log that the node has applied.", &[]),
    ("mill_scheduler_round_duration_seconds", "Time that the leader takes to decide on all projects.", &[]),
    ("mill_backup_duration_seconds", "Backups of volumes and of the state to the store.", SUCCESS_OR_FAILURE),
    ("mill_certificate_orders_total", "Orders of certificates for websites.", SUCCESS_OR_FAILURE),
    ("mill_notifications_total", "Messages to receivers of notifications.", SUCCESS_OR_FAILURE),
    (
        "mill_shipped_batches_total",
        "Batches of output or spans that were offered to the collector.",
        SUCCESS_OR_FAILURE,
    ),
];

const PLANE: &[Metric] = &[(
    "mill_dns_queries_total",
    "Requests to the containers' name server.",
    &["answered", "forwarded", "failed"],
)];

/// Upper ends of the classes of all histograms, in seconds: from a sync of a fast disk to a long backup.
const BUCKETS: [f64; 19] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1., 2.5, 5., 10., 30., 60., 300., 900.,
    3600.,
];

static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// Starts to collect in a daemon. Without it the macros do nothing, as in tests that run several nodes in one process.
pub fn install_in_daemon() {
    install(DAEMON);
}

pub fn install_in_plane() {
    install(PLANE);
}

/// Returns all that was counted, in the text format of Prometheus.
pub fn render() -> String {
    RECORDER.get().map(PrometheusHandle::render).unwrap_or_default()
}

/// Sorts recorded durations into their classes. Without it they pile up while no Prometheus asks.
pub(crate) fn run_upkeep() {
    RECORDER.get().into_iter().for_each(PrometheusHandle::run_upkeep);
}

/// Returns the value of the label `outcome`.
pub const fn outcome(is_success: bool) -> &'static str {
    if is_success { "succeeded" } else { "failed" }
}

fn install(metrics: &[Metric]) {
    match PrometheusBuilder::new().set_buckets(&BUCKETS).and_then(PrometheusBuilder::install_recorder) {
        Ok(recorder) => drop(RECORDER.set(recorder)),
        Err(error) => return warn!(%error, "metrics can't be collected"),
    }
    for &(name, help, outcomes) in metrics {
        let labelled = outcomes.iter().map(|outcome| vec![Label::new("outcome", *outcome)]);
        for labels in labelled.chain(outcomes.is_empty().then(Vec::new)) {
            if name.ends_with("_total") {
                describe_counter!(name, help);
                counter!(name, labels).increment(0);
            } else {
                describe_histogram!(name, help);
                drop(histogram!(name, labels));
            }
        }
    }
}
