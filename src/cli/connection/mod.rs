//! Selects the cluster for a command, and the connection to it: flags, then environment variables, then the context that
//! the Compose file pins, then this machine's socket (for root), then the current context.
//!
//! The inputs of that choice belong here too: the [`shell`] that runs the command, and the stored [`contexts`].

pub(crate) mod contexts;
pub(crate) mod invocation;
pub(crate) mod logins;
pub(crate) mod remote;
pub(crate) mod shell;
pub(crate) mod text_file;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Arg, Args};
use mill_api::Token;
use mill_api::client::{Address, Addresses, Api};
use mill_api::nodes::Node;

use mill_local::host::CAN_BE_NODE;
use mill_model::NodeName;

use self::contexts::{Context, Contexts, ContextsError, SshLogin};
use self::shell::{SOCKET, Shell};
use self::text_file::read_text;
use super::error::CliError;
use super::exit::Exit;

/// Options for the answer's format and the connection.
#[derive(Debug, Default, Clone, Args)]
pub struct ConnectionArgs {
    /// Print output as JSON
    #[arg(long, help_heading = "Output and connection")]
    pub json: bool,

    /// Context to use [env: MILL_CONTEXT]
    #[arg(long, value_name = "NAME", help_heading = "Output and connection")]
    pub(crate) context: Option<String>,

    /// API address to connect to, using the token in MILL_TOKEN. Separate those of several nodes by commas [env: MILL_ADDR]
    #[arg(long, value_name = "URL", help_heading = "Output and connection", conflicts_with = "context")]
    pub(crate) addr: Option<String>,

    /// Local daemon socket to connect to [env: MILL_SOCKET]
    #[arg(
        long,
        value_name = "PATH",
        help_heading = "Output and connection",
        conflicts_with_all = ["context", "addr"]
    )]
    pub(crate) socket: Option<PathBuf>,

    /// Environment of the Compose file, which selects the project and its cluster
    #[arg(long = "env", alias = "environment", value_name = "NAME", help_heading = "Output and connection")]
    pub(crate) environment: Option<String>,

    /// Make `--env` a preview: an isolated copy of this environment
    #[arg(
        long,
        value_name = "ENVIRONMENT",
        requires = "environment",
        help_heading = "Output and connection"
    )]
    pub(crate) like: Option<String>,
}

/// Renames `--env` for a command in which that option sets a container's variables.
pub(crate) fn long_environment(option: Arg) -> Arg {
    option.alias(None::<&str>).long("environment")
}

/// The inputs that select a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Connection<'a> {
    pub(crate) args: &'a ConnectionArgs,
    pub(crate) shell: &'a Shell,
    /// The context that the Compose file pins.
    pub(crate) pinned: Option<&'a String>,
}

/// A way to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConnectionTarget {
    /// This machine's daemon.
    Socket(PathBuf),
    /// A cluster's API.
    Remote {
        address: Address,
        /// Other nodes, for when that one doesn't answer.
        others: Vec<Address>,
        token: Token,
    },
}

impl Connection<'_> {
    /// Returns false if the cluster is reached over the network. Without any cluster this machine may become its node.
    pub(crate) fn is_on_node(&self) -> bool {
        CAN_BE_NODE && !matches!(self.way(), Ok(ConnectionTarget::Remote { .. }))
    }

    /// Returns true if the cluster is on another machine.
    pub(crate) fn is_remote(&self) -> bool {
        let Ok(ConnectionTarget::Remote { address, .. }) = self.way() else { return false };
        address.ssh.is_some()
            || address.host != "localhost" && !address.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Returns true if an option or a variable chooses the cluster.
    pub(crate) fn is_explicit(&self) -> bool {
        let is_set = |name| self.shell.variable(name).is_some();
        self.args.context.is_some()
            || self.args.addr.is_some()
            || self.args.socket.is_some()
            || ["MILL_SOCKET", "MILL_ADDR", "MILL_CONTEXT"].into_iter().any(is_set)
    }

    /// Names the cluster for a person. `None` if there is none.
    pub(crate) fn describe(&self) -> Option<String> {
        let ConnectionTarget::Remote { address, .. } = self.way().ok()? else {
            return Some("local cluster".to_owned());
        };
        Some(match self.saved_context() {
            Some((_, name, _)) => format!("cluster {name} ({address})"),
            None => format!("cluster {address}"),
        })
    }

    pub(crate) fn api(&self) -> Result<Api, CliError> {
        match self.way()? {
            ConnectionTarget::Socket(_) if cfg!(windows) => Err(CliError::usage(
                "a local socket can't be used on Windows",
            )
            .hint("leave out `--socket` and MILL_SOCKET, and connect with `mill login https://HOST:4400`")),
            ConnectionTarget::Socket(path) => Ok(Api::local(path)),
            ConnectionTarget::Remote { address, others, token } => {
                remote::connect(Addresses::new(address, others), &token, self.shell)
            }
        }
    }

    /// Takes note of where a cluster's nodes are, if it is reached by what is remembered of it. Nothing depends on that: what
    /// can't be kept is left out.
    pub(crate) fn learn(&self, nodes: &[Node]) {
        let _ = self.save_ssh_logins(&BTreeMap::new(), nodes);
    }

    /// Drops a removed node from the cluster's contexts. Returns the context's name and address, if the latter has changed.
    /// A failure is ignored: commands then try the node first, and the others after it.
    pub(crate) fn forget(&self, node: &Node) -> Option<(String, String)> {
        let (path, name, Context { url, .. }) = self.saved_context()?;
        let new_url = Contexts::change(&path, |contexts| {
            for context in contexts.contexts.values_mut().filter(|context| context.url == url) {
                context.forget(node);
            }
            Some(contexts.contexts.get(&name)?.url.clone())
        });
        Some((name, new_url.ok()?.filter(|new_url| *new_url != url)?))
    }

    /// Adds logins to the cluster's contexts, along with the addresses of its nodes.
    pub(crate) fn save_ssh_logins(
        &self,
        logins: &BTreeMap<NodeName, SshLogin>,
        nodes: &[Node],
    ) -> Result<(), ContextsError> {
        // A user who names an address in the environment has no contexts, and gets none by that.
        let Some((path, _, Context { url, .. })) = self.saved_context() else { return Ok(()) };
        Contexts::change(&path, |contexts| {
            for context in contexts.contexts.values_mut().filter(|context| context.url == url) {
                context.ssh.extend(logins.clone());
                context.learn(nodes);
            }
        })
    }

    pub(crate) fn ssh_logins(&self) -> BTreeMap<NodeName, SshLogin> {
        self.saved_context().map(|(.., context)| context.ssh).unwrap_or_default()
    }

    /// Returns the file of the contexts, and a context for the cluster's address with its name.
    fn saved_context(&self) -> Option<(PathBuf, String, Context)> {
        let Ok(ConnectionTarget::Remote { address, token, .. }) = self.way() else { return None };
        let path = contexts::path(&|name| self.shell.variable(name)).ok()?;
        let contexts = Contexts::load(&path).ok()?.contexts.into_iter();
        let url = address.to_string();
        let (name, context) = contexts
            .filter(|(_, context)| context.url == url)
            .max_by_key(|(_, context)| context.token == token)?;
        Some((path, name, context))
    }

    /// Chooses a way: what is nearer to the user wins.
    pub(crate) fn way(&self) -> Result<ConnectionTarget, CliError> {
        let env = &|name: &str| self.shell.variable(name);
        if let Some(socket) = &self.args.socket {
            return Ok(ConnectionTarget::Socket(socket.clone()));
        }
        if let Some(addr) = &self.args.addr {
            return remote(addr, env);
        }
        if let Some(context) = &self.args.context {
            return of_context(Some(context), env);
        }
        if let Some(socket) = env("MILL_SOCKET") {
            return Ok(ConnectionTarget::Socket(socket.into()));
        }
        if let Some(addr) = env("MILL_ADDR") {
            return remote(&addr, env);
        }
        if let Some(context) = env("MILL_CONTEXT") {
            return of_context(Some(&context), env);
        }
        if let Some(pinned) = self.pinned {
            return of_context(Some(pinned), env).map_err(|error| {
                error.context(format!("the Compose file pins the context `{pinned}`")).hint(format!(
                    "create it with `mill login URL --name {pinned}`, or choose a cluster with `--context` or `--socket`"
                ))
            });
        }
        let socket = &self.shell.node_socket;
        if self.shell.is_root && socket.exists() {
            return Ok(ConnectionTarget::Socket(socket.clone()));
        }
        of_context(None, env).map_err(|error| match error.exit {
            Exit::Unreachable if socket.exists() => {
                CliError::new(Exit::Unreachable, "permission denied: the local daemon accepts only root")
                    .because(format!("{SOCKET} exists, but you aren't root and have no current context"))
                    .hint("try again with sudo, or `mill login https://HOST:4400`")
            }
            _ => error,
        })
    }
}

/// Returns a hint for a user who has chosen a context, if commands don't use it by themselves. `None` if they do.
pub(crate) fn unheeded(context: &str) -> Option<String> {
    let usual = Connection { args: &ConnectionArgs::default(), shell: &Shell::of_process(), pinned: None };
    told_of(context, usual.way().ok()?)
}

fn told_of(context: &str, way: ConnectionTarget) -> Option<String> {
    let ConnectionTarget::Socket(socket) = way else { return None };
    Some(format!(
        "commands still use the local daemon at {}; to use the context, pass `--context {context}` \
         or set MILL_CONTEXT={context}",
        socket.display()
    ))
}

fn remote(addr: &str, env: &dyn Fn(&str) -> Option<String>) -> Result<ConnectionTarget, CliError> {
    let parse = |text: &str| {
        text.parse().map_err(|wrong: mill_api::client::AddressError| {
            CliError::usage("invalid address").source(&wrong).hint("`mill --addr https://10.0.0.1:4400 …`")
        })
    };
    let mut listed = addr.split([',', '\n']).map(str::trim).filter(|text| !text.is_empty());
    let address = parse(listed.next().unwrap_or_default())?;
    let others = listed.map(parse).collect::<Result<_, _>>()?;
    let from_file = |path: String| {
        read_text(Path::new(&path)).map_err(|error| {
            CliError::usage(format!("MILL_TOKEN_FILE names {path}, which can't be read"))
                .source(&error)
                .hint("check the file's path and permissions")
        })
    };
    let token = match (env("MILL_TOKEN"), env("MILL_TOKEN_FILE")) {
        (Some(token), _) => token,
        (None, Some(path)) => from_file(path)?,
        (None, None) => {
            return Err(CliError::usage(format!("there is no token for {addr}"))
                .because("an address needs a token, and MILL_TOKEN isn't set")
                .hint("set MILL_TOKEN, or MILL_TOKEN_FILE, to the token that `mill init` printed"));
        }
    };
    let token = token.parse().map_err(|wrong: mill_api::token::TokenError| {
        CliError::usage("the token can't be used")
            .source(&wrong)
            .hint("check that you copied the whole token")
    })?;
    Ok(ConnectionTarget::Remote { address, others, token })
}

fn of_context(
    name: Option<&String>,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<ConnectionTarget, CliError> {
    let path = contexts::path(env)?;
    let contexts = Contexts::load(&path)?;
    let Some(name) = name.or(contexts.current.as_ref()) else {
        const GET_A_CLUSTER: &str = "set up a server with `mill init USER@HOST`, or connect to a cluster with `mill login https://HOST:4400`";
        let error = CliError::new(Exit::Unreachable, "no cluster is configured");
        if !CAN_BE_NODE {
            return Err(error
                .because(format!("there is no context in {}", path.display()))
                .hint(GET_A_CLUSTER));
        }
        return Err(error
            .because(format!("there is no daemon socket at {SOCKET} and no context in {}", path.display()))
            .hint(format!(
                "{GET_A_CLUSTER}. To run Mill on this machine, use `systemctl start mill` or `mill dev`"
            )));
    };
    let Some(context) = contexts.contexts.get(name) else {
        let known: Vec<&str> = contexts.contexts.keys().map(String::as_str).collect();
        let hint = match known.as_slice() {
            [] => "no contexts exist yet: `mill login URL` or `mill init` creates one".to_owned(),
            _ => format!("there are: {}", known.join(", ")),
        };
        return Err(CliError::usage(format!("there is no context `{name}`"))
            .because(format!("{} doesn't have it", path.display()))
            .hint(hint));
    };
    let address = context.url.parse().map_err(|wrong: mill_api::client::AddressError| {
        CliError::usage(format!("context `{name}` can't be used"))
            .source(&wrong)
            .hint(format!("fix its `url` in {}", path.display()))
    })?;
    let others = context.others.iter().filter_map(|url| url.parse().ok()).collect();
    Ok(ConnectionTarget::Remote { address, others, token: context.token.clone() })
}

#[cfg(test)]
mod tests {
    use mill_api::token::TokenKind;
    use mill_api::trust::Fingerprint;

    use super::*;

    fn token(byte: u8) -> Token {
        Token::new(TokenKind::Api, [byte; 20], Fingerprint::of(b"ca"))
    }

    struct World {
        home: tempfile::TempDir,
        env: Vec<(&'static str, String)>,
        is_root: bool,
        socket: bool,
        pinned: Option<String>,
    }

    impl World {
        fn new(is_root: bool, socket: bool) -> Self {
            Self { home: tempfile::tempdir().unwrap(), env: vec![], is_root, socket, pinned: None }
        }

        fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
            self.env.push((name, value.into()));
            self
        }

        fn logged_in(self) -> Self {
            let path = self.home.path().join("mill/contexts.json");
            for (name, secret) in [("far", 1), ("near", 2)] {
                let context = Context::new(format!("https://{name}:4400"), token(secret));
                Contexts::change(&path, |contexts| contexts.add(name, context)).unwrap();
            }
            self
        }

        fn choose(&self, reach: &ConnectionArgs) -> Result<String, CliError> {
            let home = ("XDG_CONFIG_HOME", self.home.path().display().to_string());
            let variables = self.env.iter().cloned().chain([home]);
            let shell = Shell {
                directory: self.home.path().to_owned(),
                variables: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
                is_root: self.is_root,
                node_socket: self.home.path().join("mill.sock"),
            };
            if self.socket {
                std::fs::write(&shell.node_socket, "").unwrap();
            }
            Connection { args: reach, shell: &shell, pinned: self.pinned.as_ref() }.way().map(|way| match way
            {
                ConnectionTarget::Socket(path) if path == shell.node_socket => SOCKET.to_owned(),
                ConnectionTarget::Socket(path) => path.display().to_string(),
                ConnectionTarget::Remote { address, .. } => address.to_string(),
            })
        }
    }

    #[test]
    fn address_may_list_several_nodes() {
        let env = |name: &str| (name == "MILL_TOKEN").then(|| token(1).to_string());
        let Ok(ConnectionTarget::Remote { address, others, .. }) = remote("a:1, https://b:2,\nc:3\n", &env)
        else {
            panic!("the list isn't read");
        };
        assert_eq!(Vec::from_iter([address].iter().chain(&others).map(|it| it.port)), [1, 2, 3]);
        assert!(remote(" , ", &env).is_err() && remote("a:1,b:x", &env).is_err());
    }

    #[test]
    fn pinned_context_yields_only_to_options_and_variables() {
        let pinning =
            |name: &str| World { pinned: Some(name.to_owned()), ..World::new(true, true).logged_in() };
        assert_eq!(pinning("far").choose(&none()).unwrap(), "https://far:4400");
        assert_eq!(pinning("far").with("MILL_CONTEXT", "near").choose(&none()).unwrap(), "https://near:4400");
        assert!(pinning("prod").choose(&none()).unwrap_err().message.contains("pins the context `prod`"));
    }

    fn none() -> ConnectionArgs {
        ConnectionArgs::default()
    }

    #[test]
    fn whoever_chooses_a_context_is_told_if_the_daemon_here_goes_before_it() {
        let told = told_of("prod", ConnectionTarget::Socket(SOCKET.into())).unwrap();
        assert!(told.contains(SOCKET) && told.contains("`--context prod`"), "{told}");
        let address = "https://far:4400".parse().unwrap();
        let far = ConnectionTarget::Remote { address, others: vec![], token: token(1) };
        assert_eq!(told_of("prod", far), None);
    }

    #[test]
    fn what_is_nearer_to_the_user_wins() {
        let token = token(3).to_string();
        let addr = || ConnectionArgs { addr: Some("flag".into()), ..none() };
        let context = || ConnectionArgs { context: Some("far".into()), ..none() };
        let socket = || ConnectionArgs { socket: Some("/s".into()), ..none() };
        for (world, reach, way) in [
            (World::new(true, true).logged_in(), none(), SOCKET),
            (World::new(false, true).logged_in(), none(), "https://near:4400"),
            (World::new(true, false).logged_in(), none(), "https://near:4400"),
            (World::new(true, true).logged_in(), context(), "https://far:4400"),
            (World::new(true, true).logged_in().with("MILL_CONTEXT", "far"), none(), "https://far:4400"),
            (World::new(true, true).with("MILL_TOKEN", &token), addr(), "https://flag:4400"),
            (
                World::new(true, true).with("MILL_TOKEN", &token).with("MILL_ADDR", "env"),
                none(),
                "https://env:4400",
            ),
            (
                World::new(true, true).with("MILL_TOKEN", &token).with("MILL_ADDR", "env"),
                addr(),
                "https://flag:4400",
            ),
            (World::new(false, true).with("MILL_ADDR", "env").with("MILL_SOCKET", "/e"), none(), "/e"),
            (World::new(false, false).with("MILL_SOCKET", "/e"), socket(), "/s"),
        ] {
            assert_eq!(world.choose(&reach).unwrap(), way);
        }
    }

    #[test]
    fn without_a_way_it_says_how_to_get_one() {
        for (world, reach, exit, hint) in [
            (World::new(true, false), none(), Exit::Unreachable, "mill dev"),
            (World::new(false, false), none(), Exit::Unreachable, "mill login"),
            (World::new(false, false), none(), Exit::Unreachable, "mill init USER@HOST"),
            (World::new(false, true), none(), Exit::Unreachable, "sudo"),
            (
                World::new(true, true).logged_in(),
                ConnectionArgs { context: Some("fra".into()), ..none() },
                Exit::Usage,
                "far, near",
            ),
            (World::new(true, true).with("MILL_ADDR", "a"), none(), Exit::Usage, "MILL_TOKEN"),
            (
                World::new(true, true).with("MILL_ADDR", "a").with("MILL_TOKEN", "x"),
                none(),
                Exit::Usage,
                "the whole token",
            ),
            (World::new(true, true).with("MILL_ADDR", "http://a"), none(), Exit::Usage, "https://"),
        ] {
            let error = world.choose(&reach).unwrap_err();
            assert_eq!(error.exit, exit, "{error:?}");
            assert!(error.hint.as_ref().unwrap().contains(hint), "{error:?}");
        }
    }
}
