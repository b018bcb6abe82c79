//! Implements the `mill ui` command.
//!
//! # Why
//! - **The browser talks to a proxy on this machine.** Browsers don't trust the cluster's CA, but this client does. So there is
//!   no certificate warning, and the cluster's token never reaches the browser.
//! - **The proxy has a key of its own**, because other users and other websites can connect to its port too.
//! - **The browser gets the key from a private file**, because other users can read a command line.

mod proxy;

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;

use clap::Args;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mill_api::Api;
use mill_local::browser;
use mill_local::host::HOME_VARIABLE;
use serde_json::json;
use tempfile::TempPath;
use tokio::net::TcpListener;

use self::proxy::Proxy;
use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::Ui;
use crate::ui::screen::told_to_end;

/// Connections that are served at once. A browser opens six, and more wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 64;

/// Open the web dashboard in a browser
///
/// Serves the dashboard on this machine, signed in with this client's role, and passes its requests on to the cluster.
/// There is no certificate warning. Anyone on this machine who has the printed link can use it. Press Ctrl-C to stop.
#[derive(Debug, Args)]
pub(crate) struct DashboardArgs {
    /// Local port to listen on (default: any free port)
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,

    /// Only print the link
    #[arg(long)]
    no_open: bool,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &DashboardArgs) -> Result<(), CliError> {
    // A wrong address or token is an error of the command, and no empty page.
    let caller = api.whoami().await?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port.unwrap_or_default()));
    let listener = TcpListener::bind(address).await.map_err(|error| {
        CliError::new(Exit::Failed, format!("failed to listen on {address}"))
            .source(&error)
            .hint("choose another `--port`, or leave it out")
    })?;
    let proxy = Proxy::new(api.clone())?;
    let url = proxy.login_url(listener.local_addr()?);
    let mut redirect =
        if args.no_open { None } else { write_redirect(&url).filter(|file| browser::open(file)) };
    ui.line(&json!({"url": url}), |_, _| url.clone())?;
    let opening = if redirect.is_some() { "if no browser opens, open this link" } else { "open this link" };
    ui.say(&format!("{opening} for the dashboard of {} as {}; Ctrl-C stops it", caller.node, caller.role))?;
    let (mut connections, mut ends) = (FuturesUnordered::new(), pin!(told_to_end()));
    loop {
        tokio::select! {
            // A connection that was reset before it was accepted is no reason to stop.
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => if let Ok((stream, _)) = accepted {
                connections.push(proxy.serve(stream));
            },
            Some(()) = connections.next() => {}
            () = proxy.signed_in(), if redirect.is_some() => redirect = None,
            () = &mut ends => return Ok(()),
        }
    }
}

/// Writes a page that leads to `url`, for this user alone. Sandboxed browsers can't read `/tmp` or hidden directories.
fn write_redirect(url: &str) -> Option<TempPath> {
    let mut name = tempfile::Builder::new();
    name.prefix("mill-ui-").suffix(".html");
    let in_home = std::env::var_os(HOME_VARIABLE).and_then(|home| name.tempfile_in(home).ok());
    let mut file = in_home.or_else(|| name.tempfile().ok())?;
    writeln!(file, r#"<!doctype html><title>Mill</title><meta http-equiv="refresh" content="0;url={url}">"#)
        .ok()?;
    Some(file.into_temp_path())
}
