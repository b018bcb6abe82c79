//! Tells DRBD 8.4 from DRBD 9, which has other messages and other rules.
//!
//! It goes by the module's own version. That of the netlink family is 1 also in the DRBD 9 that is proposed for Linux.

use std::io;
use std::process::{Command, Stdio};

use super::super::modprobe;

/// Both have the file, so a failure to read it doesn't stop the mirrors that run.
pub(super) fn check_loaded() -> io::Result<()> {
    std::fs::read_to_string("/sys/module/drbd/version").map_or(Ok(()), |version| check(&version))
}

/// Checks the module that `modprobe` would load. Without `modinfo`, that is left to [`check_loaded`].
pub(super) fn check_installed() -> io::Result<()> {
    let steps = modprobe(&["--show-depends", "drbd"])?;
    let Some(file) = module_file(&steps) else { return Ok(()) };
    match Command::new("modinfo").args(["--field", "version", file]).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => check(&String::from_utf8_lossy(&output.stdout)),
        _ => Ok(()),
    }
}

/// The module follows those that it needs, and may have options. One that is built in has no file.
fn module_file(steps: &str) -> Option<&str> {
    steps.lines().last()?.strip_prefix("insmod ")?.split_whitespace().next()
}

fn check(version: &str) -> io::Result<()> {
    if version.starts_with("8.4.") {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the node has DRBD {}, and Mill needs the kernel's own DRBD 8.4",
        version.trim()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_is_the_last_file_that_modprobe_would_load() {
        let steps = "insmod /lib/modules/6.1/kernel/lib/libcrc32c.ko \ninsmod /lib/modules/6.1/updates/dkms/drbd.ko minor_count=8 \n";
        assert_eq!(module_file(steps), Some("/lib/modules/6.1/updates/dkms/drbd.ko"));
        assert_eq!(module_file("builtin drbd\n"), None);
    }
}
