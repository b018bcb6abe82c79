//! Streams of this process, which block: each is read or written by a thread of its own.
//!
//! Those threads aren't waited for, since a read of a terminal can't be called off: they end with the process.

use std::io::{self, Read as _, Write as _};
use std::thread;

use bytes::Bytes;
use mill_model::limits::EXEC_CHUNK_BYTES;
use tokio::sync::mpsc;

/// Input that this process reads.
pub(super) struct Input(mpsc::Receiver<Bytes>);

impl Input {
    /// Nothing at all.
    pub(super) fn none() -> Self {
        Self(mpsc::channel(1).1)
    }

    pub(super) fn begin() -> Self {
        let (chunks, received) = mpsc::channel(1);
        thread::spawn(move || {
            let mut buffer = vec![0; EXEC_CHUNK_BYTES];
            loop {
                match io::stdin().lock().read(&mut buffer) {
                    Ok(count @ 1..) => {
                        let chunk = Bytes::copy_from_slice(buffer.get(..count).unwrap_or_default());
                        if chunks.blocking_send(chunk).is_err() {
                            return;
                        }
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Ok(_) | Err(_) => return,
                }
            }
        });
        Self(received)
    }

    /// The next bytes; `None`: there are no more.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        self.0.recv().await
    }
}

/// Destination of the program's output. The writer limits the amount that waits here.
pub(crate) struct Output {
    chunks: mpsc::UnboundedSender<(Bytes, bool)>,
    written: mpsc::UnboundedReceiver<io::Result<usize>>,
}

impl Output {
    /// Standard output and errors.
    pub(crate) fn begin() -> Self {
        let (chunks, mut received) = mpsc::unbounded_channel::<(Bytes, bool)>();
        let (tell, written) = mpsc::unbounded_channel();
        thread::spawn(move || {
            while let Some((chunk, is_error)) = received.blocking_recv() {
                let done = match is_error {
                    // The loss of the reader of errors is no reason to end. The loss of the reader of output is.
                    true => io::stderr().lock().write_all(&chunk).or(Ok(())),
                    false => {
                        let mut out = io::stdout().lock();
                        out.write_all(&chunk).and_then(|()| out.flush())
                    }
                };
                let has_failed = done.is_err();
                if tell.send(done.map(|()| chunk.len())).is_err() || has_failed {
                    return;
                }
            }
        });
        Self { chunks, written }
    }

    /// Has it written, after all that came before.
    pub(crate) fn write(&self, bytes: Bytes, is_error: bool) {
        // Fails after a write that failed, which is reported separately.
        let _ = self.chunks.send((bytes, is_error));
    }

    /// Waits for the next write, and returns its length. The future may be dropped at any time.
    ///
    /// # Errors
    /// The output can't be written. If it has no reader any more, the error is a broken pipe.
    pub(crate) async fn written(&mut self) -> io::Result<usize> {
        self.written.recv().await.unwrap_or_else(|| Err(io::ErrorKind::BrokenPipe.into()))
    }
}
