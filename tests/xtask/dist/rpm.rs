//! Builds the rpm package from the files of the Debian package, so that the two can't differ.

use std::fs;
use std::path::Path;

use crate::deb;
use crate::shell::{CommandError, PathContext as _, Shell};
use crate::workspace::Workspace;

pub(super) fn of_deb(
    house: &Workspace,
    deb: &Path,
    target: &str,
    scratch: &Path,
    output: &Path,
) -> Result<(), CommandError> {
    let files = scratch.join("deb-files");
    let top = scratch.join("rpm");
    Shell::new("dpkg-deb").args(["--extract"]).args([deb, &files]).run()?;
    let macros = [
        format!("mill_version {}", deb::version(house)),
        format!("mill_files {}", files.display()),
        format!("_topdir {}", top.display()),
        "_build_name_fmt mill.rpm".to_owned(),
    ];
    // rpm names both architectures as Rust does.
    let architecture = target.split('-').next().unwrap_or(target);
    Shell::new("rpmbuild")
        .args(["-bb", "--quiet", "--target", architecture])
        .args(macros.iter().flat_map(|definition| ["--define", definition]))
        .args([house.top.join("src/mill/package/mill.spec")])
        .run()?;
    fs::rename(top.join("RPMS/mill.rpm"), output).about(output)
}
