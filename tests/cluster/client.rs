//! A machine from which a test runs real `mill` commands.

use std::ffi::OsString;
use std::fs;
use std::io::BufRead;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use mill_api::tokens::CreateToken;
use mill_cli::ui::Ui;
use mill_cli::{Exit, Parsed, Shell};
use mill_drivers_system::clock::Clock as _;
use mill_model::Timestamp;
use tempfile::TempDir;
use tokio::time::timeout;

use super::machine::TestNode;
use super::test_cluster::TestCluster;
use super::until;

/// Questions that one command may ask.
const ANSWERS_MAX: usize = 8;

/// Longer than a command waits for a service's health.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The stack of a program's main thread. An unoptimized command needs more than a test's thread has.
const STACK_BYTES: usize = 8 << 20;

/// Runs a test with real commands, on paused time.
pub(super) fn run_test<T: Send>(test: impl AsyncFnOnce() -> T + Send) -> T {
    let on_paused_time = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(Box::pin(test()))
    };
    let builder = thread::Builder::new().stack_size(STACK_BYTES);
    thread::scope(|scope| builder.spawn_scoped(scope, on_paused_time).unwrap().join().unwrap())
}

/// Returns the node of a new cluster that can run Compose projects.
pub(super) async fn only_node() -> TestNode {
    compose_nodes(1).await.remove(0)
}

pub(super) async fn compose_nodes(count: usize) -> Vec<TestNode> {
    compose_machines(count).await.form().await.machines
}

/// Returns machines that can run Compose projects, and haven't started yet.
pub(super) async fn compose_machines(count: usize) -> TestCluster {
    let cluster = TestCluster::of(count, 1);
    // The fake runtime stamps exits with paused time, so that must carry the real date instead of the nodes' clocks alone.
    let date = cluster.machines[0].fakes.clock.now().since(Timestamp(0));
    for machine in &cluster.machines {
        machine.fakes.datapath.be_able();
        machine.fakes.clock.jump_back(date);
    }
    tokio::time::advance(date).await;
    cluster
}

/// A user's shell in a directory called `notes`.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) shell: Shell,
    /// The answer to each question. `None` if there is no terminal.
    pub(super) answer: Option<&'static str>,
    _home: Arc<TempDir>,
}

#[derive(Debug)]
pub(super) struct Output {
    pub(super) exit: Exit,
    /// Stderr, then stdout.
    pub(super) text: String,
}

impl Client {
    /// Returns root's shell on the node.
    pub(super) fn on_node(node: &TestNode) -> Self {
        let mut client = Self::unconnected();
        client.shell.is_root = true;
        client.shell.node_socket = node.socket();
        client
    }

    /// Returns a shell on another machine, which has a new token.
    pub(super) async fn remote(node: &TestNode, token: &CreateToken) -> Self {
        let token = node.api().create_token(token).await.unwrap().token;
        let address = until("the API listens", async || {
            node.api().daemon().await.unwrap().listen.ok_or_else(|| "not yet".to_owned())
        });

        let mut client = Self::unconnected();
        client.shell.variables.insert("MILL_ADDR".to_owned(), address.await.to_string());
        client.shell.variables.insert("MILL_TOKEN".to_owned(), token.to_string());
        client
    }

    fn unconnected() -> Self {
        let home = tempfile::tempdir().unwrap();
        let shell = Shell {
            directory: home.path().join("notes"),
            variables: [("HOME".to_owned(), home.path().display().to_string())].into(),
            is_root: false,
            node_socket: home.path().join("mill.sock"),
        };
        fs::create_dir(&shell.directory).unwrap();
        Self { shell, answer: None, _home: Arc::new(home) }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.shell.directory.join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Runs a command that must have this exit code, and returns its output.
    pub(super) async fn expect(&self, line: &str, exit: Exit) -> String {
        let output = self.run(line).await;
        assert_eq!(output.exit, exit, "mill {line}:\n{}", output.text);
        output.text
    }

    /// Runs `mill` with these arguments, which are separated by spaces.
    pub(super) async fn run(&self, line: &str) -> Output {
        let words = ["mill"].into_iter().chain(line.split_whitespace()).map(OsString::from);
        let Parsed::Client(command) = mill_cli::read(words) else { panic!("`mill {line}` isn't valid") };
        let typed = self.answer.map(|answer| format!("{answer}\n").repeat(ANSWERS_MAX));
        let mut input = typed.as_ref().map(String::as_bytes);
        let mut stdout = vec![];
        let mut stderr = vec![];

        let mut ui = Ui::plain(&mut stdout, &mut stderr);
        ui.asks = input.as_mut().map(|input| -> &mut dyn BufRead { input });
        let exit = timeout(COMMAND_TIMEOUT, command.run_in(self.shell.clone(), &mut ui)).await;
        let text = String::from_utf8([stderr, stdout].concat()).unwrap();
        Output { exit: exit.unwrap_or_else(|_| panic!("`mill {line}` hangs:\n{text:.4000}")), text }
    }
}
