//! Marks the directory of a machine that is a clone of a running node.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use super::{CLONED, NodeDirectory, NodeDirectoryError};

impl NodeDirectory {
    /// Records that another machine runs as this node.
    ///
    /// # Errors
    /// It can't be written.
    pub fn mark_as_clone(&self, original: IpAddr) -> Result<(), NodeDirectoryError> {
        self.write(CLONED, &format!("{original}\n"))
    }

    pub fn cloned_from(&self) -> Option<String> {
        fs::read_to_string(self.clone_mark()).ok().map(|text| text.trim().to_owned())
    }

    pub fn clone_mark(&self) -> PathBuf {
        self.path.join(CLONED)
    }
}
