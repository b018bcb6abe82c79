//! Reads the size of the user's terminal, and changes how it passes input on.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::{InputGuard, enable_escape_sequences, size, stdin_is_null, wait_for_stdout_to_close};
#[cfg(windows)]
pub use windows::{InputGuard, enable_escape_sequences, size, stdin_is_null, wait_for_stdout_to_close};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    Stdin,
    Stdout,
    Stderr,
}

/// A terminal's size in cells. Neither number is zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    pub columns: u16,
    pub rows: u16,
}

/// In each mode, keys arrive one by one and without echo, and Ctrl-C is a byte instead of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputMode {
    /// Neither input nor output is translated, because a remote terminal does that.
    Raw,
    /// On Unix, text that was typed earlier is discarded, because it is no answer to the prompt.
    Password,
}

impl Size {
    /// The size to assume where there is no terminal to ask.
    pub const USUAL: Self = Self { columns: 80, rows: 24 };
}
