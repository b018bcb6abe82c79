//! The name by which a certificate identifies a node, such as `7.node.mill.internal`.

use std::net::IpAddr;

use mill_model::NodeId;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, ServerName};
use rustls::server::ParsedCertificate;

/// Returns the name of a node in its certificate.
pub fn name_of(node: NodeId) -> String {
    format!("{node}.node.mill.internal")
}

/// Returns [`name_of`] a node in the form that rustls takes.
pub fn server_name(node: NodeId) -> Result<ServerName<'static>, InvalidDnsNameError> {
    ServerName::try_from(name_of(node))
}

/// Returns true if a certificate is for this node.
pub fn is_for_node(certificate: &CertificateDer<'_>, node: NodeId) -> bool {
    server_name(node).is_ok_and(|name| is_for(certificate, &name))
}

/// Returns true if a certificate is for the machine at this address.
pub(super) fn is_for_address(certificate: &CertificateDer<'_>, address: IpAddr) -> bool {
    is_for(certificate, &ServerName::from(address))
}

fn is_for(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate).is_ok_and(|parsed| verify_server_name(&parsed, name).is_ok())
}
