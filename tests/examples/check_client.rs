//! Checks that a built client sends working scripts and an intact package over SSH: `check_client PATH_OF_MILL`.
//!
//! The program copies itself into the client's `PATH` as `ssh`, and under that name answers as a new Debian server. It uses only the
//! standard library, so the release workflow builds it with `rustc` on each system.

use std::env::{self, consts::EXE_SUFFIX};
use std::error::Error;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::{fs, iter};

/// It has the bytes that a text mode would change.
const PACKAGE: &[u8] = b"!<arch>\n\r\n\x00\x1a\xff";

const FACTS: &str = "system=Linux\narchitecture=x86_64\nboot=1\nsystemd=yes\nformat=deb";

/// The server can't install anything, so it ends the command with this error.
const RECEIVED: &str = "the package has arrived intact";

fn main() -> Result<(), Box<dyn Error>> {
    let program = env::current_exe()?;
    let last = env::args().skip(1).next_back().ok_or("usage: check_client PATH_OF_MILL")?;
    if program.file_stem().is_some_and(|name| name == "ssh") {
        return answer(&last);
    }
    let directory = env::temp_dir().join(format!("mill-client-{}", process::id()));
    fs::create_dir(&directory)?;
    let result = check(&last, &program, &directory);
    fs::remove_dir_all(&directory)?;
    result
}

fn check(mill: &str, program: &Path, directory: &Path) -> Result<(), Box<dyn Error>> {
    let package = directory.join("mill.deb");
    fs::write(&package, PACKAGE)?;
    fs::copy(program, directory.join(format!("ssh{EXE_SUFFIX}")))?;
    let path = env::var_os("PATH").unwrap_or_default();
    let output = Command::new(mill)
        .args(["init", "root@server.invalid", "--from"])
        .arg(package)
        .env("PATH", env::join_paths(iter::once(directory.to_owned()).chain(env::split_paths(&path)))?)
        .env("XDG_CONFIG_HOME", directory)
        .output()?;
    if String::from_utf8_lossy(&output.stderr).contains(RECEIVED) {
        return Ok(writeln!(io::stdout(), "{RECEIVED}")?);
    }
    io::stderr().write_all(&output.stderr)?;
    Err("`mill init` didn't deliver the package".into())
}

/// `command` is the remote command line, which has the length of the script on stdin.
fn answer(command: &str) -> Result<(), Box<dyn Error>> {
    let Some(length) = command.split(' ').find_map(|word| word.strip_prefix("count=")) else { return Ok(()) };
    let mut input = vec![];
    io::stdin().read_to_end(&mut input)?;
    let (script, rest) = input.split_at_checked(length.parse()?).ok_or("the script is cut off")?;
    let script = str::from_utf8(script)?;
    check_syntax(script)?;

    writeln!(io::stdout(), "\n-- mill --")?;
    match rest {
        [] if script.contains("SSH_CONNECTION") => Ok(writeln!(io::stdout(), "192.0.2.1\nroot")?),
        [] => Ok(writeln!(io::stdout(), "{FACTS}")?),
        PACKAGE => Err(RECEIVED.into()),
        _ => Err("the package was changed on its way".into()),
    }
}

fn check_syntax(script: &str) -> Result<(), Box<dyn Error>> {
    // The shell of Git for Windows accepts CRLF.
    if script.contains('\r') {
        return Err("the script has a carriage return".into());
    }
    let mut shell = Command::new("sh").arg("-n").stdin(Stdio::piped()).spawn()?;
    shell.stdin.take().ok_or("the shell has no input")?.write_all(script.as_bytes())?;
    if shell.wait()?.success() { Ok(()) } else { Err("the script has a syntax error".into()) }
}
