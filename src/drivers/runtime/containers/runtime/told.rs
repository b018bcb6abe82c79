//! Reads the report of a container's first process when there is no program to run. This is the only way to detect
//! that for programs in volumes, for programs that the image's user may not execute, and for programs executed in a
//! running container.

use mill_init::{InitFailure, Kind};
use mill_model::{ExecError, ExecErrorKind};

use crate::containers::StartError;

/// Returns the start error for a program that can't be run.
pub(in crate::containers) fn start_error(command: &str, failed: InitFailure) -> StartError {
    match exec_error(failed) {
        Ok(reason) => StartError::NoSuchCommand { command: command.to_owned(), reason },
        Err(said) => StartError::Unprepared { said },
    }
}

/// Returns the reason for which a program can't be run.
///
/// # Errors
/// The process failed before it came to its program. What it said.
pub(super) fn exec_error(failed: InitFailure) -> Result<ExecError, String> {
    let kind = match failed.kind {
        Kind::Unprepared => return Err(failed.said),
        Kind::NotFound => return Ok(ExecError::not_found()),
        Kind::NotExecutable => ExecErrorKind::NotExecutable,
        Kind::Interpreter => ExecErrorKind::Interpreter,
        Kind::CarriageReturn => ExecErrorKind::CarriageReturn,
        Kind::NoInterpreter => ExecErrorKind::NoInterpreter,
        Kind::Machine => ExecErrorKind::Machine,
        Kind::Capability => ExecErrorKind::Capability,
        Kind::TooLarge => ExecErrorKind::TooLarge,
    };
    Ok(ExecError { kind, detail: failed.said })
}
