//! Gives an executed program another user, further variables or another working directory than its container has.

use std::fs::File;
use std::path::Path;

use mill_init::ProcessSpec;

use crate::containers::rootfs::{Identity, resolve_in};
use crate::containers::{ContainerError, ExecOverrides};

/// Overrides that were checked against the container's files.
#[derive(Default)]
pub(super) struct Resolved {
    identity: Option<Identity>,
    /// The home directory of the container's own user.
    usual_home: Option<String>,
    env: Vec<(String, String)>,
    pub(super) workdir: Option<String>,
}

impl Resolved {
    /// `usual_uid` is the container's user. It reads the container's files, and so blocks.
    pub(super) fn of(wanted: ExecOverrides, root: File, usual_uid: u32) -> Result<Self, ContainerError> {
        let invalid = |reason: String| Err(ContainerError::BadOverride(reason));
        let is_variable = |(name, value): (&String, &String)| {
            !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0')
        };
        if let Some((name, _)) = wanted.env.iter().find(|variable| !is_variable(*variable)) {
            return invalid(format!("{name:?} isn't a valid environment variable"));
        }
        if let Some(path) = wanted.workdir.as_ref().filter(|path| !Path::new(path).is_absolute()) {
            return invalid(format!("the working directory {path:?} isn't an absolute path"));
        }
        let mut resolved =
            Self { env: wanted.env.into_iter().collect(), workdir: wanted.workdir, ..Self::default() };
        if let Some(user) = &wanted.user {
            let [identity, usual] = resolve_in(root, [user, &usual_uid.to_string()]);
            resolved.identity =
                Some(identity.map_err(|error| ContainerError::BadOverride(error.to_string()))?);
            resolved.usual_home = usual.ok().map(|usual| usual.home);
        }
        Ok(resolved)
    }

    pub(super) fn apply(&self, run: &mut ProcessSpec) {
        if let Some(Identity { uid, gid, groups, home }) = &self.identity {
            // As under Docker, a `HOME` that the image or the config sets stays.
            if self.usual_home.as_ref().is_some_and(|usual| run.env.contains(&variable("HOME", usual))) {
                set(&mut run.env, "HOME", home);
            }
            (run.uid, run.gid, run.groups) = (*uid, *gid, groups.clone());
            if *uid == 0 {
                run.ambient = 0;
            }
        }
        for (name, value) in &self.env {
            set(&mut run.env, name, value);
        }
    }
}

fn set(env: &mut Vec<Vec<u8>>, name: &str, value: &str) {
    let prefix = variable(name, "");
    env.retain(|known| !known.starts_with(&prefix));
    env.push(variable(name, value));
}

fn variable(name: &str, value: &str) -> Vec<u8> {
    format!("{name}={value}").into_bytes()
}
