//! Checks, plans and begins deploys.

mod abstract_sockets;
mod anonymous_volumes;
pub(super) mod apply;
mod availability;
pub(super) mod begin;
mod clean_task;
mod databases;
pub(crate) mod grants;
mod image_settings;
pub(super) mod images;
mod mirrors;
mod mount_access;
mod mounts;
pub(super) mod node_data;
mod origin;
pub(crate) mod partial_recovery;
mod preview_hosts;
pub(super) mod privileges;
mod production_paths;
pub(super) mod pull;
pub(super) mod pushed_images;
pub(super) mod reload;
mod rollback;
mod run_actions;
mod sent_secrets;
pub(super) mod submit;
mod volume_sizes;
