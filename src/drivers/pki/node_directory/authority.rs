//! Creates a new CA for the cluster and manages the transition from the old one.
//!
//! # Why
//! A token carries the fingerprint of the CA under which it was made, and a client with this token trusts that CA
//! alone. So a new CA is signed by the old one too ([`NextCa::cross`]). A node shows its certificate under the new
//! CA, the new CA under the old, and both CAs. A client finds the CA that it knows among them, whichever that is.
//! When the transition period of the old CA is over, the node stops showing it, and tokens that carry its fingerprint
//! stop working. Their secret stays valid: the same token with the new fingerprint works. `mill login` saves that
//! token while both CAs are trusted.
//!
//! Several CAs may retire at a time. Each of them signs the present one itself, so that no chain gets longer: the
//! CAs' own certificates allow no CA below them. For that `keys/ca.key` holds the keys of the retiring CAs too, the
//! newest first.

use std::fs;
use std::io;

use mill_drivers_system::files;
use mill_model::{MeshPublicKey, SecretBox, Timestamp};
use rcgen::{CertificateParams, Issuer, KeyPair, PublicKeyData as _};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};

use super::{CA_CERTIFICATE, CA_KEY, Keys, NodeDirectory, NodeDirectoryError, io_error};
use crate::certificates::{CA_LIFE, CertificateError, authority, generate_tls_key, valid};
use crate::mesh_keys::MeshKeys;
use crate::seal::{Seal, SealError, open_for_node, seal_for_nodes};

/// A CA to be.
#[derive(Clone, PartialEq, Eq)]
pub struct NextCa {
    /// Its certificate, PEM.
    pub certificate: String,
    /// The same, signed by the CA before it, PEM.
    pub cross: String,
    /// CAs before that one, and the new certificate signed by each, PEM.
    pub older: Vec<(String, String)>,
    /// Its key and those of the others, PEM.
    key: SecretBox<String>,
}

impl std::fmt::Debug for NextCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NextCa")
    }
}

/// Label with which the key of a CA is sealed.
const LABEL: &str = "ca";

impl NextCa {
    /// Its key, for all members of the cluster.
    ///
    /// # Errors
    /// There is no cluster key.
    pub fn seal_key(&self, seal: &dyn Seal) -> Result<Vec<u8>, SealError> {
        seal.seal(LABEL, &self.key_bytes())
    }

    /// The same for the nodes that have these mesh keys.
    ///
    /// # Errors
    /// There are none.
    pub fn seal_key_for(&self, nodes: &[MeshPublicKey]) -> Result<Vec<u8>, SealError> {
        seal_for_nodes(nodes, LABEL, &self.key_bytes())
    }

    fn key_bytes(&self) -> SecretBox<Vec<u8>> {
        SecretBox::new(self.key.expose().clone().into_bytes())
    }

    /// One that another node has made, by what the state has of it.
    ///
    /// # Errors
    /// There is no cluster key, or it isn't what that was sealed with.
    pub fn open(certificate: &str, sealed_key: &[u8], seal: &dyn Seal) -> Result<Self, SealError> {
        Ok(Self::of(certificate, &seal.open(LABEL, sealed_key)?))
    }

    /// The same, of one whose key is sealed for single nodes.
    ///
    /// # Errors
    /// This node isn't one of them.
    pub fn open_for_node(certificate: &str, sealed_key: &[u8], keys: &MeshKeys) -> Result<Self, SealError> {
        Ok(Self::of(certificate, &open_for_node(keys, LABEL, sealed_key)?))
    }

    fn of(certificate: &str, key: &SecretBox<Vec<u8>>) -> Self {
        let key = SecretBox::new(String::from_utf8_lossy(key.expose()).into_owned());
        Self { certificate: certificate.to_owned(), cross: String::new(), older: vec![], key }
    }
}

impl Keys {
    /// A CA to follow this one. Of `older` CAs those sign it too whose keys are here.
    ///
    /// # Errors
    /// The keys can't be made or used.
    pub fn next_ca(&self, now: Timestamp, older: &[String]) -> Result<NextCa, CertificateError> {
        let key = generate_tls_key()?;
        let mut params: CertificateParams = authority();
        (params.not_before, params.not_after) = valid(now, CA_LIFE);
        let cross = |signer: &str| {
            let signer = Issuer::new(authority(), KeyPair::from_pem(signer)?);
            Ok::<_, CertificateError>(params.signed_by(&key, &signer)?.pem())
        };
        let signers = self.ca_key.as_ref().ok_or(CertificateError::NoCaKey)?;
        let present = cross(signers)?;
        let mut keys = SecretBox::new(key.serialize_pem());
        let mut keep = |kept: &str| keys.with(|keys| keys.extend(["\n", kept.trim(), "\n"]));
        private_keys(signers).take(1).for_each(&mut keep);
        let mut others = vec![];
        for certificate in older {
            if let Some(signer) = private_keys(signers).find(|key| belongs(key, certificate)) {
                others.push((certificate.clone(), cross(signer)?));
                keep(signer);
            }
        }
        let certificate = params.self_signed(&key)?.pem();
        Ok(NextCa { certificate, cross: present, older: others, key: keys })
    }
}

/// Each key of a PEM text.
fn private_keys(pem: &str) -> impl Iterator<Item = &str> {
    pem.split_inclusive("-----END PRIVATE KEY-----").filter(|part| part.contains("-----BEGIN"))
}

/// Returns the path of the key of a CA that isn't the cluster's yet. The path depends on the certificate, so that two
/// CAs created at the same time don't overwrite each other's key.
fn waiting(certificate: &str) -> String {
    let digest = Sha256::digest(certificate.as_bytes());
    let name: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("keys/ca-{name}.key")
}

/// Returns true if the key belongs to the certificate.
fn belongs(key: &str, certificate: &str) -> bool {
    let (Ok(key), Ok(certificate)) =
        (KeyPair::from_pem(key), CertificateDer::from_pem_slice(certificate.as_bytes()))
    else {
        return false;
    };
    let public = key.subject_public_key_info();
    certificate.windows(public.len()).any(|part| part == public)
}

impl NodeDirectory {
    /// Keeps the key of a CA that may become the cluster's.
    ///
    /// # Errors
    /// It can't be written.
    pub fn keep_next_ca(&self, next: &NextCa) -> Result<(), NodeDirectoryError> {
        self.write(&waiting(&next.certificate), next.key.expose())
    }

    /// Makes `certificate`'s the CA of this node, if its key is here: key first, certificate last, so that a crash between
    /// the two is mended by doing it again. Whether it is now.
    ///
    /// # Errors
    /// Something can't be read or written.
    pub fn adopt_ca(&self, certificate: &str) -> Result<bool, NodeDirectoryError> {
        let path = self.path.join(waiting(certificate));
        match fs::rename(&path, self.path.join(CA_KEY)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_error("move", &path)(error));
            }
            _ => {}
        }
        if !self.keys()?.ca_key.is_some_and(|key| belongs(&key, certificate)) {
            return Ok(false);
        }
        files::sync(&self.path.join("keys")).map_err(io_error("sync", &self.path))?;
        self.write(CA_CERTIFICATE, certificate)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::{ServerName, UnixTime};

    use super::*;
    use crate::certificates::Subject;
    use crate::identity::Identity;

    const NOW: Timestamp = Timestamp(1_795_262_400_000);
    const LIFE: Duration = Duration::from_secs(90 * 86_400);
    const SUBJECT: Subject<'_> = Subject { node: mill_model::NodeId(1), name: "api.test", addresses: &[] };

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    }

    /// Returns true if a client that trusts only `root` accepts a node that shows these certificates.
    fn believed(root: &str, leaf: &str, others: &[&str]) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(der(root)).unwrap();
        let provider = mill_local::tls::provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
        let others: Vec<_> = others.iter().map(|pem| der(pem)).collect();
        let (name, at) = (ServerName::try_from("api.test").unwrap(), Duration::from_millis(NOW.0));
        verifier.verify_server_cert(&der(leaf), &others, &name, &[], UnixTime::since_unix_epoch(at)).is_ok()
    }

    fn home(dir: &std::path::Path) -> NodeDirectory {
        let home = NodeDirectory::open(dir).unwrap();
        let identity = Identity {
            node: mill_model::NodeId(1),
            name: "node-1".parse().unwrap(),
            cluster: "c".to_owned(),
            advertise: "10.0.0.1".parse().unwrap(),
            instead_of: None,
            mesh: None,
            peers: vec![],
        };
        home.save_identity(&identity, &Keys::make(&SUBJECT, NOW, LIFE).unwrap()).unwrap();
        home
    }

    /// OpenSSL finds issuers by the key that a certificate names, and Python 3.13 has it insist on that.
    #[test]
    fn openssl_clients_that_know_the_old_ca_or_the_new_one_accept_the_node_after_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, pem: &str| {
            let path = dir.path().join(name);
            fs::write(&path, pem).unwrap();
            path
        };
        let home = home(&dir.path().join("node"));
        let old = home.keys().unwrap();
        let next = old.next_ca(NOW, &[]).unwrap();
        home.keep_next_ca(&next).unwrap();
        home.adopt_ca(&next.certificate).unwrap();
        let leaf = write("leaf", &home.keys().unwrap().renewed(&SUBJECT, NOW, LIFE).unwrap());
        let shown =
            write("shown", &[next.cross, next.certificate.clone(), old.ca_certificate.clone()].concat());
        for root in [&old.ca_certificate, &next.certificate] {
            let root = write("root", root);
            let at = (NOW.0 / 1000).to_string();
            let verify = std::process::Command::new("openssl")
                .args(["verify", "-x509_strict", "-purpose", "sslserver", "-attime", &at, "-no-CApath"])
                .args(["-no-CAstore".as_ref(), "-CAfile".as_ref(), root.as_os_str()])
                .args(["-untrusted".as_ref(), shown.as_os_str(), leaf.as_os_str()])
                .output()
                .unwrap();
            assert!(verify.status.success(), "{verify:?}");
        }
    }

    #[test]
    fn while_both_are_shown_whoever_knows_one_of_them_believes_the_node() {
        let dir = tempfile::tempdir().unwrap();
        let home = home(dir.path());
        let old = home.keys().unwrap();
        let next = old.next_ca(NOW, &[]).unwrap();
        home.keep_next_ca(&next).unwrap();
        assert!(home.adopt_ca(&next.certificate).unwrap());
        let keys = home.keys().unwrap();
        assert_eq!(keys.ca_certificate, next.certificate);
        let leaf = keys.renewed(&SUBJECT, NOW, LIFE).unwrap();
        let both = [next.cross.as_str(), &next.certificate, &old.ca_certificate];
        assert!(believed(&old.ca_certificate, &leaf, &both));
        assert!(believed(&next.certificate, &leaf, &both));
        assert!(believed(&next.certificate, &leaf, &both[1..2]));
        assert!(
            !believed(&old.ca_certificate, &leaf, &both[1..]),
            "the signature of the old one makes it so"
        );
        let stranger = Keys::make(&SUBJECT, NOW, LIFE).unwrap();
        assert!(!believed(&stranger.ca_certificate, &leaf, &both));
    }

    #[test]
    fn after_as_many_rotations_as_are_allowed_the_first_ca_is_still_trusted() {
        let dir = tempfile::tempdir().unwrap();
        let home = home(dir.path());
        let mut retiring: Vec<(String, String)> = vec![];
        let first = home.keys().unwrap().ca_certificate;
        for _ in 0..mill_model::limits::RETIRING_CAS_MAX {
            let keys = home.keys().unwrap();
            let known: Vec<String> = retiring.into_iter().map(|(certificate, _)| certificate).collect();
            let next = keys.next_ca(NOW, &known).unwrap();
            home.keep_next_ca(&next).unwrap();
            assert!(home.adopt_ca(&next.certificate).unwrap());
            retiring = [(keys.ca_certificate, next.cross)].into_iter().chain(next.older).collect();
        }
        let keys = home.keys().unwrap();
        assert_eq!(retiring.len(), mill_model::limits::RETIRING_CAS_MAX);
        assert_eq!(retiring.last().unwrap().0, first);
        let leaf = keys.renewed(&SUBJECT, NOW, LIFE).unwrap();
        let shown: Vec<&str> = retiring.iter().flat_map(|(old, cross)| [cross.as_str(), old]).collect();
        let shown: Vec<&str> = [keys.ca_certificate.as_str()].into_iter().chain(shown).collect();
        for (old, _) in &retiring {
            assert!(believed(old, &leaf, &shown));
        }
        assert!(believed(&keys.ca_certificate, &leaf, &shown));
    }

    #[test]
    fn a_crash_between_key_and_certificate_is_mended_and_another_nodes_ca_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let home = home(dir.path());
        let old = home.keys().unwrap();
        let (one, two) = (old.next_ca(NOW, &[]).unwrap(), old.next_ca(NOW, &[]).unwrap());
        assert!(!home.adopt_ca(&one.certificate).unwrap(), "its key isn't here");
        assert_eq!(home.keys().unwrap(), old);
        home.keep_next_ca(&one).unwrap();
        home.keep_next_ca(&two).unwrap();
        fs::rename(dir.path().join(waiting(&one.certificate)), dir.path().join(CA_KEY)).unwrap();
        for _ in 0..2 {
            assert!(home.adopt_ca(&one.certificate).unwrap());
            assert_eq!(home.keys().unwrap().ca_certificate, one.certificate);
        }
        assert!(home.adopt_ca(&two.certificate).unwrap(), "the other's key is still here");
    }
}
