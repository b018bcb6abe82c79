//! Reads and writes the PAX records of an entry: exact times, extended attributes and ACLs.
//!
//! # Why
//! The `tar` crate splits records at line breaks, so it loses each value that contains one. An ACL for the user 10 does.

use std::io;

use tar::{Builder, EntryType, Header};

use crate::tree::Attributes;

/// Prefix of the records in which GNU tar and Docker keep extended attributes.
const ATTRIBUTE: &str = "SCHILY.xattr.";

/// The records in which `tar --acls` keeps ACLs as text, and the attributes in which Linux keeps them.
const ACLS: [(&str, &str); 2] =
    [("SCHILY.acl.access", "system.posix_acl_access"), ("SCHILY.acl.default", "system.posix_acl_default")];

const BLOCK_BYTES: usize = 512;
const NANOSECONDS: i128 = 1_000_000_000;

/// Keys and values.
pub(super) struct Records<'a>(Vec<(&'a [u8], &'a [u8])>);

/// Returns the records for what an entry's header can't hold.
pub(super) fn records_of(attributes: &Attributes) -> Vec<(String, Vec<u8>)> {
    let (seconds, nanoseconds) = attributes.modified;
    let mut records = vec![];
    if seconds < 0 || nanoseconds != 0 {
        let time = i128::from(seconds) * NANOSECONDS + i128::from(nanoseconds);
        let sign = if time < 0 { "-" } else { "" };
        let text = format!("{sign}{}.{:09}", time.abs() / NANOSECONDS, time.abs() % NANOSECONDS);
        records.push(("mtime".to_owned(), text.into_bytes()));
    }
    for (name, value) in &attributes.extended {
        // A key ends at `=`, so GNU tar escapes it.
        let name = String::from_utf8_lossy(name).replace('%', "%25").replace('=', "%3D");
        records.push((format!("{ATTRIBUTE}{name}"), value.clone()));
    }
    records
}

/// Writes the PAX header of the next entry. That of the `tar` crate has no name, which BusyBox takes for the end of the archive.
pub(super) fn append(builder: &mut Builder<impl io::Write>, records: &[(String, Vec<u8>)]) -> io::Result<()> {
    if records.is_empty() {
        return Ok(());
    }
    let mut content = vec![];
    for (key, value) in records {
        let rest = [b" ", key.as_bytes(), b"=", value, b"\n"].concat();
        // The length counts its own digits.
        let digits = |length: usize| length.to_string().len();
        let length = rest.len() + digits(rest.len() + digits(rest.len()));
        content.extend(length.to_string().bytes().chain(rest));
    }
    let mut header = Header::new_ustar();
    header.set_entry_type(EntryType::XHeader);
    header.set_mode(0o644);
    header.set_size(content.len() as u64);
    builder.append_data(&mut header, "PaxHeader", content.as_slice())
}

impl<'a> Records<'a> {
    /// `headers` has all blocks of one entry before its content.
    pub(super) fn in_headers(mut headers: &'a [u8]) -> io::Result<Self> {
        while let Some((block, rest)) = headers.split_at_checked(BLOCK_BYTES) {
            let header = Header::from_byte_slice(block);
            let kind = header.entry_type();
            if !(kind.is_pax_local_extensions() || kind.is_gnu_longname() || kind.is_gnu_longlink()) {
                break;
            }
            let size = usize::try_from(header.entry_size()?).map_err(io::Error::other)?;
            if kind.is_pax_local_extensions() {
                let damaged =
                    || io::Error::new(io::ErrorKind::InvalidData, "an entry's PAX header is damaged");
                return rest.get(..size).and_then(Self::parse).ok_or_else(damaged);
            }
            headers = rest.get(size.next_multiple_of(BLOCK_BYTES)..).unwrap_or_default();
        }
        Ok(Self(vec![]))
    }

    /// Each record is `LENGTH KEY=VALUE` and a line break. The length counts all of that.
    fn parse(mut text: &'a [u8]) -> Option<Self> {
        let mut records = vec![];
        while text.first().is_some_and(|byte| *byte != 0) {
            let (length, _) = split_once(text, b' ')?;
            let (record, rest) = text.split_at_checked(str::from_utf8(length).ok()?.parse().ok()?)?;
            let (_, pair) = split_once(record.strip_suffix(b"\n")?, b' ')?;
            records.push(split_once(pair, b'=')?);
            text = rest;
        }
        Some(Self(records))
    }

    pub(super) fn get(&self, key: &str) -> Option<&'a [u8]> {
        self.0.iter().rfind(|(name, _)| *name == key.as_bytes()).map(|(_, value)| *value)
    }

    pub(super) fn number(&self, key: &str) -> Option<u64> {
        str::from_utf8(self.get(key)?).ok()?.parse().ok()
    }

    pub(super) fn is_sparse(&self) -> bool {
        self.0.iter().any(|(key, _)| key.starts_with(b"GNU.sparse."))
    }

    /// Seconds since 1970, and nanoseconds.
    pub(super) fn modified(&self) -> Option<(i64, i64)> {
        let text = str::from_utf8(self.get("mtime")?).ok()?;
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let time: i128 = format!("{seconds}{fraction:0<9.9}").parse().ok()?;
        Some((time.div_euclid(NANOSECONDS).try_into().ok()?, time.rem_euclid(NANOSECONDS).try_into().ok()?))
    }

    pub(super) fn extended_attributes(&self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut all = vec![];
        for (key, value) in &self.0 {
            let Some(name) = key.strip_prefix(ATTRIBUTE.as_bytes()) else { continue };
            let unescaped = str::from_utf8(name).map(|name| name.replace("%3D", "=").replace("%25", "%"));
            all.push((unescaped.map_or_else(|_| name.to_vec(), String::into_bytes), value.to_vec()));
        }
        for (key, name) in ACLS {
            let text = self.get(key).filter(|text| !text.is_empty());
            if let Some(text) = text.filter(|_| all.iter().all(|(known, _)| known != name.as_bytes())) {
                all.push((name.into(), acl(&String::from_utf8_lossy(text))?));
            }
        }
        Ok(all)
    }
}

fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let (before, after) = bytes.split_at(bytes.iter().position(|byte| *byte == separator)?);
    Some((before, after.get(1..)?))
}

/// Converts an ACL from the text of acl(5) to the form of `linux/posix_acl_xattr.h`.
fn acl(text: &str) -> io::Result<Vec<u8>> {
    const VERSION: u32 = 2;
    let lines = text.lines().flat_map(|line| line.split('#').next().unwrap_or_default().split(','));
    let mut entries = vec![];
    for line in lines.map(str::trim).filter(|line| !line.is_empty()) {
        entries.push(acl_entry(line).ok_or_else(|| {
            let hint = "pack it with `--xattrs --xattrs-include='*'`";
            io::Error::new(
                io::ErrorKind::Unsupported,
                format!("the ACL entry {line:?} has no numeric ID: {hint}"),
            )
        })?);
    }
    entries.sort_unstable();
    let mut bytes = VERSION.to_le_bytes().to_vec();
    for (tag, id, permissions) in entries {
        bytes.extend(tag.to_le_bytes());
        bytes.extend(permissions.to_le_bytes());
        bytes.extend(id.to_le_bytes());
    }
    Ok(bytes)
}

/// Returns the tag, the ID and the permissions. star and bsdtar append the ID to an entry that has a name.
fn acl_entry(line: &str) -> Option<(u16, u32, u16)> {
    let mut fields = line.split(':');
    let (kind, name, permissions) = (fields.next()?, fields.next()?, fields.next()?);
    let tag = match (kind, name) {
        ("user", "") => 0x01,
        ("user", _) => 0x02,
        ("group", "") => 0x04,
        ("group", _) => 0x08,
        ("mask", _) => 0x10,
        ("other", _) => 0x20,
        _ => return None,
    };
    let id = if name.is_empty() { u32::MAX } else { fields.next().unwrap_or(name).parse().ok()? };
    let bits = [('r', 4), ('w', 2), ('x', 1)].into_iter().filter(|(sign, _)| permissions.contains(*sign));
    Some((tag, id, bits.map(|(_, bit)| bit).sum()))
}
