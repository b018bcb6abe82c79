//! Chooses a container's AppArmor profile, and loads the default one.
//!
//! # Why
//! A program without a profile gets the one that the node has for its path, such as that of `/usr/bin/wg-quick`. Those profiles
//! don't fit an image's files.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use mill_drivers_system::files;
use mill_model::ContainerOptions;
use tracing::warn;

use crate::containers::StartError;

const DEFAULT: &str = "mill-default";
const BUILDER: &str = "mill-builder";
const UNCONFINED: &str = "unconfined";
const PARSER: &str = "/sbin/apparmor_parser";

/// Lists the loaded profiles as `NAME (MODE)`. It exists only if AppArmor is enabled.
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";

/// Fixes the features that the profiles mediate. Without it, a newer AppArmor denies those that they don't mention, such as
/// user namespaces. The parser takes only one such line.
const ABI: &str = "abi <abi/3.0>,\n";

/// Mill's own profiles.
#[derive(Debug, Default)]
pub(super) struct Profiles {
    /// True once this process has loaded them. The kernel may have those of an earlier version.
    is_current: Mutex<bool>,
    failure: Mutex<Option<String>>,
}

impl Profiles {
    /// Returns a loaded profile. `None`: the container runs unconfined.
    pub(super) async fn choose(
        self: &Arc<Self>,
        options: &ContainerOptions,
    ) -> Result<Option<String>, StartError> {
        let name = wanted(options);
        if name == UNCONFINED {
            return Ok(None);
        }
        let Some(is_loaded) = is_loaded(name) else { return Ok(None) };

        if name == DEFAULT || name == BUILDER {
            let profiles = Arc::clone(self);
            if !files::off_thread(move || profiles.ensure(is_loaded)).await.unwrap_or(false) {
                return Ok(None);
            }
        } else if !is_loaded {
            return Err(StartError::NoProfile { name: name.to_owned() });
        }
        Ok(Some(name.to_owned()))
    }

    /// Loads the profiles if AppArmor is enabled. Running containers get the new rules too. It blocks.
    pub(super) fn prepare(&self) {
        if let Some(is_loaded) = is_loaded(DEFAULT) {
            self.ensure(is_loaded);
        }
    }

    /// Returns the reason for which the last attempt to load them failed.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns true if the kernel has the current profiles.
    fn ensure(&self, is_loaded: bool) -> bool {
        let mut is_current = self.is_current.lock().unwrap_or_else(PoisonError::into_inner);
        if is_loaded && *is_current {
            return true;
        }

        let failure = load().err().map(|error| format!("{PARSER}: {error}"));
        if let Some(error) = &failure {
            warn!(%error, "failed to load the AppArmor profile, so containers start without one");
        }
        *is_current = failure.is_none();
        *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = failure;
        *is_current
    }
}

/// Returns `None` if AppArmor isn't enabled.
fn is_loaded(name: &str) -> Option<bool> {
    let loaded = fs::read_to_string(LOADED).ok()?;
    Some(loaded.lines().any(|line| line.rsplit_once(" (").is_some_and(|(known, _)| known == name)))
}

/// The default profile would take away the access to the node that an admin has granted.
fn wanted(options: &ContainerOptions) -> &str {
    if options.builder {
        return BUILDER;
    }
    let has_kernel_files = options.mounts.iter().any(|mount| {
        ["/proc", "/sys"]
            .iter()
            .any(|root| [&mount.source, &mount.path].iter().any(|path| Path::new(path).starts_with(root)))
    });
    let reaches_node = options.host_pid || has_kernel_files || options.adds_capability("SYS_ADMIN");
    options.apparmor.as_deref().unwrap_or(if reaches_node { UNCONFINED } else { DEFAULT })
}

/// The builder's profile is the default one, except that it may mount.
fn profiles() -> String {
    let default = include_str!("mill-default.apparmor");
    let builder = default.replace(DEFAULT, BUILDER).replace("deny mount,", "mount, umount, pivot_root,");
    [ABI, default, &builder].concat()
}

fn load() -> io::Result<()> {
    let mut parser = Command::new(PARSER)
        .args(["--replace", "--skip-cache"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let written = parser.stdin.take().map(|mut input| input.write_all(profiles().as_bytes()));
    let output = parser.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    written.transpose().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn granted_access_to_the_node_isnt_confined_unless_the_config_names_a_profile() {
        let with = |capability: &str| ContainerOptions {
            cap_add: vec![capability.to_owned()],
            ..ContainerOptions::default()
        };
        assert_eq!(wanted(&with("NET_ADMIN")), DEFAULT);
        assert_eq!(wanted(&with("SYS_ADMIN")), UNCONFINED);
        assert_eq!(wanted(&ContainerOptions { host_pid: true, ..with("SYS_PTRACE") }), UNCONFINED);
        assert_eq!(
            wanted(&ContainerOptions { apparmor: Some("own".to_owned()), ..with("SYS_ADMIN") }),
            "own"
        );
    }
}
