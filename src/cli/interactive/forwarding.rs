//! Forwards local connections to a container.

use std::convert::Infallible;

use bytes::{Buf as _, BytesMut};
use futures::StreamExt as _;
use futures::future::select_all;
use futures::stream::FuturesUnordered;
use mill_api::Api;
use mill_api::client::ExecEvent;
use mill_api::exec::{ExecAsk, ExecTold};
use mill_model::limits::{EXEC_CHUNK_BYTES, EXEC_SESSIONS_MAX, EXEC_WINDOW_BYTES};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::exec::{began, failed};
use crate::error::CliError;

/// Forwards the connections of at least one listener, each to its port.
pub(crate) async fn serve(
    api: &Api,
    name: &str,
    listeners: &[(TcpListener, u16)],
    mut report: impl FnMut(CliError) -> Result<(), CliError>,
) -> Result<Infallible, CliError> {
    let mut connections = FuturesUnordered::new();
    loop {
        let accepts =
            listeners.iter().map(|(listener, port)| Box::pin(async { (listener.accept().await, *port) }));
        tokio::select! {
            // Further connections wait in the kernel's queue.
            ((accepted, port), ..) = select_all(accepts), if connections.len() < EXEC_SESSIONS_MAX => {
                connections.push(carry(api, name, port, accepted?.0));
            }
            Some(ended) = connections.next() => ended.or_else(&mut report)?,
        }
    }
}

/// Carries one connection, until the service or the local program ends it.
async fn carry(api: &Api, name: &str, port: u16, mut local: TcpStream) -> Result<(), CliError> {
    let mut remote = api.forward(name, port).await?;
    began(&mut remote).await?;
    local.set_nodelay(true)?;
    let (mut reader, mut writer) = local.split();
    let (mut chunk, mut unwritten) = (vec![0; EXEC_CHUNK_BYTES], BytesMut::new());
    // Bytes that the server hasn't confirmed, and bytes that it is yet to be told of.
    let (mut on_way, mut written) = (0, 0);
    let (mut is_reading, mut is_over) = (true, false);
    while !is_over || !unwritten.is_empty() {
        let has_room = on_way + EXEC_CHUNK_BYTES <= EXEC_WINDOW_BYTES;
        tokio::select! {
            heard = remote.next(), if !is_over => match heard? {
                ExecEvent::Output(bytes) => unwritten.extend_from_slice(&bytes),
                ExecEvent::Told(ExecTold::Read { bytes }) => on_way = on_way.saturating_sub(bytes),
                ExecEvent::Told(ExecTold::Ended { .. }) => is_over = true,
                ExecEvent::Told(ExecTold::Failed { error, .. }) => return Err(failed(error, None)),
                ExecEvent::Told(ExecTold::Began { .. }) | ExecEvent::Errors(_) => {}
            },
            read = reader.read(&mut chunk), if is_reading && has_room && !is_over => match read {
                Ok(0) => {
                    is_reading = false;
                    remote.ask(&ExecAsk::CloseInput).await?;
                }
                Ok(count) => {
                    on_way += count;
                    remote.input(chunk.get(..count).unwrap_or_default()).await;
                }
                Err(_) => break,
            },
            wrote = writer.write(&unwritten), if !unwritten.is_empty() => {
                let Ok(count) = wrote else { break };
                unwritten.advance(count);
                written += count;
                if written >= EXEC_WINDOW_BYTES / 4 {
                    remote.ask(&ExecAsk::Read { bytes: std::mem::take(&mut written) }).await?;
                }
            }
        }
    }
    Ok(())
}
