//! Exit codes: one enum, documented in `--help-all` and docs/reference/cli.md.

use std::process::ExitCode;

use mill_api::Code;
use mill_api::client::ClientError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Ok,
    /// It was tried and failed.
    Failed,
    /// The command line or a config file is wrong; nothing was tried.
    Usage,
    /// No daemon or cluster could be asked, or none answered.
    Unreachable,
    /// The cluster was asked and said no.
    Refused,
    /// Interrupted by the user; what was begun goes on.
    Interrupted,
    /// As a program ended that was run in a container.
    Program(u8),
}

pub(crate) const HELP: &str = "\
Exit codes:
  0    success
  1    the operation failed, for example a deploy was rolled back or a check failed
  2    invalid command line or config file; nothing was attempted
  3    the daemon or cluster is unreachable
  4    the cluster rejected the request: access denied, conflict or not found
  130  interrupted; operations already started continue

`mill exec`, `mill run` and `mill spawn --wait` return the exit code of the container's
command: 126 and 127 as in a shell, and 128 + n for signal n. `mill run` and
`mill spawn --wait` also return 124 on a timeout, 137 when out of memory, 143 when the task
was killed, and 125 for any failure of Mill itself.";

impl Exit {
    /// The number that the process ends with.
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Unreachable => 3,
            Self::Refused => 4,
            Self::Interrupted => 130,
            Self::Program(code) => code,
        }
    }

    /// Returns the exit code of a command whose request failed.
    pub(crate) fn of(error: &ClientError) -> Self {
        match error {
            ClientError::Refused(refused) => match refused.code {
                Code::BadRequest | Code::BadMethod | Code::BadConfig | Code::TooLarge => Self::Usage,
                // The file may be right: it was tried, and a registry said no.
                Code::NoImage | Code::Crashed | Code::Unknown => Self::Failed,
                _ if error.is_unreachable() => Self::Unreachable,
                _ => Self::Refused,
            },
            ClientError::Untrusted { .. } | ClientError::Clock { .. } => Self::Refused,
            ClientError::NotTls { .. } => Self::Unreachable,
            _ if error.is_unreachable() => Self::Unreachable,
            _ => Self::Failed,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use mill_api::ApiError;

    use super::*;

    #[test]
    fn every_refusal_has_its_exit_code() {
        for (code, exit) in [
            (Code::BadRequest, Exit::Usage),
            (Code::BadConfig, Exit::Usage),
            (Code::NoImage, Exit::Failed),
            (Code::TooLarge, Exit::Usage),
            (Code::Unauthorized, Exit::Refused),
            (Code::Forbidden, Exit::Refused),
            (Code::NotFound, Exit::Refused),
            (Code::Ambiguous, Exit::Refused),
            (Code::Conflict, Exit::Refused),
            (Code::DataAtRisk, Exit::Refused),
            (Code::Unplaceable, Exit::Refused),
            (Code::NotYet, Exit::Refused),
            (Code::Overloaded, Exit::Unreachable),
            (Code::Unavailable, Exit::Unreachable),
            (Code::Deadline, Exit::Unreachable),
            (Code::Crashed, Exit::Failed),
        ] {
            let error = ClientError::Refused(Box::new(ApiError::new(code, "no")));
            assert_eq!(Exit::of(&error), exit, "{code:?}");
        }
    }

    #[test]
    fn the_help_names_every_code() {
        for exit in [Exit::Ok, Exit::Failed, Exit::Usage, Exit::Unreachable, Exit::Refused, Exit::Interrupted]
        {
            let number = format!("\n  {:<3}  ", exit.code());
            assert!(HELP.contains(&number), "{exit:?}");
        }
    }
}
