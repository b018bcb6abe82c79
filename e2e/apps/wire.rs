//! Measures round trips, new connections and a stream between two containers.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use crate::life::{self, TerminationSignal};
use crate::settings;

const PORT: u16 = 7000;
const CHUNK_BYTES: usize = 128 << 10;
const LASTS: Duration = Duration::from_secs(1);

/// More would use up the client's ports within a minute of rounds.
const CONNECTIONS: u32 = 500;

/// A connection that begins with this byte gets no echo.
const STREAM: u8 = b's';

/// Answers one connection at a time, until asked to end.
pub(crate) fn serve(mut asked: TerminationSignal) -> io::Result<ExitCode> {
    let listener = TcpListener::bind(("0.0.0.0", settings::number("PORT", PORT)?))?;
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        for connection in listener.incoming().flatten() {
            // A client may reset its connection.
            let _ = answer(connection, &mut buffer);
        }
    });
    asked.wait()?;
    Ok(ExitCode::SUCCESS)
}

fn answer(mut connection: TcpStream, buffer: &mut [u8]) -> io::Result<()> {
    connection.set_nodelay(true)?;
    let mut byte = [0];
    while connection.read(&mut byte)? > 0 {
        if byte == [STREAM] {
            while connection.read(buffer)? > 0 {}
            break;
        }
        connection.write_all(&byte)?;
    }
    Ok(())
}

/// Prints the microseconds of a round trip and of a connection with one, and the megabits per second of a stream.
pub(crate) fn measure(_asked: TerminationSignal) -> io::Result<ExitCode> {
    let server = std::env::args().nth(2).unwrap_or_default().to_socket_addrs()?.find(SocketAddr::is_ipv4);
    let server = server.ok_or(io::ErrorKind::NotFound)?;
    let connect = || TcpStream::connect(server).and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    let echo = |stream: &mut TcpStream| stream.write_all(b"e").and_then(|()| stream.read_exact(&mut [0]));

    let mut stream = connect()?;
    let round_trip = seconds_each(u32::MAX, || echo(&mut stream))?;
    drop(stream);
    let connection = seconds_each(CONNECTIONS, || echo(&mut connect()?))?;
    let (mut stream, chunk) = (connect()?, vec![STREAM; CHUNK_BYTES]);
    let per_chunk = seconds_each(u32::MAX, || stream.write_all(&chunk))?;
    let megabits = f64::from(u32::try_from(CHUNK_BYTES * 8).map_err(io::Error::other)?) / 1e6;
    life::say(&format!("measured {} {} {}", round_trip * 1e6, connection * 1e6, megabits / per_chunk));
    Ok(ExitCode::SUCCESS)
}

/// Repeats a step for [`LASTS`], at most so many times, and returns its mean duration.
fn seconds_each(most: u32, mut step: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let (begun, mut count) = (Instant::now(), 0);
    while count < most && begun.elapsed() < LASTS {
        step()?;
        count += 1;
    }
    Ok(begun.elapsed().as_secs_f64() / f64::from(count))
}
