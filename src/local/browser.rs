//! Opens a file in the user's web browser.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

/// Starts the browser that `BROWSER` names, or the desktop's. Returns false if there is none, as in an SSH session.
pub fn open(file: &Path) -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let mut command = match std::env::var_os("BROWSER").filter(|program| !program.is_empty()) {
        Some(program) => Command::new(program),
        None if cfg!(windows) => Command::new("explorer.exe"),
        None if cfg!(target_os = "macos") => Command::new("open"),
        // Without a desktop, `xdg-open` would start a text browser in this terminal.
        None if is_set("DISPLAY") || is_set("WAYLAND_DISPLAY") => Command::new("xdg-open"),
        None => return false,
    };
    // Ctrl-C in this terminal must not close a browser that was started here.
    #[cfg(unix)]
    command.process_group(0);
    command.arg(file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().is_ok()
}
