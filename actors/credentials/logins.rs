//! Opens the cluster's registry logins and gives them to this node's images.
//!
//! The state has the passwords sealed. They are opened here, in memory, whenever the passwords in the state change. A
//! password that can't be opened is left out, and this is reported. Images of that registry are then requested
//! without a login.

use mill_drivers_pki::seal::Seal;
use mill_drivers_runtime::images::{Images, Login, Logins};
use mill_fsm::{Cluster, RegistryLogin};
use mill_model::RegistryHost;

/// Returns the label with which a registry's password is sealed, so that it can't be passed off as the password of
/// another registry.
pub fn label(host: &RegistryHost) -> String {
    format!("registry {host}")
}

/// Gives `images` what the state says.
pub(crate) fn teach(images: &dyn Images, seal: &dyn Seal, cluster: &Cluster) {
    let login = |(host, login): (&RegistryHost, &RegistryLogin)| {
        let opened = seal.open(&label(host), &login.sealed);
        let password = opened.map_err(|error| {
            tracing::error!(%host, %error, "the registry's password can't be decrypted; continuing without credentials");
        });
        let password = String::from_utf8(password.ok()?.expose().clone()).ok()?;
        Some((host.to_string(), Login { user: login.user.clone(), password }))
    };
    images.know(cluster.registries.iter().filter_map(login).collect::<Logins>());
}
