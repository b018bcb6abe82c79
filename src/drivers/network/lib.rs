//! A node's network: connections to other nodes, the paths of containers' packets, and the interfaces of the ingress and DNS.
//!
//! # Main types
//! - [`net::Net`] connects nodes with mutual TLS, and [`mesh::Mesh`] keeps WireGuard below it.
//! - [`datapath::Datapath`] programs the kernel for mapped ports, service addresses and private networks.
//! - [`probes::Probes`] runs health checks over TCP, HTTP and gRPC.
//! - [`acme::Acme`] orders public certificates, and [`dns_provider::DnsRecords`] changes public DNS records.
//! - [`ingress::Ingress`] and [`dns::NameServer`] are the plane's servers.
//!
//! # Left out
//! The real ingress and DNS server are in `mill-edge`, so that only the binary is compiled against pingora. Keys are in
//! `mill-drivers-pki`. `mill-control` decides what the tables contain.

pub mod acme;
pub mod datapath;
pub mod dns;
pub mod dns_provider;
pub mod ingress;
pub mod mesh;
pub mod net;
pub mod probes;
