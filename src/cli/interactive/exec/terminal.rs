//! The terminal in front of which `mill exec` was typed.

use std::io::IsTerminal as _;

use mill_api::exec::TerminalSize;
use mill_local::terminal::{self, InputGuard, InputMode, Size, Stream};

/// Returns true if both the input and the output are a terminal.
pub(crate) fn is_one() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// Its size, or the usual one.
pub(crate) fn size() -> TerminalSize {
    let size = terminal::size(Stream::Stdout).or_else(|| terminal::size(Stream::Stdin));
    let Size { columns, rows } = size.unwrap_or(Size::USUAL);
    TerminalSize { columns, rows }
}

/// Makes it pass every key on as it is, until the guard is dropped. `None`: the input is no terminal.
pub(super) fn enter_raw_mode() -> Option<InputGuard> {
    InputGuard::enter(InputMode::Raw).ok()
}
