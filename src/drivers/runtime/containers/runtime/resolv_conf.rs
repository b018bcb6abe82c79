//! Copy of the node's `/etc/resolv.conf` for containers without a name server of Mill.
//!
//! # Why
//! DHCP clients and the like replace the file, and a mount of the file itself would show the old one for ever. So containers
//! mount a copy, which is written in place.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use mill_drivers_system::host::resolvers;

#[derive(Debug)]
pub(super) struct ResolvConfCopy(PathBuf);

impl ResolvConfCopy {
    /// The copy in a directory of this Mill's own for what doesn't survive a reboot.
    pub(super) fn below(state: &Path) -> Self {
        Self(state.join("node-resolv.conf"))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path of the copy, brought up to date. `None` if the node has no such file.
    pub(super) fn current(&self) -> io::Result<Option<PathBuf>> {
        let Some(of_node) = resolvers::resolv_conf() else { return Ok(None) };
        self.copy(&of_node)?;
        Ok(Some(self.0.clone()))
    }

    /// Brings the copy up to date, if a container has needed it.
    pub(super) fn follow(&self) -> io::Result<()> {
        if self.0.exists() { self.current().map(drop) } else { Ok(()) }
    }

    /// Writes into the very file that containers have mounted, which is never empty meanwhile.
    fn copy(&self, of_node: &Path) -> io::Result<()> {
        let wanted = fs::read(of_node)?;
        if fs::read(&self.0).is_ok_and(|found| found == wanted) {
            return Ok(());
        }
        let mut file = File::options().write(true).create(true).truncate(false).open(&self.0)?;
        file.write_all(&wanted)?;
        file.set_len(u64::try_from(wanted.len()).map_err(io::Error::other)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounted_copy_follows_the_node_when_its_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let copy = ResolvConfCopy::below(directory.path());
        let of_node = directory.path().join("of-node");
        fs::write(&of_node, "nameserver 10.0.0.2\nsearch a.lan\n").unwrap();
        copy.copy(&of_node).unwrap();
        let mounted = File::open(copy.path()).unwrap();
        let replaced = directory.path().join("new");
        fs::write(&replaced, "nameserver 10.0.0.3\n").unwrap();
        fs::rename(&replaced, &of_node).unwrap();
        copy.copy(&of_node).unwrap();
        assert_eq!(io::read_to_string(mounted).unwrap(), "nameserver 10.0.0.3\n");
    }
}
