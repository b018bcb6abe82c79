//! Registries of tests.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test that can't set up its registries fails")]

pub(crate) mod docker_registry;
pub(crate) mod web;
