//! The CLI's memory of clusters: `~/.config/mill/contexts.json`, readable by its owner only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use mill_api::Token;
use mill_api::client::Address;
use mill_api::nodes::Node;
use mill_local::host::HOME_VARIABLE;
use mill_local::ssh::Destination;
use mill_model::NodeName;
use mill_model::networks::is_reachable;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::error::CliError;
use crate::exit::Exit;

/// The clusters that were logged in to.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// Context that is used unless another is requested.
    #[serde(default)]
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// One of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) url: String,
    /// The same of the other nodes, as the cluster told last: any of them will do when that one is gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) others: Vec<String>,
    /// Also says which CA to trust.
    pub(crate) token: Token,
    /// The logins with which `mill init` and `mill node add` reached the nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) ssh: BTreeMap<NodeName, SshLogin>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SshLogin {
    pub(crate) destination: Destination,
    /// The host name or address behind the destination. With NAT, it is the only way to the node's API.
    pub(crate) host: String,
}

/// Error of reading or writing the contexts.
#[derive(Debug, Error)]
pub(crate) enum ContextsError {
    /// Neither `XDG_CONFIG_HOME` nor `HOME` is set.
    #[error("the config directory is unknown: set XDG_CONFIG_HOME or {HOME_VARIABLE}")]
    Homeless,
    /// It can't be read.
    #[error("{} can't be read", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// Others can read it.
    #[cfg(unix)]
    #[error("{} contains tokens, but is accessible to other users", path.display())]
    Open { path: PathBuf },
    /// It isn't what Mill wrote.
    #[error("{} isn't a valid contexts file", path.display())]
    Garbled { path: PathBuf, source: serde_json::Error },
    /// It can't be written.
    #[error("{} can't be written", path.display())]
    Write { path: PathBuf, source: io::Error },
}

impl From<ContextsError> for CliError {
    fn from(error: ContextsError) -> Self {
        let hint = match &error {
            ContextsError::Homeless => format!("set {HOME_VARIABLE}, or MILL_ADDR and MILL_TOKEN"),
            #[cfg(unix)]
            ContextsError::Open { path } => format!("`chmod 600 {}`", path.display()),
            ContextsError::Garbled { path, .. } => {
                format!(
                    "fix the file, or remove it: `rm {}` deletes the contexts, but doesn't revoke their tokens",
                    path.display()
                )
            }
            ContextsError::Read { .. } | ContextsError::Write { .. } => {
                "check its permissions and the free disk space".to_owned()
            }
        };
        Self::new(Exit::Usage, "failed to access the saved contexts").source(&error).hint(hint)
    }
}

pub(crate) fn path(env: &dyn Fn(&str) -> Option<String>) -> Result<PathBuf, ContextsError> {
    let set = |name| env(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = set("XDG_CONFIG_HOME").or_else(|| Some(set(HOME_VARIABLE)?.join(".config")));
    Ok(config.ok_or(ContextsError::Homeless)?.join("mill").join("contexts.json"))
}

impl Context {
    /// A cluster of which one node is known.
    pub(crate) const fn new(url: String, token: Token) -> Self {
        Self { url, others: vec![], token, ssh: BTreeMap::new() }
    }

    /// Returns true if one of the cluster's nodes is known to be at `url`.
    pub(crate) fn is_at(&self, url: &str) -> bool {
        self.url == url || self.others.iter().any(|other| other == url)
    }

    /// Returns true if a login is at the same address, or at another node of the same cluster. A node that left may
    /// belong to another cluster by now. The token for this cluster isn't discarded for that.
    fn is_replaced_by(&self, login: &Self) -> bool {
        self.url == login.url || self.is_at(&login.url) && self.token.ca == login.token.ca
    }

    /// Takes note of where the cluster's nodes are. They have the API at the same port.
    pub(crate) fn learn(&mut self, nodes: &[Node]) {
        let mut seen = BTreeSet::from([self.url.clone()]);
        self.others = self.urls_of(nodes).into_iter().filter(|url| seen.insert(url.clone())).collect();
    }

    /// Drops the addresses and the login of a node that was removed. If `url` is one of them, another node's replaces it.
    pub(crate) fn forget(&mut self, node: &Node) {
        let removed = self.urls_of(std::slice::from_ref(node));
        self.ssh.remove(&node.name);
        self.others.retain(|url| !removed.contains(url));
        if removed.contains(&self.url) && !self.others.is_empty() {
            self.url = self.others.remove(0);
        }
    }

    fn urls_of(&self, nodes: &[Node]) -> Vec<String> {
        let Ok(own) = self.url.parse::<Address>() else { return vec![] };
        let logins = nodes.iter().filter_map(|node| self.ssh.get(&node.name));
        let known = nodes.iter().map(Node::public_address).chain(nodes.iter().map(|node| node.advertise));
        let hosts = logins
            .clone()
            .map(|login| login.host.clone())
            .chain(known.filter(is_reachable).map(|host| host.to_string()));
        let addresses: Vec<Address> = if own.ssh.is_some() {
            logins.map(|login| Address::over_ssh(login.destination.clone(), own.port)).collect()
        } else {
            hosts.map(|host| Address::new(host, own.port)).collect()
        };
        addresses.iter().map(Address::to_string).collect()
    }
}

impl Contexts {
    /// Changes what is there. Commands that do so at the same time take turns, so that none undoes another's change.
    pub(crate) fn change<T>(path: &Path, change: impl FnOnce(&mut Self) -> T) -> Result<T, ContextsError> {
        let write = |source| ContextsError::Write { path: path.to_owned(), source };
        let directory = path.parent().unwrap_or(Path::new("."));
        let _turn = lock(directory).map_err(write)?;
        let before = Self::load(path)?;
        let mut contexts = before.clone();
        let changed = change(&mut contexts);
        if contexts != before {
            contexts.save(path)?;
        }
        Ok(changed)
    }

    /// Loads the contexts from a file. Returns none if the file doesn't exist.
    pub(crate) fn load(path: &Path) -> Result<Self, ContextsError> {
        let read = |source| ContextsError::Read { path: path.to_owned(), source };
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(read(error)),
        };
        #[cfg(unix)]
        if fs::metadata(path).map_err(read)?.mode() & 0o077 != 0 {
            return Err(ContextsError::Open { path: path.to_owned() });
        }
        // A person may have edited it.
        let text = mill_config::decode(&text).map_or(text, String::into_bytes);
        serde_json::from_slice(&text)
            .map_err(|source| ContextsError::Garbled { path: path.to_owned(), source })
    }

    /// Writes it whole or not at all.
    fn save(&self, path: &Path) -> Result<(), ContextsError> {
        let write = |source| ContextsError::Write { path: path.to_owned(), source };
        let text = serde_json::to_vec_pretty(self).map_err(|wrong| write(wrong.into()))?;
        let draft = path.with_extension("json.new");
        // A draft that a killed command left may have another mode; a new file has the one that is asked for.
        drop(fs::remove_file(&draft));
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        options.mode(0o600);
        let mut file = options.write(true).create_new(true).open(&draft).map_err(write)?;
        file.write_all(&text).and_then(|()| file.sync_all()).map_err(write)?;
        fs::rename(&draft, path).map_err(write)
    }

    /// Adds a cluster and makes it the current one. A name that is taken by another cluster gets a number.
    pub(crate) fn add(&mut self, name: &str, context: Context) -> String {
        let free = |name: &str| self.contexts.get(name).is_none_or(|old| old.is_replaced_by(&context));
        let name = std::iter::once(name.to_owned())
            .chain((2..=u32::MAX).map(|number| format!("{name}-{number}")))
            .find(|name| free(name))
            .unwrap_or_else(|| name.to_owned());
        self.contexts.insert(name.clone(), context);
        self.current = Some(name.clone());
        name
    }
}

/// Creates the directory of the contexts, for its owner alone.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    builder.recursive(true).create(directory)
}

/// Creates the directory of the contexts, and waits until no other command has locked it.
#[cfg(unix)]
fn lock(directory: &Path) -> io::Result<fs::File> {
    create_directory(directory)?;
    let file = fs::File::open(directory)?;
    file.lock().map(|()| file)
}

/// Windows can't lock a directory. Files in a user's profile inherit permissions that keep other users out.
#[cfg(windows)]
fn lock(directory: &Path) -> io::Result<fs::File> {
    create_directory(directory)?;
    let file = fs::File::create(directory.join("contexts.lock"))?;
    file.lock().map(|()| file)
}

#[cfg(test)]
mod tests {
    use mill_api::token::TokenKind;
    use mill_api::trust::Fingerprint;

    use super::*;
    use crate::tests::fixtures;

    fn context(url: &str) -> Context {
        Context::new(url.into(), Token::new(TokenKind::Api, [7; 20], Fingerprint::of(b"ca")))
    }

    #[test]
    fn what_is_saved_is_loaded_and_is_nobody_elses_to_read() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a/b/contexts.json");
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default());
        let add = |url| Contexts::change(&path, |contexts| contexts.add("node-1", context(url))).unwrap();
        assert_eq!(add("https://10.0.0.1:4400"), "node-1");
        fs::write(path.with_extension("json.new"), "left by a killed command").unwrap();
        assert_eq!(add("https://10.0.0.9:4400"), "node-1-2");
        assert_eq!(add("https://10.0.0.1:4400"), "node-1");
        assert_eq!(Contexts::load(&path).unwrap().contexts.len(), 2);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);

        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
        assert!(matches!(Contexts::load(&path), Err(ContextsError::Open { .. })));
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        fs::write(&path, "\u{feff}{}\r\n").unwrap();
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default(), "an editor has saved it");
        fs::write(&path, "{").unwrap();
        let error = CliError::from(Contexts::load(&path).unwrap_err());
        assert!(error.hint.unwrap().contains("rm "));
    }

    #[test]
    fn the_other_nodes_are_known_by_the_port_of_the_one_that_was_named() {
        let mut context = context("https://10.0.0.1:443");
        let node =
            |advertise: &str| Node { advertise: advertise.parse().unwrap(), ..fixtures::nodes().remove(0) };
        context.learn(&[node("10.0.0.1"), node("10.0.0.2"), node("fd00::3"), node("127.0.0.1")]);
        assert_eq!(context.others, ["https://10.0.0.2:443", "https://[fd00::3]:443"]);
        context.learn(&[node("10.0.0.1")]);
        assert!(context.others.is_empty());
    }

    #[test]
    fn removed_node_gives_way_to_another_one_but_a_load_balancer_stays() {
        let nodes = ["10.0.0.1", "10.0.0.2"]
            .map(|advertise| Node { advertise: advertise.parse().unwrap(), ..fixtures::nodes().remove(0) });
        for (url, expected) in [
            ("https://10.0.0.1:4400", vec!["https://10.0.0.2:4400"]),
            ("https://10.0.0.2:4400", vec!["https://10.0.0.2:4400"]),
            ("https://mill.example.com:4400", vec!["https://mill.example.com:4400", "https://10.0.0.2:4400"]),
        ] {
            let mut context = context(url);
            context.learn(&nodes);
            context.forget(&nodes[0]);
            assert_eq!([vec![context.url], context.others].concat(), expected);
        }
    }

    #[test]
    fn saved_ssh_login_is_read_and_leads_to_a_node_behind_nat() {
        let text = include_str!("../tests/formats/context-ssh.json");
        let mut context: Context = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string_pretty(&context).unwrap(), text.trim_end());
        let node = Node {
            name: "node-2".parse().unwrap(),
            advertise: [10, 0, 0, 2].into(),
            ..fixtures::nodes().remove(0)
        };
        context.learn(&[node]);
        assert_eq!(context.others, ["https://203.0.113.2:4400", "https://10.0.0.2:4400"]);
    }

    #[test]
    fn a_login_at_another_node_takes_its_place_unless_that_is_another_clusters_by_now() {
        let known =
            Context { others: vec!["https://10.0.0.2:4400".into()], ..context("https://10.0.0.1:4400") };
        let there = context("https://10.0.0.2:4400");
        let foreign = Token::new(TokenKind::Api, [8; 20], Fingerprint::of(b"another ca"));
        for (login, name) in [(there.clone(), "prod"), (Context { token: foreign, ..there }, "prod-2")] {
            let mut contexts = Contexts::default();
            contexts.add("prod", known.clone());
            assert_eq!(contexts.add("prod", login), name);
        }
    }

    #[test]
    fn commands_that_change_it_at_once_lose_nothing() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("contexts.json");
        let add = |number: u32| {
            let url = format!("https://10.0.0.{number}:4400");
            Contexts::change(&path, |contexts| contexts.add("node-1", context(&url))).unwrap()
        };
        std::thread::scope(|scope| (0..8).for_each(|number| drop(scope.spawn(move || add(number)))));
        assert_eq!(Contexts::load(&path).unwrap().contexts.len(), 8);
    }

    #[test]
    fn it_is_where_configuration_belongs() {
        for (env, expected) in [
            (vec![("HOME", "/root")], "/root/.config/mill/contexts.json"),
            (vec![("HOME", "/root"), ("XDG_CONFIG_HOME", "/x")], "/x/mill/contexts.json"),
            (vec![("HOME", "/root"), ("XDG_CONFIG_HOME", "")], "/root/.config/mill/contexts.json"),
        ] {
            let get =
                |name: &str| env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
            assert_eq!(path(&get).unwrap(), Path::new(expected));
        }
        assert!(matches!(path(&|_| None), Err(ContextsError::Homeless)));
    }
}
