//! Runs the programs of e2fsprogs and util-linux.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Output, Stdio};

use mill_drivers_storage::volumes::{VolumeError, system};
use mill_drivers_system::files;

/// Bit of e2fsck's exit code: it has left errors (e2fsck(8)).
const ERRORS_LEFT: i32 = 4;

/// The offset of `s_free_inodes_count` (`struct ext4_super_block` in fs/ext4/ext4.h).
const FREE_INODES_AT: u64 = 1024 + 0x10;

/// Runs a program to its success, and returns its output.
pub(super) async fn run(
    program: &'static str,
    options: &[&str],
    paths: &[&Path],
) -> Result<String, VolumeError> {
    let output = output_of(program, options, paths, Stdio::null()).await?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(failure(program, paths, &output)),
    }
}

/// Runs e2fsck or resize2fs on an image that isn't mounted. The program inherits a lock on the image: if it outlives its daemon,
/// the next daemon waits for it.
pub(super) async fn rewrite(
    program: &'static str,
    options: &[&str],
    image: &Path,
) -> Result<(), VolumeError> {
    let file = File::open(image).map_err(system("open", image))?;
    let locked = files::off_thread(move || file.lock().map(|()| file)).await.flatten();
    let output = output_of(program, options, &[image], locked.map_err(system("lock", image))?.into()).await?;
    match (program, output.status.code()) {
        // With 1 and 2 it has repaired something.
        (_, Some(0)) | ("e2fsck", Some(1..=3)) => Ok(()),
        ("e2fsck", Some(code)) if code & ERRORS_LEFT != 0 => {
            Err(VolumeError::Damaged { image: image.to_owned() })
        }
        _ => Err(failure(program, &[image], &output)),
    }
}

/// Enlarges the ext4 of an image or device that isn't mounted.
pub(super) async fn enlarge(image: &Path) -> Result<(), VolumeError> {
    // This replays the journal, and checks all only if the kernel has noted errors.
    rewrite("e2fsck", &["-p"], image).await?;
    let mut free_inodes = [0; 4];
    let read = File::open(image).and_then(|file| file.read_exact_at(&mut free_inodes, FREE_INODES_AT));
    read.map_err(system("read", image))?;
    if u32::from_le_bytes(free_inodes) == 0 {
        // A full check would need an inode for `lost+found`, and would leave the file system marked as damaged.
        return rewrite("resize2fs", &["-f"], image).await;
    }
    rewrite("e2fsck", &["-f", "-p"], image).await?;
    rewrite("resize2fs", &[], image).await
}

async fn output_of(
    program: &'static str,
    options: &[&str],
    paths: &[&Path],
    input: Stdio,
) -> Result<Output, VolumeError> {
    let mut command = tokio::process::Command::new(program);
    // These programs aren't on every user's PATH.
    let search = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    command.args(options).args(paths).env("PATH", search).stdin(input);
    // A half-done enlargement can't be repaired by itself.
    command.kill_on_drop(program != "resize2fs");
    command.output().await.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => VolumeError::NotInstalled { program },
        _ => system("run a program on", first(paths))(error),
    })
}

fn failure(program: &'static str, paths: &[&Path], output: &Output) -> VolumeError {
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    VolumeError::Program { program, path: first(paths).to_owned(), said }
}

fn first<'a>(paths: &[&'a Path]) -> &'a Path {
    paths.first().copied().unwrap_or(Path::new(""))
}
