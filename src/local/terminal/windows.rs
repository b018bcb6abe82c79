//! The console of Windows. The flags are those of `SetConsoleMode`.

use std::io;

use crossterm_winapi::{ConsoleMode, Handle, ScreenBuffer};

use super::{InputMode, Size, Stream};

const ENABLE_PROCESSED_INPUT: u32 = 0x1;
const ENABLE_LINE_INPUT: u32 = 0x2;
const ENABLE_ECHO_INPUT: u32 = 0x4;
const ENABLE_VIRTUAL_TERMINAL_INPUT: u32 = 0x200;

const ENABLE_VIRTUAL_TERMINAL_PROCESSING: u32 = 0x4;
const DISABLE_NEWLINE_AUTO_RETURN: u32 = 0x8;

/// Restores the console when it is dropped.
pub struct InputGuard {
    input: u32,
    output: u32,
}

impl InputGuard {
    /// # Errors
    /// The input is no console.
    pub fn enter(mode: InputMode) -> io::Result<Self> {
        let guard = Self { input: input()?.mode()?, output: output()?.mode()? };
        let keys = guard.input & !(ENABLE_PROCESSED_INPUT | ENABLE_LINE_INPUT | ENABLE_ECHO_INPUT);
        // Arrow keys then arrive as escape sequences, which mustn't become part of a password.
        let sequences = if mode == InputMode::Password { 0 } else { ENABLE_VIRTUAL_TERMINAL_INPUT };
        input()?.set_mode(keys | sequences)?;
        if mode == InputMode::Raw {
            output()?.set_mode(guard.output | DISABLE_NEWLINE_AUTO_RETURN)?;
        }
        Ok(guard)
    }
}

impl Drop for InputGuard {
    fn drop(&mut self) {
        // A console that is gone needs nothing restored.
        let _ = input().and_then(|console| console.set_mode(self.input));
        let _ = output().and_then(|console| console.set_mode(self.output));
    }
}

/// Returns `None` without a console. All streams of a process share one.
pub fn size(_: Stream) -> Option<Size> {
    let window = ScreenBuffer::current().and_then(|screen| screen.info()).ok()?.terminal_window();
    let cells = |first: i16, last: i16| u16::try_from(last - first + 1).ok().filter(|count| *count > 0);
    Some(Size { columns: cells(window.left, window.right)?, rows: cells(window.top, window.bottom)? })
}

/// Asks the console to interpret escape sequences. Returns false if it would print them instead.
pub fn enable_escape_sequences() -> bool {
    // Without a console, a terminal is one of MSYS or Cygwin, which interprets them.
    let Ok(console) = output() else { return true };
    console.mode().and_then(|mode| console.set_mode(mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING)).is_ok()
}

/// `NUL` isn't recognized. It reads as an empty pipe.
pub const fn stdin_is_null() -> bool {
    false
}

/// Returns false: Windows reports a closed pipe only at the next write.
pub const fn wait_for_stdout_to_close() -> bool {
    false
}

fn input() -> io::Result<ConsoleMode> {
    Handle::input_handle().map(ConsoleMode::from)
}

fn output() -> io::Result<ConsoleMode> {
    Handle::current_out_handle().map(ConsoleMode::from)
}
