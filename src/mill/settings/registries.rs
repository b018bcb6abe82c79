//! The settings `insecure-registries`, `credential-helpers` and `registry-mirrors`: lists with commas between registries.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use mill_cli::CliError;
use mill_drivers_runtime::images::{CredentialHelper, RegistryMirror, RegistrySettings};
use mill_model::RegistryHost;
use mill_model::image::{DEFAULT_REGISTRY, canonical_registry};

use super::{Setting, Settings};

impl Settings<'_> {
    /// Resolves this machine's settings for single registries.
    pub(super) fn registries(&self) -> Result<RegistrySettings, CliError> {
        let insecure = self.get("insecure-registries", self.args.insecure_registries.as_ref());
        let helpers = self.get("credential-helpers", self.args.credential_helpers.as_ref());
        let mirrors = self.get("registry-mirrors", self.args.registry_mirrors.as_ref());
        Ok(RegistrySettings {
            mirrors: mirrors.as_ref().map_or(Ok(BTreeMap::new()), mirrors_by_host)?,
            insecure: insecure.as_ref().map_or(Ok(BTreeSet::new()), hosts)?,
            helpers: helpers.as_ref().map_or(Ok(BTreeMap::new()), helpers_by_host)?,
        })
    }
}

fn hosts(setting: &Setting) -> Result<BTreeSet<String>, CliError> {
    let hint = "comma-separated registry hosts, as in image references: `10.0.0.5:5000,reg.lan`";
    setting.text.split(',').map(|name| host(name).map_err(|wrong| refused(setting, &*wrong, hint))).collect()
}

fn helpers_by_host(setting: &Setting) -> Result<BTreeMap<String, CredentialHelper>, CliError> {
    let hint =
        "registries with their helpers, such as `123456789012.dkr.ecr.eu-west-1.amazonaws.com=ecr-login`";
    let read = |entry: &str| -> Result<(String, CredentialHelper), Box<dyn Error>> {
        let (registry, helper) =
            entry.split_once('=').ok_or("expected `=` between the registry and its helper")?;
        Ok((host(registry)?, helper.trim().parse()?))
    };
    setting
        .text
        .split(',')
        .map(|entry| read(entry).map_err(|wrong| refused(setting, &*wrong, hint)))
        .collect()
}

fn mirrors_by_host(setting: &Setting) -> Result<BTreeMap<String, RegistryMirror>, CliError> {
    let hint = "`mirror.example.com` for Docker Hub, `ghcr.io=cache.lan/ghcr` for another registry; one \
                without TLS is written without `http://`, and must be listed in `insecure-registries` too";
    let mut mirrors = BTreeMap::new();
    let mut read = |entry: &str| -> Result<(), Box<dyn Error>> {
        let (registry, mirror) = entry.split_once('=').unwrap_or((DEFAULT_REGISTRY, entry));
        let registry = canonical_registry(&host(registry)?).to_owned();
        mirrors
            .insert(registry, mirror.parse()?)
            .map_or(Ok(()), |_| Err("a registry can have only one mirror".into()))
    };
    setting
        .text
        .split(',')
        .try_for_each(|entry| read(entry).map_err(|wrong| refused(setting, &*wrong, hint)))?;
    Ok(mirrors)
}

fn host(text: &str) -> Result<String, Box<dyn Error>> {
    Ok(text.trim().parse::<RegistryHost>()?.into())
}

fn refused(setting: &Setting, wrong: &dyn Error, hint: &str) -> CliError {
    CliError::usage(format!("{} can't be `{}`", setting.from, setting.text)).source(wrong).hint(hint)
}
