//! age with the cluster's key.

use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use age::EncryptError;
use age::secrecy::ExposeSecret as _;
use age_core::format::{FileKey, Stanza};
use mill_local::x25519::{self, Identity, Recipient};
use mill_model::{ClusterKeyId, SecretBox};
use sha2::{Digest as _, Sha256};

use super::envelope::{decrypt, encrypt};
use super::root::RootMemory;
use super::{RootKey, RootKeyStore, Seal, SealError};
use crate::node_files;

/// Beginning of the line in the key's file that has the public half of the root key. For age it is a comment.
const ROOT: &str = "# root key: ";

/// The cluster's key, as its file holds it: an age identity a line, the newest first. The newest one encrypts, and all of them
/// decrypt. There are two only while the key is replaced.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey(SecretBox<String>);

impl ClusterKey {
    /// A new one.
    pub fn generate() -> Self {
        let key = x25519::generate().to_string();
        Self(SecretBox::new(format!("{}\n", key.expose_secret())))
    }

    /// The text of the key's file.
    pub fn text(&self) -> &str {
        self.0.expose()
    }

    /// Creates the keys from the text of a key file.
    pub const fn of_text(text: SecretBox<String>) -> Self {
        Self(text)
    }

    /// Identifies the newest key.
    ///
    /// # Errors
    /// The text is no key.
    pub fn id(&self) -> Result<ClusterKeyId, SealError> {
        self.identities()?.first().map(id_of).ok_or(SealError::KeyForm)
    }

    /// Returns true if these keys include the given one.
    ///
    /// # Errors
    /// The text is no key.
    pub fn includes(&self, id: ClusterKeyId) -> Result<bool, SealError> {
        Ok(self.identities()?.iter().any(|identity| id_of(identity) == id))
    }

    /// A new key, and after it the newest of these.
    pub fn successor(&self) -> Self {
        let (new, old) = (Self::generate(), self.newest());
        Self(SecretBox::new(format!("{}{}", new.text(), old.text())))
    }

    /// The newest key alone.
    pub fn newest(&self) -> Self {
        let root = self.text().lines().filter(|line| line.starts_with(ROOT));
        Self(SecretBox::new(self.lines().take(1).chain(root).map(|line| format!("{line}\n")).collect()))
    }

    /// The same keys, for a cluster with this root key.
    pub fn with_root(&self, root: Option<&RootKey>) -> Self {
        let root = root.map(|root| format!("{ROOT}{}", root.recipient()));
        Self(SecretBox::new(self.lines().chain(root.as_deref()).map(|line| format!("{line}\n")).collect()))
    }

    fn root(&self) -> Result<Option<Recipient>, SealError> {
        let text = self.text().lines().find_map(|line| line.strip_prefix(ROOT));
        text.map(|text| text.trim().parse().map_err(|_| SealError::KeyForm)).transpose()
    }

    /// Each key's text, the newest first.
    pub(super) fn lines(&self) -> impl Iterator<Item = &str> {
        self.text().lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
    }

    /// All of them, the newest first: one at least.
    fn identities(&self) -> Result<Vec<Identity>, SealError> {
        let identities = self.lines().map(|line| line.parse().map_err(|_| SealError::KeyForm));
        let identities = identities.collect::<Result<Vec<_>, _>>()?;
        if identities.is_empty() { Err(SealError::KeyForm) } else { Ok(identities) }
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey")
    }
}

fn id_of(identity: &Identity) -> ClusterKeyId {
    let digest = Sha256::digest(identity.to_public().to_string());
    ClusterKeyId(digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes)))
}

/// Seals with the key of the cluster that this node belongs to.
#[derive(Clone)]
pub struct ClusterSeal {
    key: PathBuf,
    /// Read at its first use: before, the node may belong to no cluster yet.
    loaded: Arc<Mutex<Option<Arc<LoadedKeys>>>>,
    memory: RootMemory,
}

struct LoadedKeys {
    identities: Vec<Identity>,
    root: Option<RootKeyStore>,
}

impl fmt::Debug for ClusterSeal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSeal").field("key", &self.key).finish_non_exhaustive()
    }
}

impl ClusterSeal {
    /// With the key of the node whose data is in `home`, once there is one.
    pub fn of_home(home: &Path) -> Self {
        Self {
            key: home.join(node_files::CLUSTER_KEY),
            loaded: Arc::default(),
            memory: RootMemory::default(),
        }
    }

    /// Keeps the root key beside the plane's socket, whose path both processes of a node know.
    #[must_use]
    pub fn with_memory(mut self, plane_socket: &Path) -> Self {
        self.memory.directory = Some(super::memory_beside(plane_socket));
        self
    }

    fn keys(&self) -> Result<Arc<LoadedKeys>, SealError> {
        let mut kept = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(keys) = kept.as_ref() {
            return Ok(Arc::clone(keys));
        }
        let key = ClusterKey::of_text(SecretBox::new(node_files::read_secret(&self.key)?));
        let root = key.root()?.map(|recipient| RootKeyStore { recipient, memory: self.memory.clone() });
        Ok(Arc::clone(kept.insert(Arc::new(LoadedKeys { identities: key.identities()?, root }))))
    }
}

/// Writes into the header which cluster key a value is encrypted with: [`ClusterKeyId::of_sealed`].
struct KeyName(ClusterKeyId);

impl age::Recipient for KeyName {
    fn wrap_file_key(&self, _: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let (tag, args) = (ClusterKeyId::STANZA.to_owned(), vec![self.0.to_string()]);
        Ok((vec![Stanza { tag, args, body: vec![] }], HashSet::new()))
    }
}

impl Seal for ClusterSeal {
    fn seal(&self, label: &str, value: &SecretBox<Vec<u8>>) -> Result<Vec<u8>, SealError> {
        let keys = self.keys()?;
        let newest = keys.identities.first().ok_or(SealError::KeyForm)?;
        let (name, recipient) = (KeyName(id_of(newest)), newest.to_public());
        let inner = keys.root.as_ref().map(|root| encrypt(&[&root.recipient], "", value)).transpose()?;
        encrypt(&[&name, &recipient], label, inner.map(SecretBox::new).as_ref().unwrap_or(value))
    }

    fn open(&self, label: &str, sealed: &[u8]) -> Result<SecretBox<Vec<u8>>, SealError> {
        let keys = self.keys()?;
        let inner = decrypt(&keys.identities, label, sealed)?;
        match &keys.root {
            Some(root) => decrypt(&[root.key()?], "", inner.expose()),
            None => Ok(inner),
        }
    }

    fn root(&self) -> Option<RootKeyStore> {
        self.keys().ok()?.root.clone()
    }

    fn reload(&self) {
        *self.loaded.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use mill_model::limits;

    use super::*;
    use crate::node_files::NodeDirectoryError;

    fn home() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("keys")).unwrap();
        put_key(dir.path(), ClusterKey::generate().text());
        dir
    }

    fn put_key(home: &Path, text: &str) {
        let path = home.join(node_files::CLUSTER_KEY);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    }

    fn hidden(value: &[u8]) -> SecretBox<Vec<u8>> {
        SecretBox::new(value.to_vec())
    }

    #[test]
    fn what_is_sealed_opens_as_it_was_and_shows_nothing() {
        let home = home();
        let seal = ClusterSeal::of_home(home.path());
        for value in [&b"x"[..], b"hunter2-hunter2-hunter2", &vec![0; limits::SECRET_BYTES_MAX]] {
            let sealed = seal.seal("shop/key", &hidden(value)).unwrap();
            assert!(sealed.len() <= limits::SEALED_BYTES_MAX, "{}", sealed.len());
            assert!(!sealed.windows(7).any(|part| part == b"hunter2"));
            assert_eq!(seal.open("shop/key", &sealed).unwrap(), hidden(value));
            let again = ClusterSeal::of_home(home.path());
            assert_eq!(again.open("shop/key", &sealed).unwrap(), hidden(value), "after a restart");
        }
        let twice = [seal.seal("k", &hidden(b"same")).unwrap(), seal.seal("k", &hidden(b"same")).unwrap()];
        assert_ne!(twice[0], twice[1], "equal values can't be told");
    }

    #[test]
    fn the_longest_name_and_value_fit_into_what_the_state_takes() {
        let home = home();
        let label =
            format!("{}/{}", "p".repeat(limits::NAME_LENGTH_MAX), "s".repeat(limits::SECRET_NAME_LENGTH_MAX));
        let sealed =
            ClusterSeal::of_home(home.path()).seal(&label, &hidden(&vec![7; limits::SECRET_BYTES_MAX]));
        assert!(sealed.unwrap().len() <= limits::SEALED_BYTES_MAX);
    }

    #[test]
    fn what_was_not_sealed_so_is_refused_by_name() {
        let (ours, theirs) = (home(), home());
        let (seal, other) = (ClusterSeal::of_home(ours.path()), ClusterSeal::of_home(theirs.path()));
        let sealed = seal.seal("shop/key", &hidden(b"hunter2")).unwrap();
        assert!(matches!(other.open("shop/key", &sealed), Err(SealError::OtherKey)));
        assert!(matches!(seal.open("blog/key", &sealed), Err(SealError::OtherLabel)));
        for cut in [0, 1, 50, sealed.len() - 1] {
            assert!(matches!(seal.open("shop/key", &sealed[..cut]), Err(SealError::Damaged)), "{cut}");
        }
        let mut flipped = sealed;
        *flipped.last_mut().unwrap() ^= 1;
        assert!(matches!(seal.open("shop/key", &flipped), Err(SealError::Damaged)));
    }

    #[test]
    fn a_key_that_is_missing_exposed_or_damaged_is_said_and_mended_by_putting_it_right() {
        let home = home();
        let key = home.path().join(node_files::CLUSTER_KEY);
        let text = fs::read_to_string(&key).unwrap();
        let seal = ClusterSeal::of_home(home.path());
        let failure = || seal.seal("k", &hidden(b"x")).unwrap_err();
        fs::remove_file(&key).unwrap();
        assert!(matches!(failure(), SealError::Key(NodeDirectoryError::Missing { .. })));
        put_key(home.path(), "AGE-SECRET-KEY-1NONSENSE\n");
        assert!(matches!(failure(), SealError::KeyForm));
        put_key(home.path(), &text);
        fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(
            matches!(failure(), SealError::Key(NodeDirectoryError::Exposed { .. }))
                && failure().is_about_key()
        );
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        seal.seal("k", &hidden(b"x")).unwrap();
    }

    #[test]
    fn a_replaced_key_still_opens_and_the_new_one_seals() {
        let (home, stolen) = (home(), home());
        let old = ClusterKey::of_text(SecretBox::new(
            fs::read_to_string(home.path().join(node_files::CLUSTER_KEY)).unwrap(),
        ));
        put_key(stolen.path(), old.text());
        let (seal, thief) = (ClusterSeal::of_home(home.path()), ClusterSeal::of_home(stolen.path()));
        let before = seal.seal("k", &hidden(b"old")).unwrap();
        assert_eq!(ClusterKeyId::of_sealed(&before), Some(old.id().unwrap()));
        let next = old.successor();
        assert_eq!(next.successor().lines().count(), 2, "the one before the last is forgotten");
        put_key(home.path(), next.text());
        seal.reload();
        let after = seal.seal("k", &hidden(b"new")).unwrap();
        assert_eq!(ClusterKeyId::of_sealed(&after), Some(next.id().unwrap()));
        assert_eq!(seal.open("k", &before).unwrap(), hidden(b"old"));
        assert_eq!(seal.open("k", &after).unwrap(), hidden(b"new"));
        assert_eq!(thief.open("k", &before).unwrap(), hidden(b"old"));
        assert!(matches!(thief.open("k", &after), Err(SealError::OtherKey)));
        put_key(home.path(), next.newest().text());
        seal.reload();
        assert_eq!(next.newest().id().unwrap(), next.id().unwrap());
        assert!(matches!(seal.open("k", &before), Err(SealError::OtherKey)));
        assert_eq!(seal.open("k", &after).unwrap(), hidden(b"new"));
    }

    #[test]
    fn neither_key_nor_seal_show_the_key() {
        let home = home();
        let text = fs::read_to_string(home.path().join(node_files::CLUSTER_KEY)).unwrap();
        let seal = ClusterSeal::of_home(home.path());
        seal.seal("k", &hidden(b"x")).unwrap();
        let shown = format!("{seal:?} {:?}", ClusterKey::of_text(SecretBox::new(text.clone())));
        assert!(!shown.contains(text.trim()) && !shown.contains("AGE-SECRET"), "{shown}");
    }
}
