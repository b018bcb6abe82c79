//! Terminals on Linux and macOS: termios(3).

use std::io;
use std::os::fd::BorrowedFd;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::stdio::{stderr, stdin, stdout};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};

use super::{InputMode, Size, Stream};

/// Restores the terminal when it is dropped.
pub struct InputGuard {
    before: Termios,
}

impl InputGuard {
    /// # Errors
    /// The input is no terminal.
    pub fn enter(mode: InputMode) -> io::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut changed = before.clone();
        if mode == InputMode::Raw {
            changed.make_raw();
        } else {
            changed.local_modes -=
                LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG | LocalModes::IEXTEN;
            changed.special_codes[SpecialCodeIndex::VMIN] = 1;
            changed.special_codes[SpecialCodeIndex::VTIME] = 0;
        }
        let when = if mode == InputMode::Password { OptionalActions::Flush } else { OptionalActions::Drain };
        tcsetattr(stdin(), when, &changed)?;
        Ok(Self { before })
    }
}

impl Drop for InputGuard {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing restored.
        let _ = tcsetattr(stdin(), OptionalActions::Drain, &self.before);
    }
}

/// Returns `None` if the stream is no terminal, or doesn't know its size.
pub fn size(stream: Stream) -> Option<Size> {
    let descriptor = match stream {
        Stream::Stdin => stdin(),
        Stream::Stdout => stdout(),
        Stream::Stderr => stderr(),
    };
    let size = tcgetwinsize(descriptor).ok()?;
    (size.ws_col > 0 && size.ws_row > 0).then_some(Size { columns: size.ws_col, rows: size.ws_row })
}

/// Returns true if a terminal interprets escape sequences, which needs no request here.
pub const fn enable_escape_sequences() -> bool {
    true
}

pub fn stdin_is_null() -> bool {
    let devices = rustix::fs::fstat(stdin()).ok().zip(rustix::fs::stat("/dev/null").ok());
    devices.is_some_and(|(input, null)| input.st_rdev == null.st_rdev)
}

/// Blocks until the reader of the output has gone. Returns false where that can't be known.
pub fn wait_for_stdout_to_close() -> bool {
    wait_for_hangup(stdout())
}

fn wait_for_hangup(output: BorrowedFd<'_>) -> bool {
    loop {
        // Nothing is waited for but errors, which are always told (poll(2)).
        let mut watched = [PollFd::from_borrowed_fd(output, PollFlags::empty())];
        match poll(&mut watched, None) {
            Ok(_) => {
                let told = watched.first().map_or(PollFlags::empty(), PollFd::revents);
                return told.intersects(PollFlags::ERR | PollFlags::HUP);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(_) => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;

    use super::*;

    #[test]
    fn closed_pipe_is_noticed_without_writing() {
        let (reader, writer) = io::pipe().unwrap();
        let watching = std::thread::spawn(move || wait_for_hangup(writer.as_fd()));
        drop(reader);
        assert!(watching.join().unwrap());
    }
}
