//! Orders for a fake container.

use std::time::Duration;

use mill_model::Bytes;

use crate::containers::ExecOutcome;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    /// It ends by itself after this, with this code.
    pub ends: Option<(Duration, u8)>,
    /// After a signal that asks it to stop it ends within this, with code 0; `None`: it ignores the signal.
    pub obeys_after: Option<Duration>,
    /// Result of executing a program in the container (a health check).
    pub exec: ExecOutcome,
    /// Run time of such a program.
    pub exec_takes: Duration,
    /// It is killed for memory when it ends.
    pub out_of_memory: bool,
    /// Thousandths of a core that it uses, all the time. Of its memory it uses half.
    pub cpu_millis: u32,
    /// Disk space that it takes.
    pub disk: Bytes,
    /// Programs that can't be executed in it.
    pub lacks: Vec<String>,
}

impl Default for Script {
    /// Runs until it is told to stop, and obeys at once.
    fn default() -> Self {
        Self {
            ends: None,
            obeys_after: Some(Duration::ZERO),
            exec: ExecOutcome { code: 0, output: String::new() },
            exec_takes: Duration::ZERO,
            out_of_memory: false,
            cpu_millis: 0,
            disk: Bytes(0),
            lacks: vec![],
        }
    }
}
