//! Records and reports on a node: the output of containers, its own resource use, and alerts.
//!
//! # Main types
//! - [`logs::Logs`] captures the output of containers in rotated files, and reads and searches it.
//! - [`ship::Shipper`] sends that output and the ingress's spans to a collector, by OTLP or syslog.
//! - [`notify::Notifier`] sends alerts to webhooks, Slack and e-mail.
//! - [`gauges::Gauges`] reads how much the node has used of each resource that can run out.
//!
//! # Left out
//! The monitor in `mill-actors` decides what is a problem and when to report it. The CPU and memory use of containers comes from
//! `mill-drivers-runtime`.

pub mod gauges;
pub mod logs;
pub mod notify;
pub mod ship;
