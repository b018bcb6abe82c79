//! Runs a program in a container with its streams attached to a client, for example a shell.

use std::fs::File;
use std::sync::Arc;

use containerd_client::services::v1 as api;
use mill_model::ContainerName;
use tokio::sync::{mpsc, oneshot};

use super::overrides::Resolved;
use super::tools::Tools;
use super::{Exec, Fifos, InitHandoff, RuntimeState, read_from, write_to};
use crate::containerd::RuntimeError;
use crate::containers::{
    ContainerError, ExecControl, ExecHandle, ExecOverrides, ExecRequest, ExecSession, Output, Size,
};

/// Told once: that the program was executed, or why not.
type StartReply = oneshot::Sender<Result<(), ContainerError>>;

/// Told once: how it ended.
type EndReply = oneshot::Sender<Result<u8, ContainerError>>;

impl RuntimeState {
    /// Executes a program, in a task of its own that sees it through. Answers when it was executed.
    pub(in crate::containers::runtime) async fn attach(
        self: &Arc<Self>,
        name: &ContainerName,
        wanted: &ExecRequest,
        root_for_tools: Option<File>,
    ) -> Result<ExecSession, ContainerError> {
        let overrides = self.resolve_overrides(name, &wanted.overrides).await?;
        let id = self.exec_id();
        let tools = match root_for_tools.map(|root| (root, id.clone())) {
            Some((root, id)) => {
                let lent = tokio::task::spawn_blocking(move || Tools::lend(root, &id)).await;
                Some(lent.map_err(|error| ContainerError::Tools(Arc::new(error.into())))??)
            }
            None => None,
        };
        let path = |stream: &str| self.fifos.join(format!("{name}-{id}-{stream}"));
        let (input, writer) = write_to(path("in"))?;
        let (output, reader) = read_from(path("out"))?;
        let (errors, error_reader) = match wanted.terminal {
            None => read_from(path("err")).map(|(fifo, reader)| (Some(fifo), Some(reader)))?,
            // A terminal has one stream.
            Some(_) => (None, None),
        };
        let fifos = Fifos { input: Some(input), output: Some(output), errors, terminal: wanted.terminal };
        let exec = Exec { name: name.clone(), argv: wanted.argv.clone(), id, fifos, tools, overrides };
        let (hand, mut asks) = ExecHandle::new();
        let ((begun, begins), (ended, ends)) = (oneshot::channel(), oneshot::channel());
        let shared = Arc::clone(self);
        tokio::spawn(async move { shared.look_after(&exec, &mut asks, (begun, ended)).await });
        // Nothing else drops it than a runtime that shuts down, or a panic over there.
        let lost = || ContainerError::from(RuntimeError::Malformed { asked: "execute a program" });
        begins.await.unwrap_or_else(|_| Err(lost()))?;
        let errors: Output = match error_reader {
            Some(reader) => Box::new(reader),
            None => Box::new(tokio::io::empty()),
        };
        Ok(ExecSession { input: Box::new(writer), output: Box::new(reader), errors, hand, ended: ends })
    }

    pub(super) async fn resolve_overrides(
        &self,
        name: &ContainerName,
        wanted: &ExecOverrides,
    ) -> Result<Resolved, ContainerError> {
        if *wanted == ExecOverrides::default() {
            return Ok(Resolved::default());
        }
        let (wanted, uid) = (wanted.clone(), self.started_as(name)?.uid);
        let root = self.open_in_proc(name, "root").await?;
        let resolved = tokio::task::spawn_blocking(move || Resolved::of(wanted, root, uid)).await;
        resolved.map_err(|_| RuntimeError::Malformed { asked: "read a container's users" })?
    }

    /// From the program's making to its last trace.
    async fn look_after(
        &self,
        exec: &Exec,
        asks: &mut mpsc::Receiver<ExecControl>,
        (begun, ended): (StartReply, EndReply),
    ) {
        let made = self.begin(exec).await;
        let (laid, failed) = match made {
            Ok(laid) => (Some(laid), None),
            Err(error) => (None, Some(error)),
        };
        let runs = failed.is_none();
        // The caller may have disconnected. Then no further requests arrive either.
        let _ = begun.send(failed.map_or(Ok(()), Err));
        let status = match runs {
            true => tokio::select! {
                status = self.wait_exec(exec) => Some(status),
                () = self.obey(exec, asks) => None,
            },
            false => None,
        };
        let is_alive = !matches!(status, Some(Ok(_)));
        let forgotten = self.end_exec(exec, is_alive).await;
        if let Some(status) = status {
            // What a program has written has arrived once it is deleted.
            let _ = ended.send(status.map(|code| u8::try_from(code).unwrap_or(u8::MAX)));
        }
        if let Err(error) = forgotten {
            self.end_exec_later(exec, is_alive, error).await;
        }
        // Not before: what is laid down says that there is something to be forgotten.
        drop(laid);
    }

    /// Has the program made and run, and waits until it was executed.
    async fn begin(&self, exec: &Exec) -> Result<InitHandoff, ContainerError> {
        let mut laid = self.make_exec(exec).await?;
        self.start_exec(exec).await?;
        let became = tokio::select! {
            became = laid.became() => became.map_err(self.in_state())?,
            _ended = self.wait_exec(exec) => laid.had_become(),
        };
        became.map(|()| laid).map_err(|failed| exec.failed(failed))
    }

    /// Does what is asked until the hand is let go. The program is killed then, with all that it started: one that
    /// hears only that its terminal is gone may go on without it.
    async fn obey(&self, exec: &Exec, asks: &mut mpsc::Receiver<ExecControl>) {
        while let Some(ask) = asks.recv().await {
            match ask {
                ExecControl::Resize(size) => self.resize(&exec.name, &exec.id, size).await,
                ExecControl::Signal(signal) => {
                    self.signal_exec(&exec.name, &exec.id, signal).await;
                }
                ExecControl::CloseInput => {
                    if let Err(error) = self.close_input(&exec.name, &exec.id).await {
                        tracing::debug!(container = %exec.name, exec = %exec.id, %error, "input not closed");
                    }
                }
            }
        }
    }

    /// A size that isn't set is a pity and no more.
    pub(super) async fn resize(&self, name: &ContainerName, id: &str, size: Size) {
        let request = api::ResizePtyRequest {
            container_id: name.to_string(),
            exec_id: id.to_owned(),
            width: u32::from(size.columns),
            height: u32::from(size.rows),
        };
        let resized =
            self.containerd.call("resize a terminal", self.containerd.tasks().resize_pty(request)).await;
        if let Err(error) = resized {
            tracing::debug!(container = %name, exec = %id, %error, "terminal not resized");
        }
    }

    /// The shim holds a writing end of its own, so that the program sees no end before it is told of one.
    pub(super) async fn close_input(&self, name: &ContainerName, id: &str) -> Result<(), RuntimeError> {
        let request =
            api::CloseIoRequest { container_id: name.to_string(), exec_id: id.to_owned(), stdin: true };
        self.containerd
            .call("close a program's input", self.containerd.tasks().close_io(request))
            .await
            .map(drop)
    }
}
