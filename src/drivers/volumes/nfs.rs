//! Mounts directories of NFS servers, each for one alloc, at `ALLOC/VOLUME.nfs`.
//!
//! # Why
//! - **Mounts are `hard`.** While the server is away, programs wait and lose nothing. `soft` can corrupt data (nfs(5)).
//! - **Nothing here looks into a mount.** Even stat(2) would wait for the server. The mount table says what is mounted, and a
//!   connection of its own whether the server answers.
//! - **mount.nfs does the mounting.** It finds the newest version that both sides have, and unlike mount(2) it can be killed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mill_drivers_storage::volumes::{VolumeError, system};
use mill_drivers_system::mounts;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::programs::run;

pub(super) const EXTENSION: &str = "nfs";

const PORT: u16 = 2049;

/// With `retry=0` it fails at once, and the alloc's own pauses apply.
const OPTIONS: &str = "hard,fg,retry=0,nodev,nosuid";

/// A call of the procedure NULL of NFS 4 without credentials, behind its record mark (RFC 5531 §9, §11). A server of
/// another version answers it with a refusal.
const NULL_CALL: [u32; 11] = [0x8000_0028, 1, 0, 2, 100_003, 4, 0, 0, 0, 0, 0];

pub(super) async fn mount(export: &str, point: &Path) -> Result<(), VolumeError> {
    let table = mounts::all().map_err(system("read", Path::new(mounts::TABLE)))?;
    let resolved = mounts::resolved_place(point);
    if table.iter().any(|mount| mount.point == resolved) {
        return Ok(());
    }
    std::fs::create_dir_all(point).map_err(system("create", point))?;
    match run("mount.nfs", &["-o", OPTIONS], &[Path::new(export), point]).await {
        Err(VolumeError::NotInstalled { .. }) => Err(VolumeError::NoNfsClient),
        mounted => mounted.map(drop),
    }
}

pub(super) async fn ping(server: &str) -> Result<(), VolumeError> {
    let ask = async {
        let mut stream = TcpStream::connect(format!("{server}:{PORT}")).await?;
        stream.write_all(NULL_CALL.map(u32::to_be_bytes).as_flattened()).await?;
        stream.read_u32().await.map(drop)
    };
    ask.await.map_err(|source: io::Error| VolumeError::ServerAway {
        server: server.to_owned(),
        source: Arc::new(source),
    })
}

/// Unmounts the exports in an alloc's directory, and removes their mount points. After that nothing leads to a server's files.
pub(super) fn unmount_all(directory: &Path) -> Result<(), VolumeError> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    for point in entries.filter(|path: &PathBuf| path.extension().is_some_and(|kind| kind == EXTENSION)) {
        loop {
            match unmount(&point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
                Ok(()) => {}
                Err(Errno::INVAL | Errno::NOENT) => break,
                Err(errno) => return Err(system("unmount", &point)(errno.into())),
            }
        }
        mill_drivers_system::files::unless_gone(std::fs::remove_dir(&point))
            .map_err(system("remove", &point))?;
    }
    Ok(())
}
