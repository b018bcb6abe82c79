//! Sends images and the data of volumes to the cluster.

pub(crate) mod image;
pub(crate) mod volumes;
