//! The root key of a cluster that was made with `--seal`: an age identity that is on no disk, but split into shares by Shamir's
//! scheme. Each value is encrypted for it, and that again with the cluster key.
//!
//! # Why
//! - **The cluster key stays on disk.** A sealed node needs it for gossip, and it is replaced when a node is removed, without
//!   new shares. Alone it opens nothing.
//! - **The key lies in a ramfs once it is known.** So it outlives the daemon and reaches the plane, but neither swap nor a reboot.
//! - **A share says whose it is**, and has a checksum. So a wrong or mistyped one is refused when it is given, not in the end.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use age::secrecy::ExposeSecret as _;
use bech32::{Bech32m, Hrp};
use blahaj::{Share, Sharks};
use mill_drivers_system::files;
use mill_local::x25519::{self, Identity, Recipient};
use mill_model::{SecretBox, ShareScheme};
use rustix::mount::MountFlags;
use sha2::{Digest as _, Sha256};
use thiserror::Error;

use super::SealError;
use super::nodes::identity;
use crate::node_files;

const SHARE: Hrp = Hrp::parse_unchecked("mill-share");
const FILE: &str = "root.key";

/// Bytes before a share's point: four of the key's hash, two that all shares of one split have, and the number that is needed.
const HEAD_BYTES: usize = 7;
const KEY_BYTES: usize = 32;

/// File system type that statfs(2) reports for a ramfs.
const RAMFS_MAGIC: u32 = 0x8584_58f6;

/// Reason why a node isn't unsealed. Contains nothing of a share.
#[derive(Debug, Error)]
pub enum UnsealError {
    #[error("the share is invalid or mistyped")]
    Form,
    #[error("this is a share of another cluster")]
    OtherCluster,
    #[error("the shares don't reconstruct the key, and were discarded")]
    Mismatch,
    #[error("the key can't be stored in {path}")]
    Memory { path: PathBuf, source: io::Error },
}

/// A new root key.
pub struct RootKey(Identity);

/// Shares that a sealed node has been given so far.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct UnsealProgress {
    pub given: usize,
    /// `None` before the first share.
    pub needed: Option<u8>,
}

/// A node's place for its cluster's root key. Clones share state.
#[derive(Clone)]
pub struct RootKeyStore {
    pub(super) recipient: Recipient,
    pub(super) memory: RootMemory,
}

#[derive(Clone, Default)]
pub(super) struct RootMemory {
    /// `None`: the key lives as long as this process.
    pub(super) directory: Option<PathBuf>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    key: Option<Identity>,
    head: [u8; HEAD_BYTES],
    /// Points of the shares that were given, by their numbers.
    points: BTreeMap<u8, SecretBox<Vec<u8>>>,
}

impl RootKey {
    pub fn generate() -> Self {
        Self(x25519::generate())
    }

    pub(super) fn recipient(&self) -> Recipient {
        self.0.to_public()
    }

    pub fn text(&self) -> SecretBox<String> {
        SecretBox::new(self.0.to_string().expose_secret().to_owned())
    }
}

impl RootKeyStore {
    pub fn is_sealed(&self) -> bool {
        self.key().is_err()
    }

    pub fn progress(&self) -> UnsealProgress {
        let state = self.state();
        UnsealProgress {
            given: state.points.len(),
            needed: state.head.last().copied().filter(|_| !state.points.is_empty()),
        }
    }

    /// Takes a share, and unseals the node if it was the last one needed. One of another split begins anew.
    ///
    /// # Errors
    /// It isn't a share of this key.
    pub fn add_share(&self, text: &str) -> Result<(), UnsealError> {
        let (kind, bytes) = bech32::decode(text.trim()).map_err(|_| UnsealError::Form)?;
        let bytes = SecretBox::new(bytes);
        let parts = bytes.expose().split_first_chunk::<HEAD_BYTES>();
        let (head, point) = parts
            .filter(|(_, point)| kind == SHARE && point.len() == 1 + KEY_BYTES)
            .ok_or(UnsealError::Form)?;
        if !head.starts_with(&self.hash()) {
            return Err(UnsealError::OtherCluster);
        }
        if !self.is_sealed() {
            return Ok(());
        }
        let (mut state, [.., needed]) = (self.state(), *head);
        if std::mem::replace(&mut state.head, *head) != *head {
            state.points.clear();
        }
        state.points.insert(point[0], SecretBox::new(point.to_vec()));
        if state.points.len() < usize::from(needed) {
            return Ok(());
        }
        let points = std::mem::take(&mut state.points);
        drop(state);
        let shares: Vec<Share> =
            points.values().filter_map(|it| Share::try_from(it.expose().as_slice()).ok()).collect();
        let key = SecretBox::new(Sharks(needed).recover(&shares).map_err(|_| UnsealError::Mismatch)?);
        self.keep(identity(key.expose()).map_err(|_| UnsealError::Mismatch)?)
    }

    /// Takes the whole key, as [`Self::export`] gives it.
    ///
    /// # Errors
    /// It is another key.
    pub fn unseal(&self, key: &SecretBox<String>) -> Result<(), UnsealError> {
        self.keep(key.expose().parse().map_err(|_| UnsealError::Mismatch)?)
    }

    /// Returns the key, for another node.
    ///
    /// # Errors
    /// This node is sealed.
    pub fn export(&self) -> Result<SecretBox<String>, SealError> {
        Ok(RootKey(self.key()?).text())
    }

    /// Splits the key. The shares of earlier splits stay valid among themselves.
    ///
    /// # Errors
    /// This node is sealed.
    pub fn split(&self, scheme: ShareScheme) -> Result<Vec<String>, SealError> {
        let key = SecretBox::new(bech32::decode(self.export()?.expose()).map_err(|_| SealError::KeyForm)?.1);
        let mut head = [0; HEAD_BYTES];
        ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut head)
            .map_err(|_| SealError::Encryption)?;
        head[..4].copy_from_slice(&self.hash());
        head[HEAD_BYTES - 1] = scheme.needed();
        let write = |share: Share| {
            let bytes = SecretBox::new([&head[..], &Vec::from(&share)].concat());
            bech32::encode::<Bech32m>(SHARE, bytes.expose()).map_err(|_| SealError::Encryption)
        };
        Sharks(scheme.needed()).dealer(key.expose()).take(scheme.shares().into()).map(write).collect()
    }

    pub(super) fn key(&self) -> Result<Identity, SealError> {
        let mut state = self.state();
        let is_right = |key: &Identity| key.to_public() == self.recipient;
        let stored = || {
            let text = node_files::read_secret(&self.memory.directory.as_ref()?.join(FILE)).ok()?;
            SecretBox::new(text).expose().parse().ok().filter(is_right)
        };
        state.key = state.key.take().filter(is_right).or_else(stored);
        state.key.clone().ok_or(SealError::Sealed)
    }

    fn keep(&self, key: Identity) -> Result<(), UnsealError> {
        if key.to_public() != self.recipient {
            return Err(UnsealError::Mismatch);
        }
        if let Some(path) = &self.memory.directory {
            store(path, &RootKey(key.clone()).text())
                .map_err(|source| UnsealError::Memory { path: path.clone(), source })?;
        }
        *self.state() = State { key: Some(key), ..State::default() };
        Ok(())
    }

    fn hash(&self) -> [u8; 4] {
        Sha256::digest(self.recipient.to_string()).first_chunk().copied().unwrap_or_default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.memory.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn store(directory: &Path, key: &SecretBox<String>) -> io::Result<()> {
    files::create_private_directory(directory)?;
    if u32::try_from(rustix::fs::statfs(directory)?.f_type) != Ok(RAMFS_MAGIC) {
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        rustix::mount::mount("mill", directory, "ramfs", flags, Some(c"mode=0700"))?;
    }
    files::replace(&directory.join(FILE), &[key.expose().as_bytes()])
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::seal::{ClusterKey, ClusterSeal, Seal as _};

    /// The directory of a node whose cluster has a root key, and five shares of which three are needed.
    fn sealed_home() -> (tempfile::TempDir, Vec<String>) {
        let (home, root) = (tempfile::tempdir().unwrap(), RootKey::generate());
        fs::create_dir(home.path().join("keys")).unwrap();
        // The root key outlives each replacement of the cluster key.
        let key = ClusterKey::generate().with_root(Some(&root)).successor().newest();
        files::replace(&home.path().join(node_files::CLUSTER_KEY), &[key.text().as_bytes()]).unwrap();
        let store = ClusterSeal::of_home(home.path()).root().unwrap();
        store.unseal(&root.text()).unwrap();
        (home, store.split("3/5".parse().unwrap()).unwrap())
    }

    #[test]
    fn any_three_shares_of_five_open_a_value_and_no_two_do() {
        let ((home, shares), value) =
            (sealed_home(), SecretBox::new(vec![7; mill_model::limits::SECRET_BYTES_MAX]));
        let label =
            "l".repeat(mill_model::limits::NAME_LENGTH_MAX + 1 + mill_model::limits::SECRET_NAME_LENGTH_MAX);
        let sealed = ClusterSeal::of_home(home.path()).seal(&label, &value).unwrap();
        assert!(sealed.len() <= mill_model::limits::SEALED_BYTES_MAX, "{}", sealed.len());
        for chosen in (0..32_u32).filter(|bits| bits.count_ones() <= 3) {
            let seal = ClusterSeal::of_home(home.path());
            let given =
                shares.iter().enumerate().filter(|(at, _)| chosen >> at & 1 == 1).map(|(_, share)| share);
            given
                .flat_map(|share| [share.clone(), share.to_uppercase()])
                .for_each(|it| seal.root().unwrap().add_share(&it).unwrap());
            match seal.open(&label, &sealed) {
                Ok(opened) => assert_eq!((opened, chosen.count_ones()), (value.clone(), 3)),
                Err(error) => assert!(error.is_about_key() && seal.is_sealed() && chosen.count_ones() < 3),
            }
        }
    }

    #[test]
    fn wrong_share_is_refused_at_once_and_costs_no_right_one() {
        let ((home, shares), (_, foreign)) = (sealed_home(), sealed_home());
        let store = ClusterSeal::of_home(home.path()).root().unwrap();
        store.add_share(&shares[0]).unwrap();
        assert!(matches!(store.add_share(&foreign[1]), Err(UnsealError::OtherCluster)));
        for text in [
            "",
            shares[1].split_at(40).0,
            &shares[1].replacen("share1", "share1q", 1),
            RootKey::generate().text().expose(),
        ] {
            assert!(matches!(store.add_share(text), Err(UnsealError::Form)), "{text}");
        }
        assert!(matches!(store.unseal(&RootKey::generate().text()), Err(UnsealError::Mismatch)));
        assert_eq!(store.progress(), UnsealProgress { given: 1, needed: Some(3) });
    }

    #[test]
    fn key_reaches_other_processes_until_the_memory_is_gone() {
        assert!(rustix::process::geteuid().is_root(), "this test mounts: it needs root");
        let (home, shares) = sealed_home();
        let process = || ClusterSeal::of_home(home.path()).with_memory(&home.path().join("run/plane.sock"));
        let (daemon, plane) = (process(), process());
        assert!(plane.is_sealed());
        shares.iter().for_each(|share| daemon.root().unwrap().add_share(share).unwrap());
        assert!(!plane.is_sealed());
        rustix::mount::unmount(home.path().join("run/seal"), rustix::mount::UnmountFlags::empty()).unwrap();
        assert!(process().is_sealed());
    }
}
