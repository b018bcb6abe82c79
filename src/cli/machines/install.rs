//! Gets Mill's package, and installs it on machines.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::OnceLock;

use clap::Args;
use mill_local::package::{self, OwnPackage, Package, PackageError, Source};
use mill_local::ssh::{Destination, Input};

use super::drbd_package::DrbdPackage;
use super::facts::{Facts, Platform};
use super::machine::Machine;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

const SCRIPT: &str = include_str!("scripts/install.sh");

const SOURCES: &str =
    "`--from` takes a .deb or .rpm file, or the directory or URL of a release, which has SHA256SUMS";

const BUILD_THERE: &str = "build Mill on a Linux system like the server's, and use that client, or pass the file of its \
    `mill package mill.deb` with `--from`; nothing was installed";

static RELEASE_URL: OnceLock<&str> = OnceLock::new();

#[derive(Debug, Args)]
pub(crate) struct PackageArgs {
    /// Package to install over SSH: a .deb or .rpm file, or the directory or URL of a release (default: this client's
    /// release, or its own binary if it was built from source) [env: MILL_DOWNLOAD_URL]
    #[arg(long, value_name = "SOURCE")]
    pub(super) from: Option<Source>,
}

/// The packages for some machines.
pub(crate) struct Packages(BTreeMap<Platform, Package>);

/// Sets the location at which this program's release is published. Only the first call counts.
pub fn set_release_url(url: &'static str) {
    RELEASE_URL.get_or_init(|| url);
}

impl PackageArgs {
    /// Returns `None` for a client that was built from source, if no source is given.
    fn source(&self) -> Result<Option<Source>, CliError> {
        if let Some(source) = &self.from {
            return Ok(Some(source.clone()));
        }
        let built_in = RELEASE_URL.get().map(|url| (*url).to_owned());
        let mut locations = std::env::var("MILL_DOWNLOAD_URL").into_iter().chain(built_in);
        let Some(location) = locations.find(|location| !location.is_empty()) else { return Ok(None) };
        location.parse().map(Some).map_err(|error: PackageError| {
            CliError::usage(format!("failed to get packages from {location}")).source(&error).hint(SOURCES)
        })
    }

    /// Gets the package for each of the machines, before any of them is changed.
    pub(crate) async fn fetch(&self, ui: &mut Ui<'_>, machines: &[&Machine]) -> Result<Packages, CliError> {
        if machines.is_empty() {
            return Ok(Packages(BTreeMap::new()));
        }
        match self.source()? {
            Some(source) => Packages::from_source(ui, &source, machines).await,
            None if cfg!(target_os = "linux") => Packages::of_this_client(ui, machines).await,
            None => Err(CliError::usage("there is no package to install")
                .because(
                    "this client wasn't built for a published release, and its binary doesn't run on Linux",
                )
                .hint(BUILD_THERE)),
        }
    }
}

impl Packages {
    async fn from_source(ui: &mut Ui<'_>, source: &Source, machines: &[&Machine]) -> Result<Self, CliError> {
        let mut packages = BTreeMap::new();
        for machine in machines {
            let Entry::Vacant(entry) = packages.entry(platform_of(machine)?) else { continue };
            let Platform { architecture, format } = *entry.key();
            if let Source::Url(url) = source {
                ui.say(&format!("downloading the {format} package for {architecture} from {url}"))?;
            }
            entry.insert(source.get(architecture, format).await.map_err(|error| {
                let exit = if matches!(source, Source::Url(_)) { Exit::Failed } else { Exit::Usage };
                CliError::new(exit, format!("there is no package for {}", machine.name()))
                    .source(&error)
                    .hint(SOURCES)
            })?);
        }
        Ok(Self(packages))
    }

    async fn of_this_client(ui: &mut Ui<'_>, machines: &[&Machine]) -> Result<Self, CliError> {
        let mut packages = BTreeMap::new();
        for machine in machines {
            let platform = platform_of(machine)?;
            let (_, own) = match packages.entry(platform) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(pack_this_client(ui, platform.format).await?),
            };
            check_fit(own, machine.name(), &machine.facts, platform)?;
        }
        Ok(Self(packages.into_iter().map(|(platform, (package, _))| (platform, package)).collect()))
    }

    /// Returns false if the machine had the package already.
    pub(crate) async fn install(&self, machine: &Machine, drbd: DrbdPackage) -> Result<bool, CliError> {
        let platform = platform_of(machine)?;
        let missing = || CliError::new(Exit::Failed, format!("there is no package for {}", machine.name()));
        let package = self.0.get(&platform).ok_or_else(missing)?;
        let args = [platform.format, &package.sha256, drbd.argument()];
        let output = machine.run("install Mill", SCRIPT, &args, Input::File(&package.path)).await?;
        Ok(output.trim() == "installed")
    }
}

async fn pack_this_client(ui: &mut Ui<'_>, format: &str) -> Result<(Package, OwnPackage), CliError> {
    ui.say(&format!("making the {format} package of this client, Mill {}", crate::own_version::own()))?;
    let (package, own) = package::of_this_program(format).await.map_err(|error| {
        CliError::new(Exit::Failed, "failed to make a package of this client")
            .source(&error)
            .hint("check the free space in the temporary directory, or choose another with TMPDIR")
    })?;
    if own.is_development_build {
        ui.say("warning: this is a slow development build; for production, use `cargo install --locked --path src/mill`")?;
    }
    Ok((package, own))
}

/// Fails if a machine can't run this client's binary.
fn check_fit(
    own: &OwnPackage,
    name: &Destination,
    facts: &Facts,
    platform: Platform,
) -> Result<(), CliError> {
    let reason = match own.glibc.zip(facts.glibc()) {
        _ if own.architecture != platform.architecture => {
            format!("the binary is for {}, and the machine is {}", own.architecture, platform.architecture)
        }
        Some((needed, present)) if needed > present => {
            format!("the binary needs glibc {needed}, and the machine has {present}")
        }
        _ => return Ok(()),
    };
    Err(CliError::usage(format!("{name} can't run this client's binary")).because(reason).hint(BUILD_THERE))
}

pub(super) fn platform_of(machine: &Machine) -> Result<Platform, CliError> {
    machine.facts.platform().map_err(|reason| {
        CliError::new(Exit::Failed, format!("Mill's package can't be installed on {}", machine.name()))
            .source(&reason)
            .hint("use Debian 12 or a later release or derivative, or start `mill daemon` there yourself")
    })
}

#[cfg(test)]
mod tests {
    use mill_local::package::Glibc;

    use super::*;

    #[test]
    fn own_binary_needs_its_architecture_and_a_glibc_that_is_new_enough() {
        let own = OwnPackage {
            architecture: "amd64".to_owned(),
            glibc: Glibc::parse("2.39"),
            is_development_build: false,
        };
        let refusal = |architecture, glibc| {
            let (facts, platform) =
                (Facts(format!("libc=glibc {glibc}")), Platform { architecture, format: "deb" });
            check_fit(&own, &"root@one".parse().unwrap(), &facts, platform)
                .err()
                .map(|error| error.because[0].reason.clone())
        };
        assert_eq!([refusal("amd64", "2.39"), refusal("amd64", "2.100")], [None, None]);
        assert_eq!(
            refusal("amd64", "2.36").unwrap(),
            "the binary needs glibc 2.39, and the machine has 2.36"
        );
        assert_eq!(refusal("arm64", "2.41").unwrap(), "the binary is for amd64, and the machine is arm64");
    }
}
