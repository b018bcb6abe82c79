//! The parts of restic's format that `rustic_core` doesn't expose: encrypting a file, and the header of a pack.
//!
//! They follow "Design Document" in restic's references. What is written here isn't compressed, which every version allows.

use std::io;
use std::num::NonZeroU32;

use aes256ctr_poly1305aes::aead::Aead as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key};
use bytes::{Buf as _, Bytes};
use rustic_core::Id;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{IndexBlob, IndexPack, MasterKey};
use rustix::rand::{GetRandomFlags, getrandom};
use serde_json::json;
use sha2::{Digest as _, Sha256};

const NONCE_BYTES: usize = 16;

/// A pack ends with the length of its header, in so many bytes.
pub(crate) const HEADER_LENGTH_BYTES: u32 = 4;

/// The bits of an entry's type in a pack's header.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;

pub(crate) struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub(crate) fn new(key: &MasterKey) -> io::Result<Self> {
        let parts = key.encrypt.iter().chain(&key.mac.k).chain(&key.mac.r).copied();
        let key = Key::from_exact_iter(parts.collect::<Vec<u8>>()).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self(Aes256CtrPoly1305Aes::new(&key)))
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> io::Result<Bytes> {
        let mut nonce = [0; NONCE_BYTES];
        // Requests of this size are never cut short (getrandom(2)).
        getrandom(&mut nonce, GetRandomFlags::empty())?;
        let encrypted = self.0.encrypt(&nonce.into(), plain).map_err(|_| io::ErrorKind::InvalidInput)?;
        Ok([&nonce[..], &encrypted].concat().into())
    }

    /// Returns the blobs that a pack's header lists. `None` if it is damaged.
    pub(crate) fn read_header(&self, encrypted: &[u8]) -> Option<Vec<IndexBlob>> {
        let (nonce, encrypted) = encrypted.split_first_chunk::<NONCE_BYTES>()?;
        let header = self.0.decrypt(nonce.into(), encrypted).ok()?;
        let mut rest = header.as_slice();
        let mut blobs = vec![];
        let mut offset = 0;
        while let Ok(kind) = rest.try_get_u8() {
            let length = rest.try_get_u32_le().ok()?;
            let plain_length = if kind & COMPRESSED == 0 { 0 } else { rest.try_get_u32_le().ok()? };
            let mut id = [0; 32];
            rest.try_copy_to_slice(&mut id).ok()?;
            let mut blob = index_blob(Id::new(id), kind, offset, length).ok()?;
            blob.location.uncompressed_length = NonZeroU32::new(plain_length);
            blobs.push(blob);
            offset = offset.checked_add(length)?;
        }
        Some(blobs)
    }

    /// Returns a pack of trees, and its entry for the index.
    pub(crate) fn pack_trees(&self, trees: &[Vec<u8>]) -> io::Result<(Bytes, IndexPack)> {
        let length_of = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(io::Error::other);
        let mut pack = vec![];
        let mut header = vec![];
        let mut blobs = vec![];
        for tree in trees {
            let encrypted = self.encrypt(tree)?;
            blobs.push(index_blob(id_of(tree), TREE, length_of(&pack)?, length_of(&encrypted)?)?);
            header.push(TREE);
            header.extend(length_of(&encrypted)?.to_le_bytes());
            header.extend(Sha256::digest(tree));
            pack.extend(encrypted);
        }
        let header = self.encrypt(&header)?;
        pack.extend(&header);
        pack.extend(length_of(&header)?.to_le_bytes());
        let entry = IndexPack { id: id_of(&pack).into(), blobs, time: Some(Timestamp::now()), size: None };
        Ok((pack.into(), entry))
    }
}

/// Blobs, and all files but the config, are named by the SHA-256 of their content.
pub(crate) fn id_of(content: &[u8]) -> Id {
    Id::new(Sha256::digest(content).into())
}

/// The library doesn't export the type of a blob's location.
fn index_blob(id: Id, kind: u8, offset: u32, length: u32) -> serde_json::Result<IndexBlob> {
    let kind = if kind & TREE == 0 { "data" } else { "tree" };
    serde_json::from_value(json!({ "id": id, "type": kind, "offset": offset, "length": length }))
}
