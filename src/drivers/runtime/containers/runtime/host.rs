//! Collects the properties of the node that a container's spec depends on.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use mill_drivers_system::cgroups::{CgroupError, Cgroups};
use rustix::process::{Resource, getrlimit};

use crate::cdi::Edits;
use crate::containers::oci::{Device, HostFacts};
use crate::containers::{Launch, StartError};

/// Bit of `CAP_SYS_RESOURCE`, with which limits can be raised.
const CAP_SYS_RESOURCE: u32 = 24;

/// Open files where the node doesn't say: the kernel's own default for its ceiling.
const NR_OPEN_DEFAULT: u64 = 1 << 20;

pub(super) fn facts(cgroups: &Cgroups) -> Result<HostFacts, CgroupError> {
    let capabilities = bounding(Path::new("/proc/self/status"))?;
    // runc has to raise the limit; a node whose Mill may not, say in a container, has what it has.
    let may_raise = capabilities >> CAP_SYS_RESOURCE & 1 == 1;
    let ceiling = match may_raise {
        true => {
            std::fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|text| text.trim().parse().ok())
        }
        false => getrlimit(Resource::Nofile).maximum,
    };
    let has_mount_setattr = has_mount_setattr();
    if !has_mount_setattr {
        tracing::warn!(
            "submounts of read-only mounts stay writable: mount_setattr needs Linux 5.12 or later"
        );
    }
    Ok(HostFacts {
        capabilities,
        open_files_max: ceiling.unwrap_or(NR_OPEN_DEFAULT),
        limits_swap: cgroups.limits_swap(),
        cgroup_parent: cgroups.parent().to_owned(),
        has_cgroup_namespace: cgroups.is_unified_alone(),
        has_mount_setattr,
    })
}

/// Probes for mount_setattr(2). The kernel's version doesn't show backports and seccomp filters.
fn has_mount_setattr() -> bool {
    let null = std::ptr::null::<u8>();
    // SAFETY: the call gets no memory and no valid descriptor. The kernel refuses its size of 0.
    #[expect(unsafe_code, reason = "rustix has no wrapper for this system call")]
    let result = unsafe { libc::syscall(libc::SYS_mount_setattr, -1, null, 0, null, 0_usize) };
    result == -1 && std::io::Error::last_os_error().raw_os_error() == Some(libc::EINVAL)
}

/// Capabilities that this process could ever give.
fn bounding(status: &Path) -> Result<u64, CgroupError> {
    let text = std::fs::read_to_string(status)
        .map_err(|source| CgroupError::Read { path: status.to_owned(), source: Arc::new(source) })?;
    let mask = text.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .ok_or_else(|| CgroupError::Malformed { path: status.to_owned() })
}

/// The devices of a launch: those that it names, or all of the node's if it is privileged, and those of its edits.
pub(super) fn devices(launch: &Launch, edits: &Edits) -> Result<Vec<Device>, StartError> {
    let mut devices: Vec<Device> =
        launch.options.devices.iter().map(|path| device(path)).collect::<Result<_, _>>()?;
    for node in &edits.device_nodes {
        let own = device(node.on_node())?;
        let (uid, gid) = (node.uid.unwrap_or(own.uid), node.gid.unwrap_or(own.gid));
        devices.push(Device {
            path: node.path.clone(),
            mode: node.file_mode.map_or(own.mode, |mode| mode & 0o7777),
            uid,
            gid,
            ..own
        });
    }
    if launch.options.privileged {
        all_devices(Path::new("/dev"), &mut devices);
    }
    Ok(devices)
}

/// Passes over links, and what each container has for itself.
fn all_devices(folder: &Path, devices: &mut Vec<Device>) {
    const OWN: [&str; 6] = ["/dev/console", "/dev/mqueue", "/dev/ptmx", "/dev/pts", "/dev/shm", "/dev/mill"];
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        match (path.to_str().filter(|path| !OWN.contains(path)), entry.file_type()) {
            (Some(_), Ok(kind)) if kind.is_dir() => all_devices(&path, devices),
            (Some(path), Ok(kind)) if !kind.is_symlink() => devices.extend(device(path)),
            _ => {}
        }
    }
}

fn device(path: &str) -> Result<Device, StartError> {
    let none = || StartError::NoSuchDevice { path: path.to_owned() };
    let metadata = std::fs::metadata(path).map_err(|_| none())?;
    let kind = metadata.file_type();
    if !kind.is_block_device() && !kind.is_char_device() {
        return Err(none());
    }
    Ok(Device {
        path: path.to_owned(),
        block: kind.is_block_device(),
        major: rustix::fs::major(metadata.rdev()),
        minor: rustix::fs::minor(metadata.rdev()),
        mode: metadata.mode() & 0o7777,
        uid: metadata.uid(),
        gid: metadata.gid(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_found_and_a_file_is_none() {
        let null = device("/dev/null").unwrap();
        assert_eq!((null.block, null.major, null.minor), (false, 1, 3));
        for bad in ["/dev/no-such-device", "/etc/passwd", "/dev"] {
            assert!(matches!(device(bad), Err(StartError::NoSuchDevice { path }) if path == bad), "{bad}");
        }
    }
}
