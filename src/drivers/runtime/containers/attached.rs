//! Executes a program inside a container, with its streams connected to the caller.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::SocketAddr;

use mill_model::limits::EXEC_CHUNK_BYTES;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};

use super::{ContainerError, Signal};

use mill_drivers_network::datapath::in_namespace;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecRequest {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// With a terminal of this size; `None`: with pipes.
    pub terminal: Option<Size>,
    /// True if the node's tools are in its `PATH`.
    pub has_tools: bool,
    pub overrides: ExecOverrides,
}

/// Settings of a program that differ from those of its container.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ExecOverrides {
    /// `user` or `user:group`, by name or number.
    pub user: Option<String>,
    pub env: BTreeMap<String, String>,
    pub workdir: Option<String>,
}

/// A terminal's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// Characters in a line.
    pub columns: u16,
    pub rows: u16,
}

pub type Input = Box<dyn AsyncWrite + Send + Unpin>;

pub type Output = Box<dyn AsyncRead + Send + Unpin>;

/// Request to the task that manages the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecControl {
    /// Its terminal has another size now.
    Resize(Size),
    /// Send it a signal.
    Signal(Signal),
    /// Nothing more will come to be read.
    CloseInput,
}

/// Asks that wait: a person resizes a window some dozen times a second.
const ASKS_MAX: usize = 16;

/// A program that runs.
pub struct ExecSession {
    /// Standard input of the program. [`ExecControl::CloseInput`], sent after this is dropped, marks the end of the
    /// input.
    pub input: Input,
    /// Standard output of the program, with a terminal also its errors. It ends when the last writer ends.
    pub output: Output,
    /// Its errors; with a terminal there are none.
    pub errors: Output,
    /// Handle that controls the program.
    pub hand: ExecHandle,
    /// Exit code of the program, 128 + n for signal n. It is sent once all output has been read, or can be.
    pub ended: oneshot::Receiver<Result<u8, ContainerError>>,
}

impl ExecSession {
    /// Connects to a port. The session is as that of a program which ends when the other side has said everything.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        Self::of_stream(TcpStream::connect(address).await?)
    }

    /// The same from within a network namespace.
    ///
    /// # Errors
    /// Nothing accepts the connection.
    pub async fn connect_within(namespace: &File, address: SocketAddr) -> io::Result<Self> {
        let create = if address.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
        let socket = in_namespace(namespace, || Ok(create())).map_err(io::Error::other)??;
        Self::of_stream(socket.connect(address).await?)
    }

    fn of_stream(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let (mut reader, writer) = stream.into_split();
        let (mut near, far) = tokio::io::duplex(EXEC_CHUNK_BYTES);
        let ((hand, mut asks), (end, ended)) = (ExecHandle::new(), oneshot::channel());
        tokio::spawn(async move {
            tokio::select! {
                copied = tokio::io::copy(&mut reader, &mut near) => drop(end.send(Ok(u8::from(copied.is_err())))),
                () = async { while asks.recv().await.is_some() {} } => {}
            }
        });
        Ok(Self {
            input: Box::new(writer),
            output: Box::new(far),
            errors: Box::new(tokio::io::empty()),
            hand,
            ended,
        })
    }
}

/// A hand on a program. Let go, it ends.
#[derive(Debug)]
pub struct ExecHandle {
    asks: mpsc::Sender<ExecControl>,
}

impl ExecHandle {
    /// A hand, and what is asked by it: that this has ended says that it was let go.
    pub fn new() -> (Self, mpsc::Receiver<ExecControl>) {
        let (asks, asked) = mpsc::channel(ASKS_MAX);
        (Self { asks }, asked)
    }

    /// Asks for something, and waits only for those that were asked before. A program that has ended hears nothing.
    pub async fn ask(&self, ask: ExecControl) {
        // If the program has ended, the receiver of the request is gone too.
        let _ = self.asks.send(ask).await;
    }
}
