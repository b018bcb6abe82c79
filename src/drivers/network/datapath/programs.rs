//! Loads the programs into the kernel, and attaches them to a cgroup.

use std::fs::File;
use std::sync::Arc;

use aya::Ebpf;
use aya::programs::links::FdLink;
use aya::programs::{CgroupAttachMode, CgroupSkbAttachType, Program, ProgramError};
use tracing::debug;

use super::DatapathError;

/// The beginnings of the lines with which the verifier ends its log (`print_verification_stats` in kernel/bpf/verifier.c).
const STATISTICS: [&str; 3] = ["verification time ", "stack depth ", "processed "];

/// Loads a program.
pub(super) fn loaded<'a>(object: &'a mut Ebpf, name: &'static str) -> Result<&'a mut Program, DatapathError> {
    let program = object.program_mut(name).ok_or(DatapathError::Missing { name })?;
    let loaded = match program {
        Program::CgroupSockAddr(program) => program.load(),
        Program::SockOps(program) => program.load(),
        Program::CgroupSkb(program) => program.load(),
        Program::SchedClassifier(program) => program.load(),
        _ => return Err(DatapathError::Missing { name }),
    };
    match loaded {
        Ok(()) => Ok(program),
        Err(ProgramError::LoadError { io_error, verifier_log })
            if let Some(conclusion) = conclusion(&verifier_log.to_string()) =>
        {
            debug!(program = name, log = %verifier_log, "the verifier has rejected a BPF program");
            Err(DatapathError::Verifier {
                name,
                conclusion: conclusion.to_owned(),
                source: Arc::new(io_error),
            })
        }
        Err(source) => Err(DatapathError::Program { name, source: Arc::new(source) }),
    }
}

/// Loads a program and attaches it beside whatever is attached there.
pub(super) fn attached(
    object: &mut Ebpf,
    name: &'static str,
    cgroup: &File,
) -> Result<FdLink, DatapathError> {
    let failed = |source: ProgramError| DatapathError::Program { name, source: Arc::new(source) };
    // A kernel that has no such links (before 5.7) leaves nothing that could be pinned.
    let too_old = |_| failed(ProgramError::NotAttached);
    // Of links the kernel takes no other mode: each stands beside what is there.
    let beside = CgroupAttachMode::Single;
    match loaded(object, name)? {
        Program::CgroupSockAddr(program) => {
            let id = program.attach(cgroup, beside).map_err(failed)?;
            FdLink::try_from(program.take_link(id).map_err(failed)?).map_err(too_old)
        }
        Program::CgroupSkb(program) => {
            let id = program.attach(cgroup, CgroupSkbAttachType::Ingress, beside).map_err(failed)?;
            FdLink::try_from(program.take_link(id).map_err(failed)?).map_err(too_old)
        }
        Program::SockOps(program) => {
            let id = program.attach(cgroup, beside).map_err(failed)?;
            FdLink::try_from(program.take_link(id).map_err(failed)?).map_err(too_old)
        }
        _ => Err(DatapathError::Missing { name }),
    }
}

/// Returns the line of the verifier's log that says why it stopped.
fn conclusion(log: &str) -> Option<&str> {
    log.lines().rfind(|line| !line.is_empty() && !STATISTICS.iter().any(|start| line.starts_with(start)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conclusion_of_the_verifier_is_the_line_before_its_statistics() {
        let log = "0: (b7) r5 = 6\ninvalid return type 8\nverification time 148620 usec\nstack depth 224\nprocessed 27359 insns\n";
        assert_eq!(conclusion(log), Some("invalid return type 8"));
        assert_eq!(conclusion(""), None);
    }
}
