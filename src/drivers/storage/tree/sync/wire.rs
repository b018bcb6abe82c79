//! Converts entries to and from their messages.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use mill_protos::v1 as pb;
use pb::tree_entry::Kind as Message;

use crate::tree::{Attributes, Entry, Kind};

pub(in crate::tree) fn entry(entry: &Entry) -> pb::TreeEntry {
    let Attributes { mode, uid, gid, modified: (modified_seconds, modified_nanoseconds), extended } =
        entry.attributes.clone();
    let kind = match &entry.kind {
        Kind::Directory => Message::Directory(true),
        Kind::File { size } => Message::File(*size),
        Kind::Symlink { target } => Message::Symlink(path(target)),
        Kind::HardLink { first } => Message::HardLink(path(first)),
        Kind::Pipe => Message::Pipe(true),
    };
    let extended = extended.into_iter().map(|(name, value)| pb::ExtendedAttribute { name, value }).collect();
    pb::TreeEntry {
        path: path(&entry.path),
        kind: Some(kind),
        mode,
        uid,
        gid,
        modified_seconds,
        modified_nanoseconds,
        extended,
    }
}

pub(in crate::tree) fn read_entry(message: pb::TreeEntry) -> io::Result<Entry> {
    let pb::TreeEntry { path, kind, mode, uid, gid, modified_seconds, modified_nanoseconds, extended } =
        message;
    let kind = match kind.ok_or_else(unknown)? {
        Message::Directory(_) => Kind::Directory,
        Message::File(size) => Kind::File { size },
        Message::Symlink(target) => Kind::Symlink { target: read_path(target) },
        Message::HardLink(first) => Kind::HardLink { first: read_path(first) },
        Message::Pipe(_) => Kind::Pipe,
    };
    let extended = extended.into_iter().map(|it| (it.name, it.value)).collect();
    let attributes =
        Attributes { mode, uid, gid, modified: (modified_seconds, modified_nanoseconds), extended };
    Ok(Entry { path: read_path(path), kind, attributes })
}

pub(super) fn path(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

pub(super) fn read_path(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}

pub(super) fn unknown() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the other node sends a change that this version doesn't know")
}
