//! The programs for the kernel: built where there is a clang, and compared with what is committed beside their source.
//!
//! Who only builds Mill needs no clang: the object is committed. That it is the source's is checked everywhere, by a
//! fingerprint; that a build comes to the same, byte by byte, where there is the clang that made it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::shell::{CommandError, PathContext as _, Shell, say};
use crate::workspace::Workspace;

/// Folder and files of the BPF source.
const FOLDER: &str = "src/drivers/network/datapath";
const SOURCES: [&str; 6] = ["mill.bpf.c", "network.bpf.c", "bpf.h", "shared.h", "packet.h", "flows.h"];
const OBJECTS: [&str; 2] = ["mill.bpf.o", "network.bpf.o"];

/// Beside the object: the sources' fingerprint, and which clang.
const BUILT: &str = "mill.bpf.built";

/// Second version of the instructions, which Linux has had since 4.14; names of files as they are here, so that the same
/// comes of every folder.
const FLAGS: [&str; 10] = [
    "-O2",
    "-g",
    "-target",
    "bpf",
    "-mcpu=v2",
    "-Wall",
    "-Wextra",
    "-Werror",
    "-fdebug-compilation-dir=.",
    "-c",
];

/// Builds the objects in their place.
pub(crate) fn build(house: &Workspace) -> Result<(), CommandError> {
    let folder = house.top.join(FOLDER);
    OBJECTS.into_iter().try_for_each(|object| compile(&folder, object, &folder))?;
    let built = folder.join(BUILT);
    fs::write(&built, format!("{}\n{}\n", fingerprint(&folder)?, clang()?)).about(&built)
}

/// Compares what is committed with its source; how many comparisons there were.
pub(crate) fn check(house: &Workspace) -> Result<usize, CommandError> {
    let folder = house.top.join(FOLDER);
    let built = folder.join(BUILT);
    let noted = fs::read_to_string(&built).about(&built)?;
    let mut noted = noted.lines();
    let (wanted, made_by) = (noted.next().unwrap_or_default(), noted.next().unwrap_or_default());
    let now = fingerprint(&folder)?;
    if now != wanted {
        return Err(CommandError::Unexpected {
            what: "an object built from its source: `cargo xtask bpf` builds it",
            seen: format!("sources {now}, object of {wanted}"),
        });
    }
    match clang() {
        Ok(here) if here == made_by => {}
        Ok(here) => {
            say(&format!("not built again: made by {made_by}, here is {here}"));
            return Ok(1);
        }
        Err(_) => {
            say(&format!("not built again: there is no clang here; made by {made_by}"));
            return Ok(1);
        }
    }
    for name in OBJECTS {
        compile(&folder, name, &house.target)?;
        let again = house.target.join(name);
        let committed = folder.join(name);
        if fs::read(&again).about(&again)? != fs::read(&committed).about(&committed)? {
            return Err(CommandError::Unexpected {
                what: "the committed object to be what its source comes to",
                seen: format!("{} differs", again.display()),
            });
        }
    }
    Ok(1 + OBJECTS.len())
}

fn compile(folder: &Path, object: &str, into: &Path) -> Result<(), CommandError> {
    let source = Path::new(object).with_extension("c").display().to_string();
    let to = into.join(object).display().to_string();
    Shell::new("clang").within(folder).args(FLAGS).args([&source, "-o", &to]).run()?;
    // What debuggers want of it; what the kernel wants (BTF) stays.
    Shell::new("llvm-strip").args(["-g", &to]).run()
}

/// `Debian clang version 14.0.6`
fn clang() -> Result<String, CommandError> {
    let said = Shell::new("clang").args(["--version"]).read()?;
    Ok(said.lines().next().unwrap_or_default().to_owned())
}

/// FNV-1a over the sources.
fn fingerprint(folder: &Path) -> Result<String, CommandError> {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for path in SOURCES.map(|name| -> PathBuf { folder.join(name) }) {
        for byte in fs::read(&path).about(&path)? {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
    }
    Ok(format!("{hash:016x}"))
}
