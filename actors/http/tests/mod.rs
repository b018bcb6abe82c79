//! The whole room: over a real Unix socket and TLS, with the client that people use, against a cluster moved by
//! commands.

mod test_api;
mod volumes;
mod world;

mod access;
mod ahead;
mod bad;
mod compose;
mod exec;
mod files;
mod image_settings;
mod metrics;
mod monitoring;
mod mounts;
mod nodes;
mod once;
mod project_changes;
mod pulls;
mod reach;
mod reading;
mod rebalance;
mod registries;
mod reset;
mod roles;
mod scoped_tokens;
mod secrets;
mod streaming;
mod table;
mod tasks;
mod town;
mod views;
mod writing;
