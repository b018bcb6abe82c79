//! Turns the names in an archive into paths of this machine.

use std::io;
use std::path::PathBuf;

use crate::tree::at;

/// Windows opens a device for these names, whatever their extension, and for COM and LPT with a digit ("Naming Files, Paths,
/// and Namespaces" in Microsoft's documentation).
const DEVICES: [&str; 6] = ["AUX", "CON", "CONIN$", "CONOUT$", "NUL", "PRN"];

/// Returns the path of an entry. On Windows it refuses one that would name something else there.
pub(super) fn entry(bytes: &[u8]) -> io::Result<PathBuf> {
    if cfg!(windows) && !suits_windows(bytes) {
        let reason = "Windows has no such file names; use `-` as the destination to get a tar archive";
        return Err(at(&path(bytes))(io::Error::new(io::ErrorKind::InvalidFilename, reason)));
    }
    Ok(path(bytes))
}

#[cfg(unix)]
pub(super) fn path(bytes: &[u8]) -> PathBuf {
    <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(bytes).into()
}

#[cfg(windows)]
pub(super) fn path(bytes: &[u8]) -> PathBuf {
    String::from_utf8_lossy(bytes).into_owned().into()
}

fn suits_windows(path: &[u8]) -> bool {
    let Ok(path) = str::from_utf8(path) else { return false };
    path.split('/').filter(|name| !matches!(*name, "." | "..")).all(|name| {
        let has_reserved_sign = name.contains(|sign| sign < ' ' || r#"<>:"\|?*"#.contains(sign));
        // Windows drops a last dot or space.
        !has_reserved_sign && !name.ends_with(['.', ' ']) && !is_device(name)
    })
}

fn is_device(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default().trim_end().to_ascii_uppercase();
    let number = stem.strip_prefix("COM").or_else(|| stem.strip_prefix("LPT"));
    let is_digit = |text: &str| text.chars().count() == 1 && text.chars().all(char::is_numeric);
    DEVICES.contains(&stem.as_str()) || number.is_some_and(is_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_mean_something_else_on_windows_are_recognized() {
        for name in ["./a/b.txt", "a/", "console", "com10", ".env", "é"] {
            assert!(suits_windows(name.as_bytes()), "{name}");
        }
        for name in ["a/C:b", r"a\b", "a/nul.txt", "COM1/a", "lpt²", "a./b", ".. ", "a\nb", "a?"] {
            assert!(!suits_windows(name.as_bytes()), "{name}");
        }
        assert!(!suits_windows(b"\xff"));
    }
}
