//! Reads the facts about a machine, and judges whether it can be a node.

use mill_local::package::Glibc;

use super::firewall::Firewall;

pub(super) const SCRIPT: &str = include_str!("scripts/facts.sh");

/// The output of the script.
#[derive(Debug, Default)]
pub(crate) struct Facts(pub(super) String);

impl Facts {
    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
    }

    fn value(&self, key: &'static str) -> &str {
        self.values(key).next().unwrap_or_default()
    }

    /// Differs for each machine and each boot. Clones of one image may share their host name and machine id.
    pub(crate) fn boot_id(&self) -> &str {
        self.value("boot")
    }

    pub(super) fn glibc(&self) -> Option<Glibc> {
        Glibc::parse(self.value("libc").strip_prefix("glibc ")?)
    }

    pub(super) fn needs_drbd_package(&self) -> bool {
        self.value("drbd") == "package"
    }

    pub(crate) fn has_package(&self) -> bool {
        !self.value("package").is_empty()
    }

    /// True while dpkg installs the package, and after it was interrupted.
    pub(crate) fn has_unfinished_package(&self) -> bool {
        !self.value("unfinished").is_empty()
    }

    /// A daemon may also run without the package.
    pub(super) fn has_mill(&self) -> bool {
        self.has_package() || !self.value("daemon").is_empty()
    }

    /// Mill 0.1 has no `mill version`, and can't join a cluster whose nodes are all newer.
    pub(super) fn has_first_release(&self) -> bool {
        self.value("release") == "0.1"
    }

    pub(crate) fn has_systemd(&self) -> bool {
        !self.value("systemd").is_empty()
    }

    pub(super) fn has_advertise_setting(&self) -> bool {
        !self.value("advertise").is_empty()
    }

    pub(super) fn firewall(&self) -> Option<Firewall> {
        Firewall::new(self.value("firewall"), &self.values("rule").collect::<Vec<_>>())
    }

    /// Returns the kind of package that the machine needs.
    pub(super) fn platform(&self) -> Result<Platform, UnsupportedMachine> {
        if self.value("system") != "Linux" {
            return Err(UnsupportedMachine::System(self.value("system").to_owned()));
        }
        let architecture = match self.value("architecture") {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => return Err(UnsupportedMachine::Architecture(other.to_owned())),
        };
        let format = ["deb", "rpm"].into_iter().find(|format| *format == self.value("format"));
        let format = format.ok_or(UnsupportedMachine::PackageManager)?;
        if !self.has_systemd() {
            return Err(UnsupportedMachine::Systemd);
        }
        Ok(Platform { architecture, format })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Platform {
    pub(super) architecture: &'static str,
    pub(super) format: &'static str,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UnsupportedMachine {
    #[error("it runs {0}, and nodes need Linux")]
    System(String),
    #[error("it is an {0} machine, and there are packages for amd64 and arm64")]
    Architecture(String),
    #[error("it has neither apt-get nor dnf")]
    PackageManager,
    #[error("it doesn't run systemd")]
    Systemd,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_linux_with_systemd_and_a_known_package_manager_has_a_platform() {
        let debian = "system=Linux\narchitecture=aarch64\nsystemd=yes\nformat=deb\n";
        let platform = |from, to| Facts(debian.replace(from, to)).platform();
        assert_eq!(platform("deb", "rpm"), Ok(Platform { architecture: "arm64", format: "rpm" }));
        assert_eq!(platform("Linux", "FreeBSD"), Err(UnsupportedMachine::System("FreeBSD".to_owned())));
        assert_eq!(platform("aarch64", "armv7l"), Err(UnsupportedMachine::Architecture("armv7l".to_owned())));
        assert_eq!(platform("format=deb", ""), Err(UnsupportedMachine::PackageManager));
        assert_eq!(platform("systemd=yes", ""), Err(UnsupportedMachine::Systemd));
    }
}
