//! Resolves the settings of a daemon: from the typed arguments (`LowArgs` in ripgrep's words) to their meaning
//! (`NodeConfig`).
//!
//! Flags win over the environment, the environment over the file (`/etc/mill/node.kdl`), the file over defaults.

mod allowed;
mod backups;
mod file;
mod machine;
mod plane;
mod registries;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use mill_cli::{BackupSettings, CliError, NodeArgs, SOCKET};
use mill_drivers_runtime::images::RegistrySettings;
use mill_drivers_system::mounts::{resolved, resolved_place};
use mill_model::limits::NAME_LENGTH_MAX;
use mill_model::{NodeName, Privileges};
use tracing_subscriber::EnvFilter;

use file::NodeFile;
pub(crate) use plane::PlaneConfig;

pub(crate) const PLANE_SOCKET: &str = "/run/mill/plane.sock";
/// Directory where a node keeps its data.
pub(crate) const DATA_DIR: &str = "/var/lib/mill";
/// Directory where `mill dev` keeps its data. A trial must not touch a real node's state.
pub(crate) const DEV_DATA_DIR: &str = "/var/lib/mill-dev";
/// The cgroup of all containers.
pub(crate) const CGROUP_PARENT: &str = "/mill";
/// Socket of containerd on Debian and most other systems.
pub(crate) const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";

/// Settings of a daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeConfig {
    pub(crate) name: NodeName,
    /// Directory for state, logs and images.
    pub(crate) data_dir: PathBuf,
    /// The control socket.
    pub(crate) socket: PathBuf,
    pub(crate) plane_socket: PathBuf,
    pub(crate) plane: PlaneStarter,
    pub(crate) listen: SocketAddr,
    /// Address at which other nodes reach the machine. `None` if `init` sets it, or the address of the default route
    /// is used.
    pub(crate) advertise: Option<IpAddr>,
    pub(crate) containerd: Containerd,
    pub(crate) registries: RegistrySettings,
    /// Privileges that deployers may use on the machine.
    pub(crate) allowed: Privileges,
    /// Paths that containers may mount.
    pub(crate) mounts: Vec<String>,
    /// `None` if the node writes no backups by itself.
    pub(crate) backups: Option<BackupSettings>,
    /// The cgroup of all containers, from a hierarchy's root: `/mill`.
    pub(crate) cgroup_parent: String,
    /// Level and format of the log.
    pub(crate) log: Log,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlaneStarter {
    /// The daemon, if it finds none. The plane outlives it.
    Daemon,
    /// The service manager, as a unit of its own. A daemon that finds none waits for it.
    Unit,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Containerd {
    /// The one at this socket.
    Socket(PathBuf),
    /// One of Mill's own, supervised, with its own root and socket below the data directory.
    Own,
    /// The one at this socket if it is there when the daemon starts, else one of its own.
    Auto(PathBuf),
}

/// Level and format of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Log {
    /// A filter, as `tracing_subscriber::EnvFilter` reads it.
    pub(crate) filter: String,
    /// One JSON object a line instead of text.
    pub(crate) json: bool,
}

/// Settings that differ between `mill daemon` and `mill dev`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunMode {
    /// A node of a cluster.
    Daemon,
    /// A cluster of one, to try things out.
    Dev,
    /// A plane, which shares a few settings with its daemon and isn't disturbed by the others.
    Plane,
}

/// Settings that are also a plane's.
const PLANES: [&str; 4] = ["data-dir", "plane-socket", "log", "log-format"];

/// Sources of settings besides flags.
pub(crate) struct Sources<'a> {
    pub(crate) env: &'a dyn Fn(&str) -> Option<String>,
    /// Text of the settings file and its name; `None`: there is none.
    pub(crate) file: Option<(&'a str, &'a Path)>,
    /// Returns the machine's host name as the kernel reports it.
    pub(crate) hostname: &'a str,
}

/// A setting as text, and where it came from.
struct Setting {
    text: String,
    from: String,
}

/// Flags over environment over file.
struct Settings<'a> {
    args: &'a NodeArgs,
    flavour: RunMode,
    env: &'a dyn Fn(&str) -> Option<String>,
    file: NodeFile,
}

impl Settings<'_> {
    fn get(&self, flag: &str, typed: Option<&String>) -> Option<Setting> {
        let variable = match flag {
            "name" => "MILL_NODE_NAME".to_owned(),
            _ => format!("MILL_{}", flag.replace('-', "_").to_ascii_uppercase()),
        };
        let typed = typed.map(|text| Setting { text: text.clone(), from: format!("--{flag}") });
        let from_env = || {
            let text = (self.env)(&variable).filter(|text| !text.is_empty())?;
            Some(Setting { text, from: variable.clone() })
        };
        let from_file = || {
            let (text, place) = self.file.get(flag)?;
            Some(Setting { text: text.to_owned(), from: place })
        };
        let others = self.flavour != RunMode::Plane || PLANES.contains(&flag);
        typed.or_else(|| from_env().filter(|_| others)).or_else(|| from_file().filter(|_| others))
    }

    fn parse<T: FromStr<Err: std::error::Error>>(
        &self,
        flag: &str,
        typed: Option<&String>,
        hint: &str,
    ) -> Result<Option<T>, CliError> {
        let Some(setting) = self.get(flag, typed) else { return Ok(None) };
        setting.text.parse().map(Some).map_err(|wrong: T::Err| {
            CliError::usage(format!("{} can't be `{}`", setting.from, setting.text)).source(&wrong).hint(hint)
        })
    }

    fn path(&self, flag: &str, typed: Option<&String>, default: &str) -> Result<PathBuf, CliError> {
        let Some(setting) = self.get(flag, typed) else { return Ok(default.into()) };
        let path = PathBuf::from(&setting.text);
        match path.is_absolute() {
            true => Ok(path),
            false => Err(CliError::usage(format!("{} can't be `{}`", setting.from, setting.text))
                .because("the daemon doesn't accept relative paths")
                .hint("use an absolute path")),
        }
    }
}

impl NodeConfig {
    pub(crate) fn resolve(
        args: &NodeArgs,
        flavour: RunMode,
        sources: &Sources<'_>,
    ) -> Result<Self, CliError> {
        let file = match sources.file {
            Some((text, path)) => NodeFile::parse(text, path)?,
            None => NodeFile::default(),
        };
        let settings = Settings { args, flavour, env: sources.env, file };
        let dev = flavour == RunMode::Dev;
        let listen_default = match dev {
            true => SocketAddr::from((Ipv4Addr::LOCALHOST, mill_api::client::DEFAULT_PORT)),
            false => SocketAddr::from((Ipv4Addr::UNSPECIFIED, mill_api::client::DEFAULT_PORT)),
        };
        let advertise =
            settings.parse("advertise", args.advertise.as_ref(), "an address such as 10.0.0.1")?;
        Ok(Self {
            name: settings.node_name(sources.hostname)?,
            data_dir: settings.path(
                "data-dir",
                args.data_dir.as_ref(),
                if dev { DEV_DATA_DIR } else { DATA_DIR },
            )?,
            socket: settings.path("socket", args.socket.as_ref(), SOCKET)?,
            plane_socket: settings.path("plane-socket", args.plane_socket.as_ref(), PLANE_SOCKET)?,
            listen: settings
                .parse(
                    "listen",
                    args.listen.as_ref(),
                    "an address and a port, such as 0.0.0.0:4400 or [::]:4400",
                )?
                .unwrap_or(listen_default),
            advertise: advertise.or(dev.then_some(IpAddr::V4(Ipv4Addr::LOCALHOST))),
            plane: settings.starts_plane()?,
            containerd: settings.which_containerd(dev)?,
            registries: settings.registries()?,
            allowed: settings.allowed()?,
            mounts: settings.mounts()?,
            backups: settings.backups()?,
            cgroup_parent: settings.cgroup_parent()?,
            log: settings.log()?,
        })
    }

    /// The same, its paths without symbolic links as far as they are there. The kernel, containerd and Mill's other
    /// process tell of files so: by any other name a daemon wouldn't know its own mounts and shims again.
    pub(crate) fn resolved(&self) -> Self {
        Self {
            data_dir: resolved(&self.data_dir),
            socket: resolved_place(&self.socket),
            plane_socket: resolved_place(&self.plane_socket),
            ..self.clone()
        }
    }
}

impl Settings<'_> {
    fn node_name(&self, hostname: &str) -> Result<NodeName, CliError> {
        let hint = "such as `node-1`";
        match self.parse("name", self.args.name.as_ref(), hint)? {
            Some(name) => Ok(name),
            None => as_name(hostname).ok_or_else(|| {
                CliError::usage("this machine has no name")
                    .because(format!("its host name `{hostname}` contains no letter or digit"))
                    .hint("set a node name: `--name node-1`")
            }),
        }
    }

    fn which_containerd(&self, dev: bool) -> Result<Containerd, CliError> {
        let default = if dev { "auto" } else { CONTAINERD_SOCKET };
        let which = self.get("containerd", self.args.containerd.as_ref());
        match which.as_ref().map_or(default, |setting| &setting.text) {
            "own" => Ok(Containerd::Own),
            "auto" => Ok(Containerd::Auto(CONTAINERD_SOCKET.into())),
            _ => self
                .path("containerd", self.args.containerd.as_ref(), CONTAINERD_SOCKET)
                .map(Containerd::Socket)
                .map_err(|error| error.hint("an absolute socket path, `own` or `auto`")),
        }
    }

    /// A path below the root: the root itself holds what isn't Mill's.
    fn cgroup_parent(&self) -> Result<String, CliError> {
        let Some(setting) = self.get("cgroup-parent", self.args.cgroup_parent.as_ref()) else {
            return Ok(CGROUP_PARENT.to_owned());
        };
        let named = |part: &str| !matches!(part, "" | "." | "..");
        match setting.text.strip_prefix('/').is_some_and(|path| path.split('/').all(named)) {
            true => Ok(setting.text),
            false => Err(CliError::usage(format!("{} can't be `{}`", setting.from, setting.text))
                .because("expected an absolute cgroup path that only Mill uses")
                .hint("such as `/mill`")),
        }
    }

    fn starts_plane(&self) -> Result<PlaneStarter, CliError> {
        let Some(who) = self.get("plane", self.args.plane.as_ref()) else { return Ok(PlaneStarter::Daemon) };
        match who.text.as_str() {
            "own" => Ok(PlaneStarter::Daemon),
            "unit" => Ok(PlaneStarter::Unit),
            other => Err(CliError::usage(format!("{} can't be `{other}`", who.from))
                .because("the data plane is started either by the daemon or by systemd")
                .hint("`own` or `unit`")),
        }
    }

    fn log(&self) -> Result<Log, CliError> {
        let filter = self.parse::<EnvFilter>(
            "log",
            self.args.log.as_ref(),
            "a level such as `info` or `debug`, or levels per module: `info,mill_actors=debug`",
        )?;
        let filter = filter.map_or_else(|| "info".to_owned(), |filter| filter.to_string());
        let json = match self.get("log-format", self.args.log_format.as_ref()) {
            None => false,
            Some(format) => match format.text.as_str() {
                "text" => false,
                "json" => true,
                other => {
                    return Err(CliError::usage(format!("{} can't be `{other}`", format.from))
                        .because("unknown log format")
                        .hint("`text` or `json`"));
                }
            },
        };
        Ok(Log { filter, json })
    }
}

/// A host name as a node's name: its first label, in lower case, without what a label can't have.
fn as_name(hostname: &str) -> Option<NodeName> {
    let label = hostname.split('.').next()?.to_ascii_lowercase();
    let fit = |c: char| if c.is_ascii_lowercase() || c.is_ascii_digit() { c } else { '-' };
    let label: String = label.chars().map(fit).take(NAME_LENGTH_MAX).collect();
    NodeName::new(label.trim_matches('-')).ok()
}
