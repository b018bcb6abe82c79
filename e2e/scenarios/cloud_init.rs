//! A server joins a cluster at its first boot, with the user data of the manual.

use std::path::Path;
use std::time::Duration;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::json::Fields as _;
use crate::harness::servers::{Servers, address};
use crate::harness::until::poll;
use crate::harness::{Context as _, Failed, Machine, PollResult};

pub(super) const JOIN: Scenario = Scenario { name: "cloud_init", setup: ScenarioSetup::Servers(join) };

const MANUAL: &str = include_str!("../../docs/operate/nodes.md");

/// It reads only the local seed, and leaves the test's network and package sources as they are. The machine has no locales.
const SETTINGS: &str = "\
datasource_list: [NoCloud]
network: {config: disabled}
apt: {preserve_sources_list: true}
locale: false
";

/// Other scenarios share the cores while the package is unpacked.
const JOINS_WITHIN: Duration = Duration::from_secs(300);

fn join(_: &Machine, mut servers: Servers, deb: &Path) -> Result<(), Failed> {
    let [first, new, ..] = servers.all.as_mut_slice() else { return None.or_fail("two servers") };
    let package = first.bring(deb)?;
    first.ok(&["apt-get", "install", "--yes", "-oDpkg::Options::=--force-confold", &package])?;
    first.ok(&["mill", "init"])?;
    first.ok(&["systemd-run", "python3", "-m", "http.server", "8000", "--directory", "/root"])?;
    let token = first.json(&["token", "create", "--join", "--uses", "1"])?;
    let checksum = first.ok(&["sha256sum", &package])?;

    let (_, example) = MANUAL.split_once("```yaml cloud-init\n").or_fail("the example")?;
    let (example, _) = example.split_once("```").or_fail("the example's end")?;
    let user_data = example
        .replace("JOIN_TOKEN", token.text("/token")?)
        .replace("PACKAGE_URL", &package.replace("/root", &format!("http://{}:8000", address(0))))
        .replace("PACKAGE_SHA256", checksum.split(' ').next().or_fail("a checksum")?)
        .replace("NODE_ADDRESS", &address(0).to_string());
    new.write("/etc/cloud/cloud.cfg.d/99-test.cfg", SETTINGS)?;
    new.write("/var/lib/cloud/seed/nocloud/meta-data", "instance-id: new\nlocal-hostname: new\n")?;
    new.write("/var/lib/cloud/seed/nocloud/user-data", &user_data)?;
    new.ok(&["rm", "/etc/cloud/cloud-init.disabled"])?;
    new.reboot()?;

    poll(Duration::from_secs(1), "the new node is ready", JOINS_WITHIN, || {
        let nodes = first.json(&["nodes"])?;
        let is_ready = nodes.is("/1/name", "new") && nodes.is("/1/state", "ready");
        Ok(PollResult::at(is_ready, new.run(&["tail", "/var/log/cloud-init-output.log"])?))
    })?;
    let status = new.run(&["cloud-init", "status", "--wait"])?;
    expect(status.code == 0, "cloud-init reports no error", status)
}
