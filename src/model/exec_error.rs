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
                "name one with `command`, or in the image with CMD or ENTRYPOINT",
            ),
            Self::NotFound => Advice::mend(
                "the image has no such program",
                "check `command` and `entrypoint` against the image",
            ),
            Self::NotExecutable => Advice::mend(
                "the file may not be executed by the container's user, or it is a directory",
                "make it executable where the image is built: `chmod +x`",
            ),
            Self::Interpreter => Advice::mend(
                "a script's interpreter or a binary's loader is missing",
                "add it to the image, or build the program for what the image has: another `#!` line, another C \
                 library, a static binary",
            ),
            Self::CarriageReturn => Advice::mend(
                "the first line of a script ends in a carriage return, which belongs to the interpreter's name for \
                 Linux",
                "save the file with the line ends of Unix (`dos2unix`), and build the image again",
            ),
            Self::NoInterpreter => Advice::mend(
                "the file is a text that doesn't say which program interprets it",
                "begin it with `#!/bin/sh`, or name the shell before it in `command`",
            ),
            Self::Machine => Advice::mend(
                "the file is no program for this kind of machine",
                "build the image for the kind of machine that the node is: `docker build --platform linux/amd64`, or `linux/arm64`",
            ),
            Self::Capability => Advice::mend(
                "the program's file has capabilities that the container lacks, so Linux doesn't run it",
                "give them to the container: `cap-add` in the config, `--cap-add` with `mill run`; or take them from the \
                 file: `setcap -r`",
            ),
            Self::TooLarge => Advice::mend(
                "an argument or a variable is larger than Linux allows, or all of them together are",
                "put large values into files",
            ),
        }
    }
}
