//! Writes the metrics that are read when Prometheus asks, with the exporter's formatting.
//!
//! # Why
//! They aren't kept in the recorder. It would keep the series of allocs that are gone, and it has neither counters of fractions
//! nor histograms whose classes another process has counted.

use std::fmt::Display;

use metrics::{Key, Label};
use metrics_exporter_prometheus::LabelSet;
use metrics_exporter_prometheus::formatting::{write_help_line, write_metric_line, write_type_line};
use strum::IntoStaticStr;

/// Content type that tells scrapers the format.
pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Debug, Clone, Copy, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// Names and values of labels.
pub(super) type Labels<'a> = Vec<(&'static str, &'a dyn Display)>;

/// A page of metrics.
#[derive(Debug, Default)]
pub(super) struct Exposition(String);

impl Exposition {
    /// Begins a metric. Its samples follow at once.
    pub(super) fn metric(&mut self, name: &str, kind: Kind, help: &str) {
        write_help_line(&mut self.0, name, None, None, help);
        write_type_line(&mut self.0, name, None, None, kind.into());
    }

    pub(super) fn sample(&mut self, name: &str, labels: &Labels<'_>, value: impl Display) {
        let labels: Vec<Label> =
            labels.iter().map(|(name, text)| Label::new(*name, text.to_string())).collect();
        let labels = LabelSet::from_key_and_global(&Key::from_parts("", labels), &Default::default());
        write_metric_line::<&str, _>(&mut self.0, name, None, &labels, None, value, None);
    }

    /// A metric with one sample.
    pub(super) fn one(&mut self, name: &str, kind: Kind, help: &str, value: impl Display) {
        self.metric(name, kind, help);
        self.sample(name, &vec![], value);
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}
