//! Encodes and decodes the options of containers that came with level 12.

use std::collections::BTreeMap;

use mill_model::spec::{
    AnonymousVolume, ConfigFile, ContainerOptions, DeviceRequest, FileContent, FileEntry, Hook, Lifecycle,
    MountAccess, NetworkOptions, NodeMount, Propagation, Ulimit,
};
use mill_protos::v1 as pb;
use mill_protos::v1::node_mount::Access;

use super::read::{Malformed, each, text};
use super::{Wire as _, network};

/// `None` if all are as by default, so that the spec has the encoding and the hash of earlier levels.
pub(crate) fn further(options: &ContainerOptions) -> Option<pb::FurtherOptions> {
    let values = |all: &BTreeMap<String, String>| {
        all.clone().into_iter().map(|(name, value)| pb::NamedValue { name, value }).collect()
    };
    let ulimit = |(name, Ulimit { soft, hard })| pb::Ulimit { name, soft, hard };
    let entry = |FileEntry { name, content, executable, summary: _ }| pb::FileEntry {
        name,
        content: content.0.to_vec(),
        executable,
    };
    let file = |ConfigFile { path, from, entries, image }| pb::ConfigFile {
        path,
        from,
        image: image.map(|image| image.to_string()),
        entries: entries.into_iter().map(entry).collect(),
    };
    let device = |DeviceRequest { kind, count }| pb::DeviceRequest { kind, count };
    let anonymous = |AnonymousVolume { path, copy, size }| pb::AnonymousVolume {
        path,
        copy,
        size_bytes: size.map(|size| size.0),
    };
    let hook = |Hook { command, user, workdir, env }| pb::Hook { command, user, workdir, env: values(&env) };
    let message = pb::FurtherOptions {
        hostname: options.hostname.clone(),
        extra_hosts: values(&options.extra_hosts),
        ulimits: options.ulimits.clone().into_iter().map(ulimit).collect(),
        sysctls: values(&options.sysctls),
        groups: options.groups.clone(),
        pids: options.pids,
        tty: options.tty,
        stdin: options.stdin,
        init: options.init,
        privileged: options.privileged,
        metadata: options.metadata,
        keep_writes: options.keep_writes,
        anonymous_volumes: options.anonymous_volumes.iter().cloned().map(anonymous).collect(),
        files: options.files.iter().cloned().map(file).collect(),
        mounts: options.mounts.iter().cloned().map(mount_to_message).collect(),
        cdi_devices: options.cdi_devices.iter().cloned().map(device).collect(),
        network: (options.network != NetworkOptions::default()).then(|| options.network.wire()),
        docker_lifecycle: options.lifecycle == Lifecycle::Docker,
        max_restarts: options.max_restarts,
        generation: options.generation,
        preview: options.preview,
        builder: options.builder,
        lease: options.lease,
        sealed: options.sealed,
        apparmor: options.apparmor.clone(),
        log_bytes: options.log_size.map(|size| size.0),
        tmpfs: values(&options.tmpfs),
        host_pid: options.host_pid,
        host_ipc: options.host_ipc,
        post_start: options.post_start.iter().cloned().map(hook).collect(),
        pre_stop: options.pre_stop.iter().cloned().map(hook).collect(),
    };
    (message != pb::FurtherOptions::default()).then_some(message)
}

/// Returns these options, and all others as by default.
pub(super) fn with_further(message: pb::FurtherOptions) -> Result<ContainerOptions, Malformed> {
    let values = |all: Vec<pb::NamedValue>| all.into_iter().map(|one| (one.name, one.value)).collect();
    let ulimit = |pb::Ulimit { name, soft, hard }| (name, Ulimit { soft, hard });
    let entry = |pb::FileEntry { name, content, executable }| FileEntry {
        name,
        content: FileContent(content.into()),
        summary: None,
        executable,
    };
    let file = |pb::ConfigFile { path, from, entries, image }| {
        let image = image.map(|image| text(&image, "image")).transpose()?;
        Ok(ConfigFile { path, from, entries: entries.into_iter().map(entry).collect(), image })
    };
    let anonymous = |pb::AnonymousVolume { path, copy, size_bytes }| AnonymousVolume {
        path,
        copy,
        size: size_bytes.map(mill_model::Bytes),
    };
    let device = |pb::DeviceRequest { kind, count }| DeviceRequest { kind, count };
    let hook = |pb::Hook { command, user, workdir, env }| Hook { command, user, workdir, env: values(env) };
    Ok(ContainerOptions {
        hostname: message.hostname,
        extra_hosts: values(message.extra_hosts),
        ulimits: message.ulimits.into_iter().map(ulimit).collect(),
        sysctls: values(message.sysctls),
        groups: message.groups,
        pids: message.pids,
        tty: message.tty,
        stdin: message.stdin,
        init: message.init,
        privileged: message.privileged,
        metadata: message.metadata,
        keep_writes: message.keep_writes,
        anonymous_volumes: message.anonymous_volumes.into_iter().map(anonymous).collect(),
        files: each(message.files, file)?,
        mounts: each(message.mounts, mount)?,
        cdi_devices: message.cdi_devices.into_iter().map(device).collect(),
        network: message.network.map(network::read).transpose()?.unwrap_or_default(),
        lifecycle: if message.docker_lifecycle { Lifecycle::Docker } else { Lifecycle::Strict },
        max_restarts: message.max_restarts,
        generation: message.generation,
        preview: message.preview,
        builder: message.builder,
        lease: message.lease,
        sealed: message.sealed,
        apparmor: message.apparmor,
        log_size: message.log_bytes.map(mill_model::Bytes),
        tmpfs: values(message.tmpfs),
        host_pid: message.host_pid,
        host_ipc: message.host_ipc,
        post_start: message.post_start.into_iter().map(hook).collect(),
        pre_stop: message.pre_stop.into_iter().map(hook).collect(),
        ..ContainerOptions::default()
    })
}

fn mount_to_message(mount: NodeMount) -> pb::NodeMount {
    let NodeMount { source, path, read_only, access, volume, propagation } = mount;
    let access = match access {
        MountAccess::Allowed => None,
        MountAccess::Restricted => Some(Access::Restricted(pb::Empty {})),
        MountAccess::Granted { resolved } => Some(Access::Granted(resolved)),
    };
    let propagation = match propagation {
        Propagation::Private => pb::Propagation::Unspecified,
        Propagation::Slave => pb::Propagation::Slave,
        Propagation::Shared => pb::Propagation::Shared,
    };
    let volume = volume.map(|name| name.to_string());
    pb::NodeMount { source, path, read_only, access, volume, propagation: propagation.into() }
}

fn mount(message: pb::NodeMount) -> Result<NodeMount, Malformed> {
    let pb::NodeMount { source, path, read_only, access, volume, propagation } = message;
    let access = match access {
        None => MountAccess::Allowed,
        Some(Access::Restricted(_)) => MountAccess::Restricted,
        Some(Access::Granted(resolved)) => MountAccess::Granted { resolved },
    };
    let propagation = match pb::Propagation::try_from(propagation).map_err(|_| "mount propagation")? {
        pb::Propagation::Unspecified => Propagation::Private,
        pb::Propagation::Slave => Propagation::Slave,
        pb::Propagation::Shared => Propagation::Shared,
    };
    let volume = volume.map(|name| text(&name, "volume")).transpose()?;
    Ok(NodeMount { source, path, read_only, access, volume, propagation })
}
