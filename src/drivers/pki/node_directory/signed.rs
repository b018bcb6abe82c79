//! Nodes that only run containers: they don't have the key of the cluster's CA, and managers sign their certificates.

use std::io;

use super::{
    CA_CERTIFICATE, CA_KEY, NODE_CERTIFICATE, NODE_KEY, NodeDirectory, NodeDirectoryError, io_error,
    read_secret,
};
use crate::certificates::generate_tls_key;

/// There where a node has no `ca.key` and needs none: managers sign its certificate.
pub(super) const SIGNED_BY_MANAGERS: &str = "keys/signed-by-primaries";

impl NodeDirectory {
    /// Without it only a node goes on that was never to have it, or is to have it no more.
    pub(super) fn ca_key(&self) -> Result<Option<String>, NodeDirectoryError> {
        match read_secret(&self.path.join(CA_KEY)) {
            Err(NodeDirectoryError::Missing { .. }) if self.path.join(SIGNED_BY_MANAGERS).exists() => {
                Ok(None)
            }
            key => key.map(Some),
        }
    }

    /// This node's own TLS key, PEM: made here, and the same until the node leaves its cluster.
    ///
    /// # Errors
    /// It can't be made, read or written.
    pub fn node_key(&self) -> Result<String, NodeDirectoryError> {
        let path = self.path.join(NODE_KEY);
        match read_secret(&path) {
            Err(NodeDirectoryError::Missing { .. }) => {
                let key = generate_tls_key().map_err(io::Error::other).map_err(io_error("make", &path))?;
                self.write(NODE_KEY, &key.serialize_pem())?;
                Ok(key.serialize_pem())
            }
            key => key,
        }
    }

    /// Takes a certificate into use that a manager has signed, and gives up the CA's key if it is here. The CA's certificate
    /// comes last: until it is there, this is to be done again.
    ///
    /// # Errors
    /// Something can't be written or removed.
    pub fn take_signed(&self, certificate: &str, ca_certificate: &str) -> Result<(), NodeDirectoryError> {
        self.write(NODE_CERTIFICATE, certificate)?;
        self.give_up_ca_key()?;
        self.write(CA_CERTIFICATE, ca_certificate)
    }

    pub(super) fn give_up_ca_key(&self) -> Result<(), NodeDirectoryError> {
        self.write(SIGNED_BY_MANAGERS, "This node runs containers only: primaries sign its certificate.\n")?;
        self.remove(CA_KEY)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mill_model::{NodeId, Timestamp};

    use super::*;
    use crate::certificates::{CertificateError, ClusterKeys, Keys, Subject, TlsPublicKey};
    use crate::identity::Identity;

    const NOW: Timestamp = Timestamp(1_795_262_400_000);
    const LIFE: Duration = Duration::from_secs(90 * 86_400);
    const SUBJECT: Subject<'_> = Subject { node: NodeId(1), name: "api.test", addresses: &[] };

    #[test]
    fn a_node_that_runs_containers_only_gives_up_the_key_of_the_ca() {
        let dir = tempfile::tempdir().unwrap();
        let home = NodeDirectory::open(dir.path()).unwrap();
        let identity = Identity {
            node: NodeId(1),
            name: "node-1".parse().unwrap(),
            cluster: "c0ffee".to_owned(),
            advertise: "10.0.0.1".parse().unwrap(),
            instead_of: None,
            mesh: None,
            peers: vec![],
        };
        home.save_identity(&identity, &Keys::make(&SUBJECT, NOW, LIFE).unwrap()).unwrap();
        let (before, manager) = (home.keys().unwrap(), ClusterKeys::make(NOW).unwrap());
        let key = TlsPublicKey::of(&home.node_key().unwrap()).unwrap();
        assert_eq!(TlsPublicKey::from_bytes(key.as_bytes()), Some(key.clone()));
        assert_eq!(TlsPublicKey::from_bytes(&key.as_bytes()[1..]), None);
        let certificate = manager.sign(&key, &SUBJECT, NOW, LIFE).unwrap();
        home.take_signed(&certificate, &manager.ca_certificate).unwrap();
        let after = home.keys().unwrap();
        assert_eq!((after.ca_key.clone(), &after.key), (None, &before.key));
        assert!(!dir.path().join(CA_KEY).exists());
        assert!(matches!(after.renewed(&SUBJECT, NOW, LIFE), Err(CertificateError::NoCaKey)));
        assert!(matches!(after.next_ca(NOW, &[]), Err(CertificateError::NoCaKey)));
    }
}
