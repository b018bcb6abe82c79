//! Tests that an image is built on the current files of its base, also when these return to an earlier version.

use std::fs;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::hosts::Hosts;
use crate::harness::{Context as _, Failed, Machine};

pub(super) const REVERTED: Scenario =
    Scenario { name: "base_image_is_reverted", setup: ScenarioSetup::Machine(reverted) };

const FILE: &str = r#"name: shop
services:
  base:
    image: ${BASE}
    build:
      context: files
      dockerfile_inline: |
        FROM scratch
        COPY busybox version /
        STOPSIGNAL SIGKILL
        CMD ["/busybox", "sleep", "9999"]
  web:
    build:
      context: files
      dockerfile_inline: |
        FROM ${BASE}
        ENV RELEASE=${RELEASE}
"#;

fn reverted(machine: &mut Machine) -> Result<(), Failed> {
    let hosts = Hosts::start(machine, 1)?;
    let host = &hosts.all[0];
    let files = host.folder.join("files");
    fs::create_dir(&files).or_fail("the context")?;
    fs::copy("/bin/busybox", files.join("busybox")).or_fail("the context")?;
    fs::write(host.folder.join("compose.yaml"), FILE).or_fail("the Compose file")?;
    // The builder's store ends with the host.
    host.run("mount --mkdir -t tmpfs tmpfs /var/lib/containers")?;
    let mill = host
        .mill
        .clone()
        .with_env("MILL_BUILDER", "buildah")
        .with_env("STORAGE_DRIVER", "vfs")
        .with_env("BASE", &hosts.image("base:1"));
    mill.ok(&["init"])?;
    for (release, version) in [("1", "old"), ("2", "new"), ("3", "old")] {
        fs::write(files.join("version"), version).or_fail("the context")?;
        mill.clone().with_env("RELEASE", release).ok(&["up"])?;
        let found = mill.ok(&["run", "web", "/busybox", "cat", "/version"])?;
        expect(found.out == version, "web has the current files of its base", found)?;
    }
    Ok(())
}
