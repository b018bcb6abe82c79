//! Loads the programs into the kernel, and attaches them to a cgroup.

use std::fs::File;
use std::sync::Arc;

use aya::Ebpf;
use aya::programs::links::FdLink;
use aya::programs::{CgroupAttachMode, CgroupSkbAttachType, Program, ProgramError};

use super::DatapathError;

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
    loaded.map_err(|source| DatapathError::Program { name, source: Arc::new(source) })?;
    Ok(program)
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
