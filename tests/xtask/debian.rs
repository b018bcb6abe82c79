//! Another release of Debian to run scenarios in, with its own containerd, runc, libraries and tools.
//!
//! It is a directory that `mmdebstrap` fills once. The runner of scenarios has it as its root and sees the project and
//! the target directory at their usual paths. With `--vm`, the runner boots the kernel of that release.

use std::fs;
use std::path::{Path, PathBuf};

use crate::install;
use crate::shell::{CommandError, PathContext as _, Shell, say};
use crate::workspace::Workspace;

/// Packages that a machine usually has and that scenarios use, but that a minimal Debian lacks.
const USUAL: [&str; 5] = ["ca-certificates", "procps", "openssh-client", "xz-utils", "netbase"];

/// Makes `$1` the root, with the directories up to `--` from the old one, and runs the rest of the arguments.
/// `chroot` wouldn't do: a process that enters a mount namespace gets the root of that namespace (setns(2)).
const ENTER: &str = r#"
set -e
root=$1; shift
mount --bind "$root" "$root"
while [ "$1" != -- ]; do
    mkdir -p "$root$1"
    mount --rbind "$1" "$root$1"; shift
done
shift
cp /etc/resolv.conf /etc/hosts "$root/etc/"
cd "$root"
pivot_root . mnt
umount --lazy /mnt
exec "$@"
"#;

/// Returns a command that runs `program` in the release `suite`, which is fetched first if it isn't there.
pub(crate) fn within(house: &Workspace, suite: &str, program: &Path) -> Result<Shell, CommandError> {
    let root = root(house, suite)?;
    fs::create_dir_all(&house.tools).about(&house.tools)?;
    Ok(Shell::new("unshare")
        .args(["--mount", "sh", "-c", ENTER, "sh"])
        .args([&root])
        .args(["/proc", "/sys", "/dev"])
        .args([&house.top, &house.target, &house.tools])
        .args(["--"])
        .args([program]))
}

fn root(house: &Workspace, suite: &str) -> Result<PathBuf, CommandError> {
    if suite.is_empty() || !suite.bytes().all(|byte| byte.is_ascii_lowercase()) {
        return Err(CommandError::Usage("--debian takes the code name of a release, such as trixie"));
    }
    let folder = house.target.join("releases");
    let (root, partial) = (folder.join(suite), folder.join(format!("{suite}.partial")));
    if root.exists() {
        return Ok(root);
    }
    say(&format!("fetching Debian {suite} into {}, once", root.display()));
    if partial.exists() {
        fs::remove_dir_all(&partial).about(&partial)?;
    }
    fs::create_dir_all(&folder).about(&folder)?;
    let packages: Vec<&str> = install::packages_of_scenarios().chain(USUAL).collect();
    // Its mounts and processes go with it, however it ends. The lists of packages stay, to find the kernel's.
    Shell::new("unshare")
        .args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"])
        .args(["mmdebstrap", "--variant=minbase", "--skip=cleanup/apt/lists"])
        .args([&format!("--include={}", packages.join(",")), suite])
        .args([&partial])
        .run()?;
    fs::rename(&partial, &root).about(&root)?;
    Ok(root)
}
