//! Builds Mill's packages. The binary writes them itself, with `mill package`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::install;
use crate::shell::{CommandError, PathContext as _, Shell};
use crate::workspace::{Profile, Workspace, host};

/// The only target that is cross-compiled, and the folder in which Debian has its C library.
const ARM: &str = "aarch64-unknown-linux-gnu";
const ARM_LIBRARIES: &str = "/usr/aarch64-linux-gnu";

/// Builds the package of a release for this machine.
pub(crate) fn release(house: &Workspace) -> Result<(), CommandError> {
    release_for(house, &host()?)
}

/// Builds the package of a release for a target, which is this machine's or arm64.
pub(crate) fn release_for(house: &Workspace, target: &str) -> Result<(), CommandError> {
    let is_emulated = is_emulated(target)?;
    install::to_build()?;
    let mill = if is_emulated {
        install::for_arm()?;
        Shell::new("rustup").args(["--quiet", "target", "add", ARM]).within(&house.top).run()?;
        let build = house.release_build().args(["--target", ARM]);
        build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc").run()?;
        house.target.join(ARM).join("release/mill")
    } else {
        house.release_build().run()?;
        house.mill(Profile::Release)
    };
    let architecture = if target == ARM { "arm64" } else { "amd64" };
    let name = format!("mill_{}_{architecture}.deb", env!("CARGO_PKG_VERSION"));
    pack(&mill, target, &house.target.join("debian").join(name))
}

/// Builds the package that scenarios install.
pub(crate) fn of_scenarios(house: &Workspace, profile: Profile) -> Result<(), CommandError> {
    pack(&house.mill(profile), &host()?, &path(house, profile))
}

/// Returns the path of the Debian package that scenarios install.
pub(crate) fn path(house: &Workspace, profile: Profile) -> PathBuf {
    house.target.join("debian").join(format!("mill-{}.deb", profile.name()))
}

/// Lets a binary for `target` write its package, whose name ends in `.deb` or `.rpm`.
pub(crate) fn pack(mill: &Path, target: &str, output: &Path) -> Result<(), CommandError> {
    let command = if is_emulated(target)? {
        install::for_arm()?;
        Shell::new("qemu-aarch64").args(["-L", ARM_LIBRARIES]).args([mill])
    } else {
        Shell::new(mill)
    };
    output.parent().map_or(Ok(()), fs::create_dir_all).about(output)?;
    command.args(["package"]).args([output]).run()
}

fn is_emulated(target: &str) -> Result<bool, CommandError> {
    match target {
        _ if target == host()? => Ok(false),
        ARM => Ok(true),
        _ => Err(CommandError::Usage(
            "packages are built for this machine, or with `--target aarch64-unknown-linux-gnu` for arm64",
        )),
    }
}
