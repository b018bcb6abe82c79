//! Reasons for which a program can't be run.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::advice::Advice;

/// Reason for which a program can't be run.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize, JsonSchema)]
#[error("{detail}")]
pub struct ExecError {
    /// Kind of the reason.
    pub kind: ExecErrorKind,
    /// What is wrong, in a sentence that doesn't name the program.
    pub detail: String,
}

/// Kinds of reasons for which a program can't be run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExecErrorKind {
    /// Neither the config nor the image names a program.
    Unnamed,
    /// The image has no such file.
    NotFound,
    /// Its user may not execute the file, or it is a directory.
    NotExecutable,
    /// The interpreter of a script or the loader of a binary is missing.
    Interpreter,
    /// The first line of a script ends in a carriage return.
    CarriageReturn,
    /// The first line of a script doesn't begin with `#!`.
    NoInterpreter,
    /// The file is no program for this kind of machine.
    Machine,
    /// The file has capabilities that the container lacks.
    Capability,
    /// An argument or a variable is too large, or all of them together are.
    TooLarge,
}

crate::every!(
    ExecErrorKind: Unnamed, NotFound, NotExecutable, Interpreter, CarriageReturn, NoInterpreter, Machine, Capability,
    TooLarge
);

impl ExecError {
    pub fn not_found() -> Self {
        Self { kind: ExecErrorKind::NotFound, detail: "the image has no such file".to_owned() }
    }
}

impl ExecErrorKind {
    /// Its word in `reason.kind` of a failure in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unnamed => "unnamed",
            Self::NotFound => "not_found",
            Self::NotExecutable => "not_executable",
            Self::Interpreter => "interpreter",
            Self::CarriageReturn => "carriage_return",
            Self::NoInterpreter => "no_interpreter",
            Self::Machine => "machine",
            Self::Capability => "capability",
            Self::TooLarge => "too_large",
        }
    }

    /// Returns the meaning of the reason, and advice for the user.
    pub const fn advice(self) -> Advice {
        match self {
            Self::Unnamed => Advice::mend(
                "neither the config nor the image names a program to run",
                "set `command`, or set CMD or ENTRYPOINT in the image",
            ),
            Self::NotFound => Advice::mend(
                "the image has no such program",
                "check `command` and `entrypoint` against the image",
            ),
            Self::NotExecutable => Advice::mend(
                "the file isn't executable by the container's user, or is a directory",
                "make the file executable when you build the image: `chmod +x`",
            ),
            Self::Interpreter => Advice::mend(
                "a script's interpreter or a binary's loader is missing",
                "add the interpreter or loader to the image, or change the program: another `#!` line, another C \
                 library, or a static binary",
            ),
            Self::CarriageReturn => Advice::mend(
                "the script's first line ends in a carriage return, which Linux reads as part of the interpreter's \
                 name",
                "save the file with Unix line endings (`dos2unix`), and rebuild the image",
            ),
            Self::NoInterpreter => Advice::mend(
                "the script has no `#!` line",
                "start the script with `#!/bin/sh`, or run it through a shell in `command`",
            ),
            Self::Machine => Advice::mend(
                "the file isn't an executable for the node's CPU architecture",
                "build the image for the node's architecture: `docker build --platform linux/amd64`, or `linux/arm64`",
            ),
            Self::Capability => Advice::mend(
                "the executable has file capabilities that the container lacks, so Linux refuses to run it",
                "add the capabilities with `cap-add` in the config or `--cap-add` with `mill run`, or remove them \
                 from the file: `setcap -r`",
            ),
            Self::TooLarge => Advice::mend(
                "the arguments or environment variables exceed Linux's size limits",
                "put large values into files",
            ),
        }
    }
}
