//! A file that a passphrase opens: age (<https://age-encryption.org/v1>) with a scrypt recipient, so that `age --decrypt`
//! opens it too, should Mill ever be out of reach.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use age::secrecy::{ExposeSecret as _, SecretString};
use age::{DecryptError, Decryptor, scrypt};
use mill_model::{SecretBox, Timestamp};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use thiserror::Error;

use crate::{files, x25519};

/// Work of deriving a key from a passphrase, as a power of two: 128 MiB and a part of a second. By default age measures
/// the machine, and one that is slower or busy would refuse the backup of a fast one.
const WORK: u8 = 17;

/// Most work that is done for a file: one of age's own program has 18.
const WORK_MAX: u8 = 20;

/// Error of writing or reading such a file.
#[derive(Debug, Error)]
pub enum BackupFileError {
    #[error("failed to {doing} {}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    /// It is some other file.
    #[error("{} isn't a backup file", path.display())]
    NoBackup { path: PathBuf },
    #[error("wrong passphrase for {}", path.display())]
    Passphrase { path: PathBuf },
    /// A part of it is missing or has changed.
    #[error("{} is damaged", path.display())]
    Damaged { path: PathBuf },
    /// Longer than a backup can be.
    #[error("{} has more than {max} bytes", path.display())]
    TooLarge { path: PathBuf, max: u64 },
}

/// Writes a file for its owner alone. One of that name is replaced whole, or stays.
///
/// # Errors
/// It can't be written.
pub fn write(path: &Path, passphrase: &SecretBox<String>, content: &[u8]) -> Result<(), BackupFileError> {
    write_with(WORK, path, passphrase, content)
}

fn write_with(
    work: u8,
    path: &Path,
    passphrase: &SecretBox<String>,
    content: &[u8],
) -> Result<(), BackupFileError> {
    let failed = |source| BackupFileError::Io { doing: "write", path: path.to_owned(), source };
    let sealed = encrypt(work, passphrase, content).map_err(failed)?;
    files::write_atomically(path, &sealed, 0o600).map_err(failed)
}

/// Reads a file of at most `max` bytes.
///
/// # Errors
/// It can't be read, is no such file, or another passphrase opens it.
pub fn read(
    path: &Path,
    passphrase: &SecretBox<String>,
    max: u64,
) -> Result<SecretBox<Vec<u8>>, BackupFileError> {
    let path = path.to_owned();
    let mut sealed = vec![];
    let read = File::open(&path).and_then(|file| file.take(max + 1).read_to_end(&mut sealed));
    if let Err(source) = read {
        return Err(BackupFileError::Io { doing: "read", path, source });
    }
    if sealed.len() as u64 > max {
        return Err(BackupFileError::TooLarge { path, max });
    }
    let decryptor = match Decryptor::new_buffered(sealed.as_slice()) {
        Ok(decryptor) if decryptor.is_scrypt() => decryptor,
        _ => return Err(BackupFileError::NoBackup { path }),
    };
    let mut identity = scrypt::Identity::new(secret(passphrase));
    identity.set_max_work_factor(WORK_MAX);
    let mut reader = match decryptor.decrypt(std::iter::once(&identity as &dyn age::Identity)) {
        Ok(reader) => reader,
        Err(DecryptError::InvalidMac | DecryptError::ExcessiveWork { .. }) => {
            return Err(BackupFileError::Damaged { path });
        }
        Err(_) => return Err(BackupFileError::Passphrase { path }),
    };
    let mut content = SecretBox::new(Vec::with_capacity(sealed.len()));
    match content.with(|bytes| reader.read_to_end(bytes)) {
        Ok(_) => Ok(content),
        Err(_) => Err(BackupFileError::Damaged { path }),
    }
}

/// A key that encrypts without the passphrase, and decrypts only with it.
///
/// Every node can open the backup store, a removed one too. The cluster's state has the keys that replaced those which such a
/// node knows, so the store's own encryption isn't enough for it.
#[derive(Clone, Serialize, Deserialize)]
pub struct StateKey {
    /// The public key.
    recipient: String,
    /// The private key, as a file that the passphrase opens.
    locked: Vec<u8>,
}

/// Names of the private key and the content in a directory that [`StateKey::write`] has filled.
const STATE_FILES: [&str; 2] = ["key.age", "state.age"];

impl StateKey {
    pub fn new(passphrase: &SecretBox<String>) -> io::Result<Self> {
        let identity = x25519::generate();
        let locked = encrypt(WORK, passphrase, identity.to_string().expose_secret().as_bytes())?;
        Ok(Self { recipient: identity.to_public().to_string(), locked })
    }

    /// Returns a temporary directory with the encrypted content and the locked key.
    pub fn write(&self, content: &[u8]) -> io::Result<TempDir> {
        let recipient: x25519::Recipient = self.recipient.parse().map_err(io::Error::other)?;
        let (directory, [key, state]) = (tempfile::tempdir()?, STATE_FILES);
        fs::write(directory.path().join(key), &self.locked)?;
        fs::write(
            directory.path().join(state),
            age::encrypt(&recipient, content).map_err(io::Error::other)?,
        )?;
        Ok(directory)
    }

    /// Reads the content of such a directory.
    pub fn read(
        directory: &Path,
        passphrase: &SecretBox<String>,
        max: u64,
    ) -> Result<SecretBox<Vec<u8>>, BackupFileError> {
        let [key, path] = STATE_FILES.map(|name| directory.join(name));
        let identity = read(&key, passphrase, max)?;
        let identity =
            str::from_utf8(identity.expose()).ok().and_then(|text| text.parse::<x25519::Identity>().ok());
        let content = identity.and_then(|identity| age::decrypt(&identity, &fs::read(&path).ok()?).ok());
        content.map(SecretBox::new).ok_or(BackupFileError::Damaged { path })
    }
}

fn encrypt(work: u8, passphrase: &SecretBox<String>, content: &[u8]) -> io::Result<Vec<u8>> {
    let mut recipient = scrypt::Recipient::new(secret(passphrase));
    recipient.set_work_factor(work);
    age::encrypt(&recipient, content).map_err(io::Error::other)
}

/// Returns the time at which the newest file was written whose name `is_ours` accepts. `None` if there is none.
pub fn newest(directory: &Path, is_ours: impl Fn(&str) -> bool) -> Option<Timestamp> {
    let entries = fs::read_dir(directory).ok()?.filter_map(Result::ok);
    let ours = entries.filter(|entry| entry.file_name().to_str().is_some_and(&is_ours));
    let written = ours.filter_map(|entry| entry.metadata().ok()?.modified().ok());
    let since = written.max()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok().map(Timestamp)
}

/// Removes all but the newest `keep` files in a directory whose names `are_ours` accepts. Their names sort by age.
///
/// # Errors
/// The directory can't be read, or a file can't be removed.
pub fn remove_old(
    directory: &Path,
    keep: usize,
    are_ours: impl Fn(&str) -> bool,
) -> Result<(), BackupFileError> {
    let failed = |doing, path: &Path| {
        let path = path.to_owned();
        move |source| BackupFileError::Io { doing, path, source }
    };
    let entries = fs::read_dir(directory).map_err(failed("read", directory))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| are_ours(name)).collect();
    names.sort_unstable();
    let old = names.len().saturating_sub(keep);
    for name in names.iter().take(old) {
        let path = directory.join(name);
        files::remove(&path).map_err(failed("remove", &path))?;
    }
    Ok(())
}

fn secret(passphrase: &SecretBox<String>) -> SecretString {
    SecretString::from(passphrase.expose().clone())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_its_passphrase_opens_a_whole_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mill.backup");
        let [right, wrong] = ["correct horse", "battery"].map(|text| SecretBox::new(text.to_owned()));
        let content = vec![7; 100_000];
        write_with(10, &path, &right, &content).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let max = 1 << 20;
        assert_eq!(*read(&path, &right, max).unwrap().expose(), content);
        assert!(matches!(read(&path, &wrong, max), Err(BackupFileError::Passphrase { .. })));
        assert!(matches!(read(&path, &right, 1000), Err(BackupFileError::TooLarge { .. })));
        let bytes = fs::read(&path).unwrap();
        fs::write(&path, &bytes[..70_000]).unwrap();
        assert!(matches!(read(&path, &right, max), Err(BackupFileError::Damaged { .. })));
        fs::write(&path, "service \"web\" {}").unwrap();
        assert!(matches!(read(&path, &right, max), Err(BackupFileError::NoBackup { .. })));
    }

    #[test]
    fn state_key_encrypts_without_the_passphrase_and_decrypts_only_with_it() {
        let [right, wrong] = ["correct horse", "battery"].map(|text| SecretBox::new(text.to_owned()));
        let directory = StateKey::new(&right).unwrap().write(b"state").unwrap();
        assert_eq!(StateKey::read(directory.path(), &right, 1 << 20).unwrap().expose(), b"state");
        assert!(matches!(
            StateKey::read(directory.path(), &wrong, 1 << 20),
            Err(BackupFileError::Passphrase { .. })
        ));
    }

    #[test]
    fn backup_touches_no_other_file_and_leaves_none_after_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let passphrase = SecretBox::new("secret".to_owned());
        fs::write(path("state.new"), "another backup").unwrap();
        fs::create_dir(path("taken")).unwrap();
        write_with(2, &path("state.old"), &passphrase, b"state").unwrap();
        write_with(2, &path("taken"), &passphrase, b"state").unwrap_err();
        assert_eq!(fs::read(path("state.new")).unwrap(), b"another backup");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 3);
    }

    #[test]
    fn old_files_go_and_others_stay() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["mill-1", "mill-2", "mill-3", "notes"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        remove_old(directory.path(), 2, |name| name.starts_with("mill-")).unwrap();
        let left = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut left: Vec<_> = left.collect();
        left.sort();
        assert_eq!(left, ["mill-2", "mill-3", "notes"]);
    }
}
