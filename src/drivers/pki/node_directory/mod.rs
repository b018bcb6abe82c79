//! A node's own directory: who it is, its keys, and the lock that keeps a second daemon out.
//!
//! `node.kdl` is written last, so that a node with an identity has all of its keys. Keys are readable by their
//! owner alone; others are refused, since a key that others may have read protects nothing.

mod authority;
mod clone_mark;
mod signed;

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use mill_drivers_system::files;
use mill_drivers_system::process::{Lock, ProcessError};
use mill_model::SecretBox;

use crate::certificates::Keys;
use crate::identity::Identity;
use crate::mesh_keys::MeshKeys;
use crate::node_files::{CLUSTER_KEY, NodeDirectoryError, io_error, read_secret, unread};
use crate::seal::ClusterKey;

pub use authority::NextCa;

const IDENTITY: &str = "node.kdl";
const CA_CERTIFICATE: &str = "keys/ca.pem";
const CA_KEY: &str = "keys/ca.key";
const NODE_CERTIFICATE: &str = "keys/node.pem";
const NODE_KEY: &str = "keys/node.key";
const MEMBER: &str = "member";
/// Marker file that exists from the moment when the node has left its cluster until all files of its identity are
/// removed.
const LEAVING: &str = "leaving";
const WAS: &str = "was";
/// Marker file with the address of the machine that this one is a clone of.
pub const CLONED: &str = "cloned";
/// The log's directory.
pub const LOG: &str = "raft";

/// Directories with keys and users' data: only the daemon's user enters them, whatever the mode of the home is.
const PRIVATE: [&str; 7] = ["allocs", "containerd", "keys", "logs", "plane", LOG, "scratch"];

/// The directory, locked for as long as this lives.
#[derive(Debug)]
pub struct NodeDirectory {
    path: PathBuf,
    _lock: Lock,
}

impl NodeDirectory {
    /// Opens the directory, made if need be.
    ///
    /// # Errors
    /// It can't be made, or another daemon holds it.
    pub fn open(path: &Path) -> Result<Self, NodeDirectoryError> {
        make_dir(path)?;
        // Other sources, above all the kernel, report paths in this directory without symbolic links.
        let path = &path.canonicalize().map_err(io_error("find", path))?;
        let lock = Lock::take(&path.join("lock")).map_err(|error| match error {
            ProcessError::Io { doing, path, source } => NodeDirectoryError::Io { what: doing, path, source },
            ProcessError::Locked { .. } | ProcessError::Damaged { .. } => {
                NodeDirectoryError::Locked { path: path.to_owned() }
            }
        })?;
        make_dir(&path.join("keys"))?;
        close_directories(path)?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Returns the directory's path, without symbolic links.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the node's identity. `None` before `mill init` or `mill join`.
    ///
    /// # Errors
    /// The file can't be read, or wasn't written by Mill.
    pub fn identity(&self) -> Result<Option<Identity>, NodeDirectoryError> {
        let path = self.path.join(IDENTITY);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error("read", &path)(error)),
        };
        text.parse().map(Some).map_err(|source| NodeDirectoryError::Identity { path, source })
    }

    /// The keys of an initialised node.
    ///
    /// # Errors
    /// One is missing, or can be read by others.
    pub fn keys(&self) -> Result<Keys, NodeDirectoryError> {
        let secret = |name: &str| read_secret(&self.path.join(name));
        Ok(Keys {
            ca_certificate: self.read(CA_CERTIFICATE)?,
            ca_key: self.ca_key()?,
            certificate: self.read(NODE_CERTIFICATE)?,
            key: secret(NODE_KEY)?,
            cluster: ClusterKey::of_text(SecretBox::new(secret(CLUSTER_KEY)?)),
        })
    }

    /// Saves the node's identity. Keys are written first and the identity last. All of it is on disk when this
    /// returns.
    ///
    /// # Errors
    /// A file can't be written. The node then still has no identity.
    pub fn save_identity(&self, identity: &Identity, keys: &Keys) -> Result<(), NodeDirectoryError> {
        self.write(CA_CERTIFICATE, &keys.ca_certificate)?;
        match &keys.ca_key {
            Some(key) => self.write(CA_KEY, key)?,
            None => self.give_up_ca_key()?,
        }
        self.write(NODE_CERTIFICATE, &keys.certificate)?;
        self.write(NODE_KEY, &keys.key)?;
        self.write(CLUSTER_KEY, keys.cluster.text())?;
        self.write(IDENTITY, &identity.to_string())?;
        self.remove(WAS)
    }

    /// Notes that others reach this node elsewhere.
    ///
    /// # Errors
    /// It can't be written.
    pub fn amend(&self, identity: &Identity) -> Result<(), NodeDirectoryError> {
        self.write(IDENTITY, &identity.to_string())
    }

    /// Notes that this node belongs to no cluster any more, and what it was: [`Self::forget_cluster`] does the rest.
    ///
    /// # Errors
    /// It can't be written.
    pub fn leave(&self, was: &str) -> Result<(), NodeDirectoryError> {
        self.write(WAS, was)?;
        self.write(LEAVING, "What this node had of its cluster is removed at the daemon's next start.\n")
    }

    /// Notes that what is written from now on is no cluster's until [`Self::end_restore`]: a daemon that starts before that
    /// removes it.
    ///
    /// # Errors
    /// It can't be written.
    pub fn begin_restore(&self) -> Result<(), NodeDirectoryError> {
        self.write(LEAVING, "A backup wasn't restored to its end. What there is of it is removed at the daemon's next start.\n")
    }

    /// Takes that back: all of it is on disk.
    ///
    /// # Errors
    /// It can't be written.
    pub fn end_restore(&self) -> Result<(), NodeDirectoryError> {
        self.remove(LEAVING)?;
        files::sync(&self.path).map_err(io_error("write", &self.path))
    }

    /// Removes all files of the node's identity if the node has left its cluster. Returns true if it has. No other
    /// code may use these files.
    ///
    /// # Errors
    /// A file can't be removed. The next call continues from there.
    pub fn forget_cluster(&self) -> Result<bool, NodeDirectoryError> {
        if !self.path.join(LEAVING).exists() {
            return Ok(false);
        }
        for name in [
            MEMBER,
            CLONED,
            IDENTITY,
            NODE_KEY,
            CLUSTER_KEY,
            CA_KEY,
            signed::SIGNED_BY_MANAGERS,
            CA_CERTIFICATE,
            NODE_CERTIFICATE,
            MeshKeys::FILE,
        ] {
            self.remove(name)?;
        }
        // The next cluster may have projects of the same names, which must not get these container logs.
        for directory in [LOG, "logs"].map(|name| self.path.join(name)) {
            files::unless_gone(fs::remove_dir_all(&directory)).map_err(io_error("remove", &directory))?;
        }
        self.remove(LEAVING)?;
        Ok(true)
    }

    /// Returns the node's former identity after it left its cluster. `None` if it never left one, or belongs to one
    /// now.
    pub fn was(&self) -> Option<String> {
        fs::read_to_string(self.path.join(WAS)).ok()
    }

    /// Replaces the node's certificate.
    ///
    /// # Errors
    /// It can't be written; the old one is still there.
    pub fn renew(&self, certificate: &str) -> Result<(), NodeDirectoryError> {
        self.write(NODE_CERTIFICATE, certificate)
    }

    /// Replaces the cluster key.
    ///
    /// # Errors
    /// It can't be written; the old one is still there.
    pub fn replace_cluster_key(&self, key: &ClusterKey) -> Result<(), NodeDirectoryError> {
        self.write(CLUSTER_KEY, key.text())
    }

    /// Returns true if the node has been a member of its cluster. It then had state, and must not start without it.
    pub fn was_member(&self) -> bool {
        self.path.join(MEMBER).exists()
    }

    /// Notes that the node is a member.
    ///
    /// # Errors
    /// It can't be written.
    pub fn note_member(&self) -> Result<(), NodeDirectoryError> {
        self.write(MEMBER, "This node has state in `raft/`. Without it, it must be removed and join anew.\n")
    }

    fn read(&self, name: &str) -> Result<String, NodeDirectoryError> {
        let path = self.path.join(name);
        fs::read_to_string(&path).map_err(|error| unread(error, &path))
    }

    /// Removes a file. None there is as good.
    fn remove(&self, name: &str) -> Result<(), NodeDirectoryError> {
        let path = self.path.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", &path)(error)),
            _ => Ok(()),
        }
    }

    fn write(&self, name: &str, text: &str) -> Result<(), NodeDirectoryError> {
        let path = self.path.join(name);
        files::replace(&path, &[text.as_bytes()]).map_err(io_error("write", &path))
    }
}

/// Creates a directory for its owner alone. An existing directory keeps its mode, because the user who created the
/// home may want others to see it.
fn make_dir(path: &Path) -> Result<(), NodeDirectoryError> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(path).map_err(io_error("create", path))
}

/// Removes the access of other users to directories in the home that an earlier version or a user left open.
fn close_directories(home: &Path) -> Result<(), NodeDirectoryError> {
    let found = PRIVATE.map(|name| home.join(name)).into_iter().filter(|path| path.is_dir());
    found.into_iter().try_for_each(|path| files::close_to_others(&path).map_err(io_error("close", &path)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::Duration;

    use mill_model::{MeshPeer, Timestamp};

    use super::*;
    use crate::certificates::{Subject, Validity};

    const NOW: Timestamp = Timestamp(1_795_262_400_000);
    const LIFE: Duration = Duration::from_secs(90 * 86_400);
    const SUBJECT: Subject<'_> = Subject { node: mill_model::NodeId(1), name: "api.test", addresses: &[] };

    fn identity() -> Identity {
        Identity {
            node: mill_model::NodeId(1),
            name: "node-1".parse().unwrap(),
            cluster: "c0ffee".to_owned(),
            advertise: "10.0.0.1".parse().unwrap(),
            instead_of: Some("192.168.0.1".parse().unwrap()),
            mesh: Some("10.99.0.1/16".parse().unwrap()),
            peers: vec![MeshPeer {
                node: mill_model::NodeId(2),
                key: mill_model::MeshPublicKey::new([7; 32]),
                endpoint: "10.0.0.2".parse().unwrap(),
                address: "10.99.0.2".parse().unwrap(),
            }],
        }
    }

    #[test]
    fn a_node_is_nobody_until_all_of_it_is_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let home = NodeDirectory::open(dir.path()).unwrap();
        assert_eq!(home.identity().unwrap(), None);
        let keys = Keys::make(&SUBJECT, NOW, LIFE).unwrap();
        home.save_identity(&identity(), &keys).unwrap();
        assert_eq!(home.identity().unwrap(), Some(identity()));
        assert_eq!(home.keys().unwrap(), keys);
        let [here, elsewhere] = ["127.0.0.1", "192.0.2.1"].map(|address| address.parse().unwrap());
        assert!(keys.are_of(mill_model::NodeId(1), here) && !keys.are_of(mill_model::NodeId(2), here));
        assert!(!keys.are_of(mill_model::NodeId(1), elsewhere));
    }

    #[test]
    fn a_node_that_leaves_is_nobody_and_can_say_what_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let home = NodeDirectory::open(dir.path()).unwrap();
        home.save_identity(&identity(), &Keys::make(&SUBJECT, NOW, LIFE).unwrap()).unwrap();
        home.note_member().unwrap();
        fs::create_dir(dir.path().join(LOG)).unwrap();
        fs::write(dir.path().join(LOG).join("1"), "x").unwrap();
        assert!(!home.forget_cluster().unwrap());
        assert_eq!(home.identity().unwrap(), Some(identity()));
        home.leave("it was node-1").unwrap();
        assert!(home.forget_cluster().unwrap());
        assert_eq!((home.identity().unwrap(), home.was_member()), (None, false));
        assert_eq!(home.was().as_deref(), Some("it was node-1"));
        let left = |folder: &Path| fs::read_dir(folder).unwrap().count();
        assert_eq!((left(&dir.path().join("keys")), left(dir.path())), (0, 3), "lock, keys, and what it was");
        home.save_identity(&identity(), &Keys::make(&SUBJECT, NOW, LIFE).unwrap()).unwrap();
        assert_eq!(home.was(), None);
    }

    #[test]
    fn a_new_certificate_is_for_the_same_key_under_the_same_ca() {
        use rustls::pki_types::pem::PemObject as _;
        use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
        let dir = tempfile::tempdir().unwrap();
        let home = NodeDirectory::open(dir.path()).unwrap();
        home.save_identity(&identity(), &Keys::make(&SUBJECT, NOW, LIFE).unwrap()).unwrap();
        let (before, later) = (home.keys().unwrap(), NOW.after(LIFE));
        home.renew(&before.renewed(&SUBJECT, later, LIFE).unwrap()).unwrap();
        let after = home.keys().unwrap();
        assert_ne!(after.certificate, before.certificate);
        assert_eq!(Keys { certificate: before.certificate.clone(), ..after.clone() }, before);
        assert_eq!(Validity::of_pem(&after.certificate).unwrap().until, later.after(LIFE));

        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate(&after.ca_certificate)).unwrap();
        let provider = mill_local::tls::provider();
        let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider)
            .build()
            .unwrap();
        let name = ServerName::try_from("api.test").unwrap();
        let verified = |pem: &str, at: Timestamp| {
            use rustls::client::danger::ServerCertVerifier as _;
            let at = UnixTime::since_unix_epoch(Duration::from_millis(at.0));
            verifier.verify_server_cert(&certificate(pem), &[], &name, &[], at).is_ok()
        };
        assert!(verified(&before.certificate, NOW) && !verified(&before.certificate, later.after(LIFE)));
        assert!(verified(&after.certificate, later) && !verified(&after.certificate, later.after(LIFE * 2)));
    }

    #[test]
    fn directories_that_others_could_enter_are_closed_when_a_home_is_opened() {
        let dir = tempfile::tempdir().unwrap();
        let set = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        set(dir.path());
        let paths = PRIVATE.iter().chain(&["somebodys"]).map(|name| dir.path().join(name));
        paths.clone().for_each(|path| {
            fs::create_dir(&path).unwrap();
            set(&path);
        });
        let _home = NodeDirectory::open(dir.path()).unwrap();
        let modes: Vec<u32> =
            paths.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777).collect();
        assert_eq!(modes, [0o700, 0o700, 0o700, 0o700, 0o700, 0o700, 0o700, 0o755]);
        assert_eq!(fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777, 0o755);
    }

    #[test]
    fn a_second_daemon_is_kept_out_while_the_first_lives() {
        let dir = tempfile::tempdir().unwrap();
        let home = NodeDirectory::open(dir.path()).unwrap();
        assert!(matches!(NodeDirectory::open(dir.path()), Err(NodeDirectoryError::Locked { .. })));
        drop(home);
        NodeDirectory::open(dir.path()).unwrap();
    }

    #[test]
    fn a_directory_by_another_name_is_the_same_home() {
        let dir = tempfile::tempdir().unwrap();
        let (real, link) = (dir.path().join("srv"), dir.path().join("lib"));
        fs::create_dir(&real).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let home = NodeDirectory::open(&link).unwrap();
        assert_eq!(home.path(), real.canonicalize().unwrap());
        assert!(matches!(NodeDirectory::open(&real), Err(NodeDirectoryError::Locked { .. })));
    }

    #[test]
    fn a_key_that_is_missing_or_that_others_can_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let home = NodeDirectory::open(dir.path()).unwrap();
        home.save_identity(&identity(), &Keys::make(&SUBJECT, NOW, LIFE).unwrap()).unwrap();
        for name in [CA_KEY, NODE_KEY, CLUSTER_KEY] {
            let key = dir.path().join(name);
            assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
            for mode in [0o644, 0o640, 0o602, 0o601] {
                fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
                let refusal = home.keys().unwrap_err().to_string();
                let said = format!("{name} can be read by others (mode {mode:o})");
                assert!(refusal.contains(&said), "{refusal}");
            }
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            let aside = dir.path().join("aside");
            fs::rename(&key, &aside).unwrap();
            let refusal = home.keys().unwrap_err().to_string();
            assert!(refusal.contains(&format!("{name} is missing")), "{refusal}");
            fs::rename(&aside, &key).unwrap();
            home.keys().unwrap();
        }
    }

    #[test]
    fn a_mangled_identity_is_an_error_not_a_new_node() {
        let dir = tempfile::tempdir().unwrap();
        let home = NodeDirectory::open(dir.path()).unwrap();
        fs::write(dir.path().join(IDENTITY), "version 1\nnode 1\n").unwrap();
        assert!(matches!(home.identity(), Err(NodeDirectoryError::Identity { .. })));
    }
}
