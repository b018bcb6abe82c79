//! The settings `allow-devices`, `allow-capabilities` and `allow-mounts`: lists with commas between their names.

use std::collections::BTreeSet;

use mill_cli::CliError;
use mill_model::Privileges;

use super::{Setting, Settings};

impl Settings<'_> {
    /// Privileges that deployers may use on this machine.
    pub(super) fn allowed(&self) -> Result<Privileges, CliError> {
        let devices = self.get("allow-devices", self.args.allow_devices.as_ref());
        let capabilities = self.get("allow-capabilities", self.args.allow_capabilities.as_ref());
        Ok(Privileges {
            devices: names(devices, device)?,
            capabilities: names(capabilities, capability)?,
            ..Privileges::default()
        })
    }

    /// Paths that containers may mount.
    pub(super) fn mounts(&self) -> Result<Vec<String>, CliError> {
        Ok(names(self.get("allow-mounts", self.args.allow_mounts.as_ref()), mount)?.into_iter().collect())
    }
}

fn names(
    setting: Option<Setting>,
    read: fn(&str) -> Result<String, (&'static str, &'static str)>,
) -> Result<BTreeSet<String>, CliError> {
    let Some(Setting { text, from }) = setting else { return Ok(BTreeSet::new()) };
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let read = |name| {
        read(name).map_err(|(why, hint)| {
            CliError::usage(format!("{from} can't have `{name}`")).because(why).hint(hint)
        })
    };
    names.map(read).collect()
}

fn device(path: &str) -> Result<String, (&'static str, &'static str)> {
    let mut parts = path.split('/').skip(2);
    let is_plain = path.starts_with("/dev/") && parts.all(|part| !matches!(part, "" | "." | ".."));
    let is_cdi_kind = path
        .split_once('/')
        .is_some_and(|(vendor, class)| vendor.trim_matches('.').contains('.') && !class.contains(['/', '=']));
    let wrong =
        ("it isn't the path of a device", "use device paths or CDI kinds: `/dev/fuse,nvidia.com/gpu`");
    (is_plain || is_cdi_kind).then(|| path.to_owned()).ok_or(wrong)
}

fn mount(path: &str) -> Result<String, (&'static str, &'static str)> {
    let is_plain = path.starts_with('/') && path.split('/').all(|part| part != "..");
    is_plain
        .then(|| path.to_owned())
        .ok_or(("it isn't an absolute path without `..`", "for example `/srv,/var/log`"))
}

fn capability(name: &str) -> Result<String, (&'static str, &'static str)> {
    let wrong = ("Linux has no such capability", "`man 7 capabilities` lists them: `NET_RAW,SYS_NICE`");
    Privileges::capability(name).map(str::to_owned).ok_or(wrong)
}
