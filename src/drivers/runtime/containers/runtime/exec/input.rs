//! Connects a client to the standard input of a container's own program.
//!
//! The shim holds the FIFO open until it is told to close it. So the program waits for a client that connects after its start, and a
//! lost connection never looks like the end of the input.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use containerd_client::types::v1::Status;
use mill_model::ContainerName;
use rustix::fs::{CWD, Mode, mkfifoat};
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot};

use super::{RuntimeState, failed};
use crate::containers::{ContainerError, ExecControl, ExecHandle, ExecSession, Launch};

/// The exec id by which containerd knows a container's first process.
const FIRST_PROCESS: &str = "";

impl RuntimeState {
    /// Creates the FIFO for a container that takes input. It is removed with the container's other files in memory.
    pub(in crate::containers::runtime) fn create_input(
        &self,
        launch: &Launch,
    ) -> io::Result<Option<PathBuf>> {
        if !launch.options.stdin {
            return Ok(None);
        }
        let path = self.input_path(&launch.name);
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR)?;
        Ok(Some(path))
    }

    pub(in crate::containers::runtime) async fn open_input(
        self: &Arc<Self>,
        name: &ContainerName,
    ) -> Result<ExecSession, ContainerError> {
        // Input would be lost if the shim hadn't opened the FIFO yet.
        if !self
            .task(name)
            .await?
            .is_some_and(|task| matches!(task.status(), Status::Running | Status::Paused))
        {
            return Err(ContainerError::NotFound { name: name.clone() });
        }
        let path = self.input_path(name);
        let input = pipe::OpenOptions::new().read_write(true).open_sender(&path).map_err(failed(&path))?;
        let (hand, requests) = ExecHandle::new();
        let (end, ended) = oneshot::channel();
        let shared = Arc::clone(self);
        let name = name.clone();
        tokio::spawn(async move {
            let result = tokio::select! {
                result = shared.control_input(&name, requests) => result,
                exit = shared.wait(&name) => match exit {
                    Err(error) if !error.is_not_found() => Err(error),
                    _ => Ok(()),
                },
            };
            // The client may have disconnected.
            let _ = end.send(result.map(|()| 0));
        });
        Ok(ExecSession {
            input: Box::new(input),
            output: Box::new(tokio::io::empty()),
            errors: Box::new(tokio::io::empty()),
            hand,
            ended,
        })
    }

    async fn control_input(
        &self,
        name: &ContainerName,
        mut requests: mpsc::Receiver<ExecControl>,
    ) -> Result<(), ContainerError> {
        while let Some(request) = requests.recv().await {
            match request {
                ExecControl::Resize(size) => self.resize(name, FIRST_PROCESS, size).await,
                ExecControl::Signal(signal) => self.kill(name, signal, false).await?,
                ExecControl::CloseInput => return Ok(self.close_input(name, FIRST_PROCESS).await?),
            }
        }
        Ok(())
    }

    fn input_path(&self, name: &ContainerName) -> PathBuf {
        self.memory.runs(name).with_file_name("stdin")
    }
}
