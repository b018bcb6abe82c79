//! Gets Mill's package, and installs it on machines.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::OnceLock;

use clap::Args;
use mill_local::package::{Package, PackageError, Source};
use mill_local::ssh::Input;

use super::facts::Platform;
use super::machine::Machine;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;

const SCRIPT: &str = include_str!("scripts/install.sh");

const SOURCES: &str =
    "`--from` takes a .deb or .rpm file, or the directory or URL of a release, which has SHA256SUMS";

static RELEASE_URL: OnceLock<&str> = OnceLock::new();

#[derive(Debug, Args)]
pub(crate) struct PackageArgs {
    /// Package to install over SSH: a .deb or .rpm file, or the directory or URL of a release (default: this client's
    /// release) [env: MILL_DOWNLOAD_URL]
    #[arg(long, value_name = "SOURCE")]
    pub(super) from: Option<Source>,
}

/// The packages for some machines.
pub(super) struct Packages(BTreeMap<Platform, Package>);

/// Sets the location at which this program's release is published. Only the first call counts.
pub fn set_release_url(url: &'static str) {
    RELEASE_URL.get_or_init(|| url);
}

impl PackageArgs {
    fn source(&self) -> Result<Source, CliError> {
        if let Some(source) = &self.from {
            return Ok(source.clone());
        }
        let built_in = RELEASE_URL.get().map(|url| (*url).to_owned());
        let mut locations = std::env::var("MILL_DOWNLOAD_URL").into_iter().chain(built_in);
        let Some(location) = locations.find(|location| !location.is_empty()) else {
            return Err(CliError::usage("there is no package to install")
                .because("this client wasn't built for a published release")
                .hint("add `--from FILE`; `cargo xtask deb` builds one in target/debian"));
        };
        location.parse().map_err(|error: PackageError| {
            CliError::usage(format!("failed to get packages from {location}")).source(&error).hint(SOURCES)
        })
    }

    /// Gets the package for each of the machines, before any of them is changed.
    pub(super) async fn fetch(&self, ui: &mut Ui<'_>, machines: &[&Machine]) -> Result<Packages, CliError> {
        let mut packages = BTreeMap::new();
        for machine in machines {
            let Entry::Vacant(entry) = packages.entry(platform_of(machine)?) else { continue };
            let (source, Platform { architecture, format }) = (self.source()?, *entry.key());
            if let Source::Url(url) = &source {
                ui.say(&format!("downloading the {format} package for {architecture} from {url}"))?;
            }
            entry.insert(source.get(architecture, format).await.map_err(|error| {
                let exit = if matches!(source, Source::Url(_)) { Exit::Failed } else { Exit::Usage };
                CliError::new(exit, format!("there is no package for {}", machine.name()))
                    .source(&error)
                    .hint(SOURCES)
            })?);
        }
        Ok(Packages(packages))
    }
}

impl Packages {
    /// Returns false if the machine had the package already.
    pub(super) async fn install(&self, machine: &Machine) -> Result<bool, CliError> {
        let platform = platform_of(machine)?;
        let missing = || CliError::new(Exit::Failed, format!("there is no package for {}", machine.name()));
        let package = self.0.get(&platform).ok_or_else(missing)?;
        let args = [platform.format, &package.sha256];
        let output = machine.run("install Mill", SCRIPT, &args, Input::File(&package.path)).await?;
        Ok(output.trim() == "installed")
    }
}

pub(super) fn platform_of(machine: &Machine) -> Result<Platform, CliError> {
    machine.facts.platform().map_err(|reason| {
        CliError::new(Exit::Failed, format!("Mill's package can't be installed on {}", machine.name()))
            .source(&reason)
            .hint("use Debian 12 or a later release or derivative, or start `mill daemon` there yourself")
    })
}
