//! Implements `mill package`, which packs this program as a deb or an rpm file.
//!
//! # Why
//! The binary contains all other files of its package. So a client can install itself on a server, and a release has the same
//! package as a build from source.

mod binary;
mod contents;
mod deb;
mod rpm;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::ffi::OsStr;

use mill_cli::ui::Ui;
use mill_cli::{CliError, Exit, PackageArgs};
use mill_local::files::write_atomically;
use mill_local::package::OwnPackage;

use contents::Contents;

/// dpkg and rpm order versions by their text, so the commit's time precedes its hash: `0.4.0+git1798864203.0edbdfa`.
const VERSION: &str = env!("MILL_PACKAGE_VERSION");
const RELEASE: &str = "1";

const SUMMARY: &str = "Runs containers on one to fifty machines";
const DESCRIPTION: &str = "\
Mill is a container orchestrator for teams that have outgrown Docker Compose
and don't want to run Kubernetes.";

/// A user waits for the compression. Higher levels take several times as long, and save a tenth.
const ZSTD_LEVEL: i32 = 6;

pub(crate) fn run(ui: &mut Ui<'_>, args: &PackageArgs) -> Result<(), CliError> {
    let name = args.file.display();
    let Some(format @ ("deb" | "rpm")) = args.file.extension().and_then(OsStr::to_str) else {
        return Err(CliError::usage(format!("{name} doesn't end in .deb or .rpm"))
            .hint("run `mill package mill.deb`"));
    };
    let failed =
        |error: &dyn Error| CliError::new(Exit::Failed, format!("failed to write {name}")).source(error);

    let contents = Contents::of_this_program().map_err(|error| failed(&error))?;
    let description = OwnPackage {
        architecture: contents.architecture.to_owned(),
        glibc: contents.glibc,
        is_development_build: cfg!(debug_assertions),
    };
    let package = match format {
        "deb" => deb::pack(&contents).map_err(|error| failed(&error))?,
        _ => rpm::pack(contents).map_err(|error| failed(&error))?,
    };
    write_atomically(&args.file, &package, 0o666).map_err(|error| {
        failed(&error).hint("check the directory, its permissions and the free disk space")
    })?;
    ui.answer(&description, |_, _| format!("wrote {name}\n"))
}
