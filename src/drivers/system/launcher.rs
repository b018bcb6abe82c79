//! Another process of Mill's own program, in a session of its own: it outlives this one.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use tokio::process::Command;

use crate::handover::{self, Inheritance};
use crate::plane_sockets::Sockets;
use crate::process::{ProcessError, append_to, failed, keep_small};
use crate::systemd;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LaunchEnd {
    /// As the kernel tells it.
    Status(ExitStatus),
    /// Another process starts it and sees its end.
    Elsewhere,
}

/// Another process that can be started.
#[async_trait]
pub trait Launcher: Send + Sync + 'static {
    /// Starts it and waits for its end. Dropped, the waiting ends and the process goes on.
    async fn run(&self) -> Result<LaunchEnd, ProcessError>;

    /// Holds the listening sockets of the running process for the next one that is started here. `socket` is its control socket.
    /// Returns when that process has ended.
    async fn hold_sockets(&self, socket: &Path) {
        let _ = socket;
    }

    /// Limits the size of the process's output file, no matter which process started it. Must be called now and then.
    ///
    /// # Errors
    /// The file can't be read or written.
    async fn keep_small(&self) -> Result<(), ProcessError>;
}

/// A program with arguments; what it says goes to a file.
#[derive(Debug, Clone)]
pub struct DetachedProcess {
    pub program: PathBuf,
    pub arguments: Vec<OsString>,
    /// Standard output and error, appended.
    pub output: PathBuf,
    /// The listening sockets of the last such process.
    pub held: Arc<Mutex<Sockets>>,
}

impl DetachedProcess {
    /// This very program with other arguments.
    ///
    /// # Errors
    /// The kernel doesn't tell what runs here.
    pub fn myself(arguments: Vec<OsString>, output: PathBuf) -> Result<Self, ProcessError> {
        // The link, not what it points to: after an upgrade the old file is gone, the running one is still there.
        let link = PathBuf::from("/proc/self/exe");
        let program = std::env::current_exe().map_err(failed("read", link.clone()))?;
        let program = if program.exists() { program } else { link };
        Ok(Self { program, arguments, output, held: Arc::default() })
    }

    /// The command that starts it with this process's output and service manager.
    pub fn command(&self) -> std::process::Command {
        let mut command = std::process::Command::new(&self.program);
        command.args(&self.arguments).stdin(Stdio::null()).current_dir("/");
        command
    }

    /// The command that starts it without them.
    ///
    /// # Errors
    /// The file for its output can't be opened.
    pub fn detached_command(&self) -> Result<std::process::Command, ProcessError> {
        let output = append_to(&self.output).map_err(failed("open", &self.output))?;
        let errors = output.try_clone().map_err(failed("open", &self.output))?;
        let mut command = self.command();
        command.stdout(output).stderr(errors);
        for name in systemd::VARIABLES {
            command.env_remove(name);
        }
        Ok(command)
    }
}

#[async_trait]
impl Launcher for DetachedProcess {
    async fn run(&self) -> Result<LaunchEnd, ProcessError> {
        let mut command = self.detached_command()?;
        let sockets = self.held.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let inheritance = Inheritance { sockets, watchdog: None };
        handover::bequeath(&mut command, &inheritance).map_err(failed("start", &self.program))?;
        let mut command = Command::from(command);
        own_session(&mut command);
        let mut child = command.spawn().map_err(failed("start", &self.program))?;
        // Both would keep sockets open that the process closes.
        drop((command, inheritance));
        let status = child.wait().await.map_err(failed("wait for", &self.program))?;
        Ok(LaunchEnd::Status(status))
    }

    async fn hold_sockets(&self, socket: &Path) {
        let hold = |sockets| *self.held.lock().unwrap_or_else(PoisonError::into_inner) = sockets;
        // What was borrowed last stays.
        let _ = handover::borrow(&handover::socket_beside(socket), hold).await;
    }

    async fn keep_small(&self) -> Result<(), ProcessError> {
        keep_small(&self.output).await
    }
}

#[derive(Debug, Clone)]
pub enum Starter {
    Here(DetachedProcess),
    /// The service manager, as a unit of its own.
    Unit,
}

#[async_trait]
impl Launcher for Starter {
    async fn run(&self) -> Result<LaunchEnd, ProcessError> {
        match self {
            Self::Here(process) => process.run().await,
            Self::Unit => Ok(LaunchEnd::Elsewhere),
        }
    }

    async fn hold_sockets(&self, socket: &Path) {
        match self {
            Self::Here(process) => process.hold_sockets(socket).await,
            // The service manager does.
            Self::Unit => {}
        }
    }

    async fn keep_small(&self) -> Result<(), ProcessError> {
        match self {
            Self::Here(process) => process.keep_small().await,
            // The journal keeps itself small.
            Self::Unit => Ok(()),
        }
    }
}

/// A session of its own: no signal to our terminal or our group reaches it.
#[expect(unsafe_code, reason = "there is no safe way to a new session")]
fn own_session(command: &mut Command) {
    // SAFETY: between fork and exec only async-signal-safe calls are allowed; setsid(2) is one, and making an error of
    // its number allocates nothing.
    unsafe {
        command.pre_exec(|| rustix::process::setsid().map(drop).map_err(io::Error::from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_process_has_its_own_session_and_its_words_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("plane.log");
        let script = "read -r _ _ _ _ _ session _ < /proc/self/stat; echo session $session of $$; exit 7";
        let other = DetachedProcess {
            program: "/bin/sh".into(),
            arguments: ["-c", script].map(Into::into).to_vec(),
            output: output.clone(),
            held: Arc::default(),
        };
        let LaunchEnd::Status(status) = other.run().await.unwrap() else { panic!("not a process") };
        assert_eq!(status.code(), Some(7));
        let said = std::fs::read_to_string(output).unwrap();
        let words: Vec<&str> = said.split_whitespace().collect();
        assert_eq!(words.len(), 4, "{said}");
        assert_eq!(words[1], words[3], "the process leads its own session: {said}");
        let absent = DetachedProcess { program: "/nonexistent".into(), ..other };
        assert!(matches!(absent.run().await, Err(ProcessError::Io { doing: "start", .. })));
    }
}
