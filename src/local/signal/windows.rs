//! Presents the events of a Windows console as the signals that are closest to them.

use std::io;
use std::time::Duration;

use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::terminal::{self, Size, Stream};

/// A console reports a new size only among its input, which is read as bytes. At this interval a resize feels immediate.
const SIZE_POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
pub enum SignalKind {
    Interrupt,
    Quit,
    Terminate,
    Hangup,
    WindowChange,
}

#[derive(Debug)]
pub enum Signal {
    Interrupt(CtrlC),
    Quit(CtrlBreak),
    Terminate(CtrlShutdown),
    Hangup(CtrlClose),
    WindowChange { poll: Interval, size: Option<Size> },
}

impl SignalKind {
    pub const fn interrupt() -> Self {
        Self::Interrupt
    }

    pub const fn quit() -> Self {
        Self::Quit
    }

    pub const fn terminate() -> Self {
        Self::Terminate
    }

    pub const fn hangup() -> Self {
        Self::Hangup
    }

    pub const fn window_change() -> Self {
        Self::WindowChange
    }
}

impl Signal {
    /// Waits for the next signal. The future may be dropped at any time.
    pub async fn recv(&mut self) -> Option<()> {
        match self {
            Self::Interrupt(events) => events.recv().await,
            Self::Quit(events) => events.recv().await,
            Self::Terminate(events) => events.recv().await,
            Self::Hangup(events) => events.recv().await,
            Self::WindowChange { poll, size } => loop {
                poll.tick().await;
                let current = terminal::size(Stream::Stdout);
                if std::mem::replace(size, current) != current {
                    return Some(());
                }
            },
        }
    }
}

/// # Errors
/// The handler can't be installed.
pub fn signal(kind: SignalKind) -> io::Result<Signal> {
    match kind {
        SignalKind::Interrupt => windows::ctrl_c().map(Signal::Interrupt),
        SignalKind::Quit => windows::ctrl_break().map(Signal::Quit),
        SignalKind::Terminate => windows::ctrl_shutdown().map(Signal::Terminate),
        SignalKind::Hangup => windows::ctrl_close().map(Signal::Hangup),
        SignalKind::WindowChange => {
            let mut poll = interval(SIZE_POLL);
            poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
            Ok(Signal::WindowChange { poll, size: terminal::size(Stream::Stdout) })
        }
    }
}
