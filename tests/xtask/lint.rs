//! Runs the linters.

use crate::inputs::Check;
use crate::shell::{CommandError, Shell, say};
use crate::tally::{Outcome, Tally, whole};
use crate::workspace::{SELECTION, Workspace};
use crate::{bpf, install, portable};

/// Checks that run nothing of Mill.
pub(crate) fn static_checks(house: &Workspace, tally: &mut Tally) {
    tally.step("format", || whole(house.cargo().args(["fmt", "--all", "--check"])));
    tally.step("clippy", || {
        let clippy = house.cargo().args(["clippy", "--all-targets", "--quiet"]).args(SELECTION);
        whole(clippy.args(["--", "-D", "warnings"]))
    });
    tally.step("macOS and Windows", || {
        let client = Check { name: "portable", package: "mill", targets: &portable::TARGETS };
        client.run_if_changed(house, || portable::check(house).map(|()| Outcome::passed()))
    });
    tally.step("deny", || {
        let shell = install::deny(house).within(&house.top);
        whole(shell.args(["--locked", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"]))
    });
    tally.step("scripts", || scripts(house));
    tally.step("bpf", || bpf::check(house).map(Outcome::all_of));
}

/// Lints the scripts that run on users' machines, and the workflow that publishes a release.
fn scripts(house: &Workspace) -> Result<Outcome, CommandError> {
    Shell::new("shellcheck")
        .within(&house.top.join("src/mill/package"))
        .args(["--shell=sh", "install.sh", "needrestart", "rpm-post", "rpm-preun", "rpm-postun"])
        .run()?;
    Shell::new("shellcheck")
        .within(&house.top.join("src/cli/machines/scripts"))
        .args(["--shell=sh", "facts.sh", "install.sh"])
        .run()?;
    Shell::new("shellcheck")
        .within(&house.top)
        .args(["actors/http/resources/builder.sh", "e2e/harness/builder_image.sh"])
        .run()?;
    let Some(actionlint) = install::actionlint(house)? else {
        say("skipped: the workflow needs actionlint, or micromamba to install it");
        return Ok(Outcome::passed());
    };
    whole(actionlint.within(&house.top).args([
        ".github/workflows/nightly.yml",
        ".github/workflows/release.yml",
        ".github/workflows/test.yml",
        "config-examples/github-actions/deploy.yml",
    ]))
}

/// Checks the dependencies against the RustSec database. An offline machine can't, and counts no check as passed.
pub(crate) fn advisories(house: &Workspace) -> Result<Outcome, CommandError> {
    let deny = || install::deny(house).within(&house.top);
    if !deny().args(["fetch", "db"]).status()?.success() {
        say("skipped: the RustSec database can't be fetched");
        return Ok(Outcome::all_of(0));
    }
    whole(deny().args(["--locked", "check", "advisories"]))
}
