//! Tests of the drivers against containerd, the kernel and a registry. They form one binary, so they are linked once.

// Fixtures
mod host;
mod inside;
mod nodes;
mod servers;

// Tests
mod containerd;
mod containers;
mod datapath;
mod guards;
mod images;
mod init;
mod logins;
mod mapped;
mod mesh;
mod multipath_tcp;
mod network;
mod opened;
mod options;
mod processes;
mod registries;
mod registry_limits;
mod services;
mod sweep;
