//! Runs shell scripts on other machines with the system's `ssh`.
//!
//! # Why
//! - **The system's `ssh`**, not a library: keys, agents, jump hosts and host key checks then work as they do for the user.
//! - **The script and its arguments are sent on stdin.** The remote command line is constant but for a length, so it means
//!   the same to every login shell, and shows nothing in `ps` or in sudo's log.

mod destination;
mod tunnel;

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use mill_model::SecretBox;
use tempfile::TempDir;
use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::ChildStdin;

pub use self::destination::{Destination, DestinationError};
pub use self::tunnel::Tunnel;

/// A script prints this line first. Everything before it comes from the user's shell profile.
const MARKER: &str = "-- mill --";

/// The exit code of `ssh` for its own errors (ssh(1)).
const SSH_FAILED: i32 = 255;

/// A connection ends after half a minute without an answer. The user's configuration for interactive logins must
/// not add a terminal, a command or port forwardings.
const OPTIONS: [&str; 6] = [
    "-T",
    "-oConnectTimeout=20",
    "-oServerAliveInterval=10",
    "-oServerAliveCountMax=3",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
];

/// One login serves all scripts, so that a password or a hardware key is needed once. If Mill is killed, the connection
/// closes after its idle time.
const SHARING: [&str; 2] = ["-oControlMaster=auto", "-oControlPersist=5m"];

/// macOS allows 104 bytes for a socket's path, and `ssh` adds 17 while it creates the socket.
const SOCKET_PATH_BYTES_MAX: usize = 86;

/// Far above the JSON status of the largest cluster.
const OUTPUT_BYTES_MAX: u64 = 64 << 20;

/// The way in which scripts get root's rights.
#[derive(Debug, Clone)]
pub enum Elevation {
    None,
    Sudo,
    SudoWithPassword(SecretBox<Vec<u8>>),
}

/// The standard input of a script.
#[derive(Debug, Clone, Copy)]
pub enum Input<'a> {
    Nothing,
    Text(&'a str),
    File(&'a Path),
}

/// The result of a script that ran to its end.
#[derive(Debug)]
pub struct Output {
    pub succeeded: bool,
    pub stdout: String,
    pub stderr: String,
}

#[derive(Debug, Error)]
pub enum SshError {
    #[error("`ssh` can't be run")]
    Program(#[source] io::Error),
    #[error("no file can be created in {}", std::env::temp_dir().display())]
    TemporaryFile(#[source] io::Error),
    #[error("the login failed")]
    Login { output: String },
    /// The account or sudo doesn't allow it.
    #[error("the login succeeded, but no command could be run")]
    NotStarted { output: String },
    /// The script may still be running.
    #[error("the connection was lost")]
    Lost { output: String },
}

/// A connection to one machine. It is opened on demand, and again after it was lost.
#[derive(Debug)]
pub struct Session {
    destination: Destination,
    pub elevation: Elevation,
    /// Holds the socket of the shared connection.
    directory: Option<TempDir>,
}

impl Session {
    pub fn new(destination: Destination) -> Self {
        // OpenSSH for Windows can't share connections.
        let directory = cfg!(unix).then(|| tempfile::Builder::new().prefix("mill-").tempdir().ok()).flatten();
        Self { destination, elevation: Elevation::None, directory }
    }

    pub const fn destination(&self) -> &Destination {
        &self.destination
    }

    /// Returns the host name or address that the SSH configuration gives for the destination.
    pub async fn host_name(&self) -> String {
        let settings = self.settings().await;
        let name = settings.lines().find_map(|line| line.strip_prefix("hostname "));
        name.unwrap_or(self.destination.host()).to_owned()
    }

    /// Returns true if the connection passes a jump host or another proxy, which may resolve the host name differently.
    pub async fn is_proxied(&self) -> bool {
        self.settings()
            .await
            .lines()
            .any(|line| line.starts_with("proxyjump ") || line.starts_with("proxycommand "))
    }

    async fn settings(&self) -> String {
        let mut command = tokio::process::Command::from(self.command(&["-G"]));
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
        output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    }

    /// Opens the shared connection with the user's terminal as stderr, where `ssh` asks for the touch of a hardware key,
    /// and a server may show a URL to visit.
    pub async fn log_in_on_terminal(&self) -> Result<(), SshError> {
        let mut command = tokio::process::Command::from(self.command(&SHARING));
        let status =
            command.arg("exit").stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).status().await;
        match status.map_err(SshError::Program)?.code() {
            None | Some(SSH_FAILED) => Err(SshError::Login { output: String::new() }),
            Some(_) => Ok(()),
        }
    }

    /// Runs a script for `sh`, with `args` as its positional parameters.
    pub async fn run(&self, script: &str, args: &[&str], input: Input<'_>) -> Result<Output, SshError> {
        let script = frame(script, args).map_err(SshError::Program)?;
        let mut command = self.command(&SHARING);
        command.arg(remote_command(&self.elevation, script.len()));
        let mut head = SecretBox::new(vec![]);
        if let Elevation::SudoWithPassword(password) = &self.elevation {
            head = SecretBox::new([password.expose().as_slice(), b"\n"].concat());
        }
        let errors = tempfile::tempfile().map_err(SshError::TemporaryFile)?;
        let (code, stdout, stderr) = exchange(command, errors, [head.expose(), script.as_bytes()], input)
            .await
            .map_err(SshError::Program)?;
        classify(code, &stdout, stderr)
    }

    /// Closes the shared connection. The next script opens another.
    pub fn disconnect(&self) {
        if self.socket().is_some_and(|socket| socket.exists()) {
            let mut command = self.command(&["-Oexit"]);
            // A connection that stays closes after its idle time.
            let _ = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        }
    }

    fn socket(&self) -> Option<PathBuf> {
        usable_socket(self.directory.as_ref()?.path().join("ssh"))
    }

    fn command(&self, options: &[&str]) -> Command {
        command(&self.destination, self.socket(), options)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.disconnect();
    }
}

fn usable_socket(path: PathBuf) -> Option<PathBuf> {
    // `ssh` expands `%` and `$` in it.
    let is_usable =
        path.to_str().is_some_and(|text| text.len() <= SOCKET_PATH_BYTES_MAX && !text.contains(['%', '$']));
    (cfg!(unix) && is_usable).then_some(path)
}

fn command(destination: &Destination, socket: Option<PathBuf>, options: &[&str]) -> Command {
    let mut command = Command::new("ssh");
    command.args(OPTIONS).args(options).arg("-S").arg(socket.unwrap_or_else(|| "none".into()));
    command.args(destination.arguments());
    command
}

/// Wraps a script in braces, so that none of it runs if it is cut off.
fn frame(script: &str, args: &[&str]) -> io::Result<String> {
    // An editor on Windows may have saved an embedded script with CRLF.
    let script = script.replace("\r\n", "\n");
    let args = shlex::try_join(args.iter().copied()).map_err(io::Error::other)?;
    Ok(format!(
        "{{\nprintf '\\n%s\\n' '{MARKER}'\nexport PATH=\"/usr/sbin:/usr/bin:/sbin:/bin:$PATH\" LC_ALL=C\nset -- {args}\n{script}\n}}"
    ))
}

/// `dd` reads exactly the script, and leaves the rest of stdin to it. sudo does the same with its password.
fn remote_command(elevation: &Elevation, script_bytes: usize) -> String {
    let sudo = match elevation {
        Elevation::None => "",
        Elevation::Sudo => "sudo -n -H ",
        // Without `-k`, cached credentials would leave the password unread, and it would run as the script.
        Elevation::SudoWithPassword(_) => "sudo -k -S -H -p '' ",
    };
    format!("{sudo}sh -c 'eval \"$(dd bs=1 count={script_bytes} 2>/dev/null)\"'")
}

/// Runs a command to its end. Returns its exit code, stdout and stderr.
///
/// stderr goes to the file `errors`. A jump host's `ssh` outlives the command and keeps it open, so a pipe would have no end.
async fn exchange(
    command: Command,
    mut errors: File,
    head: [&[u8]; 2],
    input: Input<'_>,
) -> io::Result<(Option<i32>, String, String)> {
    let file = match input {
        Input::File(path) => Some(tokio::fs::File::from_std(File::open(path)?)),
        Input::Nothing | Input::Text(_) => None,
    };
    let mut command = tokio::process::Command::from(command);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.try_clone()?);
    let mut child = command.kill_on_drop(true).spawn()?;
    let (stdin, stdout) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    let send = async |mut stdin: ChildStdin| {
        let text = if let Input::Text(text) = input { text } else { "" };
        for part in head.into_iter().chain([text.as_bytes()]) {
            stdin.write_all(part).await?;
        }
        match file {
            Some(mut file) => tokio::io::copy(&mut file, &mut stdin).await.map(drop),
            None => stdin.flush().await,
        }
    };
    let receive = async {
        let mut bytes = vec![];
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await.map(|_| bytes)
    };
    // A write fails if the command ends early, and its own error says more.
    let (_, output) = tokio::join!(send(stdin), receive);
    let code = child.wait().await?.code();
    let mut stderr = vec![];
    errors.rewind()?;
    errors.take(OUTPUT_BYTES_MAX).read_to_end(&mut stderr)?;
    Ok((code, String::from_utf8_lossy(&output?).into_owned(), String::from_utf8_lossy(&stderr).into_owned()))
}

fn classify(code: Option<i32>, stdout: &str, stderr: String) -> Result<Output, SshError> {
    let is_of_ssh = code.is_none_or(|code| code == SSH_FAILED);
    match (stdout.split_once(&format!("\n{MARKER}\n")), is_of_ssh) {
        (Some((_, stdout)), false) => {
            Ok(Output { succeeded: code == Some(0), stdout: stdout.to_owned(), stderr })
        }
        (Some(_), true) => Err(SshError::Lost { output: stderr }),
        (None, true) => Err(SshError::Login { output: stderr }),
        (None, false) => Err(SshError::NotStarted { output: format!("{stdout}{stderr}") }),
    }
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the remote command line here, after a noisy shell profile.
    async fn run_here(script: &str, bytes_lost: usize, input: Input<'_>) -> Result<Output, SshError> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("printf Welcome; {}", remote_command(&Elevation::None, script.len())));
        let sent = &script.as_bytes()[..script.len() - bytes_lost];
        let (code, stdout, stderr) =
            exchange(command, tempfile::tempfile().unwrap(), [b"", sent], input).await.unwrap();
        classify(code, &stdout, stderr)
    }

    #[tokio::test]
    async fn script_gets_its_arguments_and_its_input_unchanged() {
        let args = ["it's $(id)", "a\n\"b\" \\ ü", ""];
        let script = frame("printf '[%s]' \"$@\"; cat; echo no >&2; exit 3", &args).unwrap();
        let output = run_here(&script, 0, Input::Text("rest")).await.unwrap();
        assert_eq!(output.stdout, format!("[{}]rest", args.join("][")));
        assert_eq!((output.succeeded, output.stderr.as_str()), (false, "no\n"));
    }

    #[tokio::test]
    async fn script_with_crlf_runs() {
        let script = frame("if true; then\r\necho one\r\nfi\r\n", &[]).unwrap();
        assert_eq!(run_here(&script, 0, Input::Nothing).await.unwrap().stdout, "one\n");
    }

    #[tokio::test]
    async fn script_that_is_cut_off_does_not_start() {
        let script = frame("echo one\necho two", &[]).unwrap();
        let error = run_here(&script, 6, Input::Nothing).await.unwrap_err();
        assert!(matches!(&error, SshError::NotStarted { output } if !output.contains("one\n")), "{error:?}");
    }
}
