//! Copies data into volumes and backups, for the commands of volumes, backups and projects.

pub(crate) mod backups;
pub(crate) mod directory_import;
pub(crate) mod mirrors;
pub(crate) mod recovery;
pub(crate) mod seeds;
pub(crate) mod transfer;
pub(crate) mod upload;
