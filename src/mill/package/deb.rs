//! Writes a Debian package, as deb(5) describes it: an ar archive of a version number and two tar archives.

use std::io::{self, Write as _};

use tar::{Builder, EntryType, Header};

use super::contents::{Contents, DATA_MODE, PROGRAM_MODE};
use super::{DESCRIPTION, RELEASE, SUMMARY, VERSION, ZSTD_LEVEL};

/// Docker's `containerd.io` includes runc.
const DEPENDS: &str = "ca-certificates, containerd | containerd.io, e2fsprogs, init-system-helpers, mount, runc | containerd.io";

/// Only private mode needs nftables, and `dpkg --install` must be able to upgrade a node that lacks it. `mill debug` needs the
/// static BusyBox, but that conflicts with the one that a kernel brings, and Mill must not change what a server boots with.
const RECOMMENDS: &str = "bash-completion, busybox-static | busybox, nftables";

const SCRIPTS: [(&str, &str); 3] = [
    ("/postinst", include_str!("postinst")),
    ("/postrm", include_str!("postrm")),
    ("/prerm", include_str!("prerm")),
];

pub(super) fn pack(contents: &Contents) -> io::Result<Vec<u8>> {
    let mut control = Tar::new(contents.modified)?;
    control.add(EntryType::Regular, "/control", DATA_MODE, control_file(contents).as_bytes())?;
    let config: String =
        contents.files.iter().filter(|file| file.is_config()).flat_map(|file| [&file.path, "\n"]).collect();
    control.add(EntryType::Regular, "/conffiles", DATA_MODE, config.as_bytes())?;
    for (path, script) in SCRIPTS {
        control.add(EntryType::Regular, path, PROGRAM_MODE, script.as_bytes())?;
    }

    let mut data = Tar::new(contents.modified)?;
    for directory in contents.directories() {
        data.add(EntryType::Directory, directory, PROGRAM_MODE, &[])?;
    }
    for file in &contents.files {
        data.add(EntryType::Regular, &file.path, file.mode, &file.content)?;
    }

    let mut package = b"!<arch>\n".to_vec();
    for (name, member) in [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.zst", control.finish()?),
        ("data.tar.zst", data.finish()?),
    ] {
        // The fields are the name, time, owner, group, mode and size. Each member starts at an even offset.
        writeln!(package, "{name:<16}{:<12}0     0     100644  {:<10}`", contents.modified, member.len())?;
        package.extend(member);
        package.resize(package.len().next_multiple_of(2), b'\n');
    }
    Ok(package)
}

fn control_file(contents: &Contents) -> String {
    let kibibytes: usize = contents.files.iter().map(|file| file.content.len().div_ceil(1024)).sum();
    let libraries =
        contents.glibc.map(|glibc| format!(", libc6 (>= {glibc}), libgcc-s1")).unwrap_or_default();
    format!(
        "Package: mill\n\
         Version: {VERSION}-{RELEASE}\n\
         Architecture: {architecture}\n\
         Section: admin\n\
         Priority: optional\n\
         Maintainer: The Mill project <root@localhost>\n\
         Installed-Size: {kibibytes}\n\
         Depends: {DEPENDS}{libraries}\n\
         Recommends: {RECOMMENDS}\n\
         Suggests: nfs-common\n\
         Description: {SUMMARY}\n {description}\n",
        architecture = contents.architecture,
        description = DESCRIPTION.replace('\n', "\n "),
    )
}

/// A compressed archive of files that belong to root.
struct Tar {
    builder: Builder<zstd::Encoder<'static, Vec<u8>>>,
    modified: u64,
}

impl Tar {
    fn new(modified: u64) -> io::Result<Self> {
        let mut encoder = zstd::Encoder::new(vec![], ZSTD_LEVEL)?;
        encoder.include_checksum(true)?;
        Ok(Self { builder: Builder::new(encoder), modified })
    }

    fn add(&mut self, kind: EntryType, path: &str, mode: u16, content: &[u8]) -> io::Result<()> {
        let mut header = Header::new_gnu();
        // Scripts, also those of older clients, extract `./usr/bin/mill`. `set_path` would drop the dot.
        let name = format!(".{path}");
        let field = header.as_old_mut().name.get_mut(..name.len());
        field
            .ok_or_else(|| io::Error::other(format!("the path {path} is too long")))?
            .copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(mode.into());
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.modified);
        header.set_size(content.len() as u64);
        header.set_cksum();
        self.builder.append(&header, content)
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        self.builder.into_inner()?.finish()
    }
}
