//! Runs the tests of Multipath TCP in a virtual machine, for hosts that have turned the protocol off.

use std::fs;

use crate::install;
use crate::shell::{CommandError, Shell};
use crate::tally::{Outcome, counted};
use crate::workspace::{SELECTION, Workspace};

/// The module of these tests, as a filter for their names.
pub(crate) const TESTS: &str = "multipath_tcp::";

/// Returns true if this machine can run the tests itself.
pub(crate) fn is_enabled() -> bool {
    fs::read_to_string("/proc/sys/net/mptcp/enabled").is_ok_and(|setting| setting.trim() == "1")
}

pub(crate) fn test_in_vm(workspace: &Workspace) -> Result<Outcome, CommandError> {
    install::for_qemu()?;
    let tests = build_driver_tests(workspace)?;

    let vm = Shell::new(workspace.runner()).args(["vm", "--folder"]).args([workspace.target.join("e2e")]);
    counted(vm.args([&tests, "--color", "never", TESTS]))
}

/// Returns the path of their binary. Selecting only that target would compile its dependencies again.
fn build_driver_tests(workspace: &Workspace) -> Result<String, CommandError> {
    let build =
        workspace.cargo().args(["build", "--bins", "--tests", "--message-format", "json-render-diagnostics"]);
    let messages = build.args(SELECTION).read()?;

    let artifact = messages.lines().find(|line| line.contains(r#""name":"drivers""#));
    let path = artifact.and_then(|line| line.split_once(r#""executable":""#)?.1.split('"').next());
    path.map(str::to_owned).ok_or_else(|| CommandError::Unexpected {
        what: "the test binary `drivers`",
        seen: "none in Cargo's messages".to_owned(),
    })
}
