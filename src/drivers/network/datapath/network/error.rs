//! Defines the errors of the container network.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;

#[derive(Debug, Clone, Error)]
pub enum NetworkError {
    #[error(
        "private mode needs Linux 5.15 or later with BPF; run `mill doctor` on the node, or use mapped mode"
    )]
    Unsupported,
    #[error("the node doesn't know the subnet of {address} yet")]
    NoSubnet { address: Ipv4Addr },
    #[error("the kernel refuses to {action}")]
    Kernel { action: &'static str, source: Arc<io::Error> },
    #[error("failed to use {path}")]
    File { path: PathBuf, source: Arc<io::Error> },
    #[error("private mode needs `nft`; install the package nftables on the node")]
    NoNftables,
    #[error("`{program}` has failed: {output}")]
    Program { program: &'static str, code: Option<i32>, output: String },
}

pub(in crate::datapath) fn refused<E: Into<io::Error>>(
    action: &'static str,
) -> impl FnOnce(E) -> NetworkError {
    move |error| NetworkError::Kernel { action, source: Arc::new(error.into()) }
}

pub(super) fn at(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> NetworkError {
    move |source| NetworkError::File { path: path.into(), source: Arc::new(source) }
}
