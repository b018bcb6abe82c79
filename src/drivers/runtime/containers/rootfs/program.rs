//! Checks that the image has the program to run, and the files that this program needs in turn.

use mill_init::{InitFailure, Kind, program_file};
use rustix::io::Errno;

use super::RootfsQuery;
use super::files::{Files, is_file};

/// Scripts run by scripts: the kernel follows five.
const INTERPRETERS_MAX: u32 = 5;

/// Finds the program as `mill-init` and the kernel will.
pub(super) fn check(files: &Files, question: &RootfsQuery) -> Result<(), InitFailure> {
    let program = &question.program;
    if program.contains('/') {
        return runnable(files, &absolute(&question.workdir, program));
    }
    let mut found = InitFailure::not_found();
    for directory in question.path.split(':') {
        let candidate = format!("{}/{program}", absolute(&question.workdir, directory));
        match executable(files, &candidate) {
            Ok(()) => return interpreters(files, &candidate),
            // As a shell does: one that may not be executed is passed over, and named if there is no other.
            Err(failed) if failed.kind == Kind::NotFound => {}
            Err(other) => found = other,
        }
    }
    Err(found)
}

fn absolute(workdir: &str, path: &str) -> String {
    match path.starts_with('/') {
        true => path.to_owned(),
        false => format!("{}/{path}", workdir.trim_end_matches('/')),
    }
}

fn runnable(files: &Files, path: &str) -> Result<(), InitFailure> {
    executable(files, path)?;
    interpreters(files, path)
}

/// Checks that the path is a file that at least one user may execute.
fn executable(files: &Files, path: &str) -> Result<(), InitFailure> {
    match files.stat(path) {
        Ok(stat) if is_file(&stat) && stat.st_mode & 0o111 != 0 => Ok(()),
        Ok(_) => Err(InitFailure::not_executable()),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG) => Err(InitFailure::not_found()),
        // Whatever this is, who executes it will say it better.
        Err(_) => Ok(()),
    }
}

/// Checks that the program's dependencies exist: a script's interpreter, a binary's loader. What else may be wrong with
/// the file is the kernel's to say: it may have an emulator for what isn't made for this machine.
fn interpreters(files: &Files, path: &str) -> Result<(), InitFailure> {
    let mut path = path.to_owned();
    for _ in 0..INTERPRETERS_MAX {
        let Ok(head) = files.head(&path, program_file::HEAD_BYTES) else { return Ok(()) };
        let Some(interpreter) = program_file::interpreter(&head)? else { return Ok(()) };
        if executable(files, &interpreter).is_err() {
            return Err(program_file::lacks(&interpreter));
        }
        path = interpreter;
    }
    Ok(())
}
