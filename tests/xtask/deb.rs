//! Mill's Debian package: the binary, its units, its settings, what shells complete, the manual. `src/mill/Cargo.toml` says what is in
//! it, cargo-deb puts it together.

use std::fs;
use std::path::{Path, PathBuf};

use crate::install;
use crate::shell::{CommandError, PathContext as _, Shell};
use crate::workspace::{Profile, Workspace, host};

/// Shells and where cargo-deb finds what they complete, below the profile's folder.
const COMPLETIONS: [(&str, &str); 3] = [("bash", "mill.bash"), ("zsh", "_mill"), ("fish", "mill.fish")];

/// The only target that is cross-compiled, and the folder in which Debian has its C library.
const ARM: &str = "aarch64-unknown-linux-gnu";
const ARM_LIBRARIES: &str = "/usr/aarch64-linux-gnu";

/// A `mill` that has been built.
struct Binary {
    directory: PathBuf,
    /// The target directory that `directory` is in.
    target_directory: PathBuf,
    /// True if it is built for arm64 and this machine is another one.
    is_emulated: bool,
}

impl Binary {
    fn command(&self) -> Shell {
        let mill = self.directory.join("mill");
        match self.is_emulated {
            true => Shell::new("qemu-aarch64").args(["-L", ARM_LIBRARIES]).args([mill]),
            false => Shell::new(mill),
        }
    }
}

/// Builds the package of a release for this machine. cargo-deb prints its path.
pub(crate) fn release(house: &Workspace) -> Result<(), CommandError> {
    install::to_build()?;
    house.release_build().run()?;
    let binary = Binary {
        target_directory: house.target.clone(),
        directory: house.target.join(Profile::Release.directory()),
        is_emulated: false,
    };
    pack(house, &binary, &house.target.join("debian"), &[])
}

/// Builds the package of a release for a target, which is this machine's or arm64.
pub(crate) fn release_for(house: &Workspace, target: &str) -> Result<(), CommandError> {
    if target == host()? {
        return release(house);
    }
    if target != ARM {
        return Err(CommandError::Usage(
            "packages are built for this machine, or with `--target aarch64-unknown-linux-gnu` for arm64",
        ));
    }
    install::to_build()?;
    install::for_arm()?;
    Shell::new("rustup").args(["--quiet", "target", "add", ARM]).within(&house.top).run()?;
    let build = house.release_build().args(["--target", ARM]);
    build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc").run()?;
    let binary = Binary {
        target_directory: house.target.clone(),
        directory: house.target.join(ARM).join(Profile::Release.directory()),
        is_emulated: true,
    };
    pack(house, &binary, &house.target.join("debian"), &["--target", ARM])
}

/// Builds the package of a binary that was built elsewhere, for this machine or for arm64.
pub(crate) fn of_binary(
    house: &Workspace,
    mill: &Path,
    target: &str,
    scratch: &Path,
    output: &Path,
) -> Result<(), CommandError> {
    let is_emulated = target != host()?;
    if is_emulated && target != ARM {
        return Err(CommandError::Usage("packages for amd64 are built on an amd64 machine"));
    }
    let (directory, options): (_, &[&str]) = if is_emulated {
        install::for_arm()?;
        (scratch.join(ARM).join("release"), &["--quiet", "--target", ARM])
    } else {
        (scratch.join("release"), &["--quiet"])
    };
    fs::create_dir_all(&directory).about(&directory)?;
    fs::copy(mill, directory.join("mill")).about(mill)?;
    pack(house, &Binary { directory, target_directory: scratch.to_owned(), is_emulated }, output, options)
}

/// Returns the version of the packages. dpkg and rpm order versions by their text, so the commit's time precedes its hash.
pub(crate) fn version(house: &Workspace) -> String {
    format!("{}{}", env!("CARGO_PKG_VERSION"), house.commit("+git%ct.%h").unwrap_or_default())
}

/// Builds the package of a binary that is there, in a hurry: it is installed once, by a scenario.
pub(crate) fn of_scenarios(house: &Workspace, profile: Profile) -> Result<(), CommandError> {
    let binary = Binary {
        target_directory: house.target.clone(),
        directory: house.target.join(profile.directory()),
        is_emulated: false,
    };
    pack(house, &binary, &path(house, profile), &["--fast", "--quiet", "--profile", profile.name()])
}

/// Returns the path of the Debian package that scenarios install.
pub(crate) fn path(house: &Workspace, profile: Profile) -> PathBuf {
    house.target.join("debian").join(format!("mill-{}.deb", profile.name()))
}

/// Packs a binary. If `output` is a folder, the package gets the name that is usual in Debian.
fn pack(house: &Workspace, binary: &Binary, output: &Path, options: &[&str]) -> Result<(), CommandError> {
    install::cargo_deb(house)?;
    let completions = binary.directory.join("completions");
    fs::create_dir_all(&completions).about(&completions)?;
    for (shell, file) in COMPLETIONS {
        let text = binary.command().args(["completions", shell]).read()?;
        let file = completions.join(file);
        fs::write(&file, text).about(&file)?;
    }
    manual(binary)?;
    let folder = house.target.join("debian");
    fs::create_dir_all(&folder).about(&folder)?;
    // The linker has stripped the binary.
    install::deb(house)
        .within(&house.top)
        .env("CARGO_TARGET_DIR", &binary.target_directory.to_string_lossy())
        .args(["--package", "mill", "--no-build", "--no-strip", "--compress-system", "--output"])
        .args([output])
        .args(["--deb-version", &format!("{}-1", version(house))])
        .args(options)
        .run()
}

/// Writes the manual, compressed as Debian's policy has it (12.3), in place of one from before.
fn manual(binary: &Binary) -> Result<(), CommandError> {
    let pages = binary.directory.join("man");
    if pages.exists() {
        fs::remove_dir_all(&pages).about(&pages)?;
    }
    binary.command().args(["man"]).args([&pages]).run()?;
    let entries = fs::read_dir(&pages).about(&pages)?;
    let names: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    Shell::new("gzip").args(["--best", "--no-name"]).args(&names).run()
}
