//! Stands between a client and the node, and holds back one request. The client opens a connection for each.

use std::path::PathBuf;

use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::cluster::client::Client;

pub(super) enum Gate {
    Local { listener: UnixListener, node: PathBuf, _directory: TempDir },
    Remote { listener: TcpListener, node: String },
}

impl Gate {
    /// Makes the client connect through a new gate.
    pub(super) async fn before(client: &mut Client) -> Self {
        if let Some(address) = client.shell.variables.get_mut("MILL_ADDR") {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let node = std::mem::replace(address, listener.local_addr().unwrap().to_string());
            return Self::Remote { listener, node };
        }
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("mill.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let node = std::mem::replace(&mut client.shell.node_socket, socket);
        Self::Local { listener, node, _directory: directory }
    }

    /// Waits for the next request, and passes it on after `delay`.
    pub(super) async fn pass(&self, delay: impl Future<Output = ()>) {
        match self {
            Self::Local { listener, node, .. } => {
                let (client, _) = listener.accept().await.unwrap();
                delay.await;
                connect(client, UnixStream::connect(node).await.unwrap());
            }
            Self::Remote { listener, node } => {
                let (client, _) = listener.accept().await.unwrap();
                delay.await;
                let node = TcpStream::connect(node.parse::<std::net::SocketAddr>().unwrap()).await.unwrap();
                client.set_nodelay(true).unwrap();
                node.set_nodelay(true).unwrap();
                connect(client, node);
            }
        }
    }
}

fn connect<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(mut client: S, mut node: S) {
    tokio::spawn(async move { copy_bidirectional(&mut client, &mut node).await });
}
