//! Names everything that this machine lacks for the tests. Plain `cargo test` begins with this package, and stops at the
//! first test program that fails.
#![cfg(target_os = "linux")]

#[path = "../../../tests/xtask/prerequisites.rs"]
mod prerequisites;

use prerequisites::{NEEDED_FOR_DEMO, NEEDED_FOR_TESTS, is_there};

#[test]
fn machine_has_what_the_tests_need() {
    let needed = NEEDED_FOR_DEMO.iter().chain(NEEDED_FOR_TESTS);
    let mut missing: Vec<&str> =
        needed.map(|(program, _)| *program).filter(|program| !is_there(program)).collect();
    if !mill_drivers_system::host::is_root() {
        missing.insert(0, "root");
    }
    assert!(
        missing.is_empty(),
        "the tests start containers and mount file systems, and need: {}\n\
         hint: as root on Debian, `cargo prove` installs the packages and runs the tests; \
         pure crates need nothing, as in `cargo test -p mill-fsm`",
        missing.join(", ")
    );
}
