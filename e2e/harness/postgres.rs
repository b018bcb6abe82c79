//! A client for a PostgreSQL that asks for no password.
//!
//! It sends simple queries (see "Frontend/Backend Protocol" in PostgreSQL's manual), so this machine needs no `psql`.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Protocol 3.0, and the user.
const STARTUP: &[u8] = b"\0\x03\0\0user\0postgres\0\0";

pub struct Session(TcpStream);

impl Session {
    /// Logs in as `postgres`.
    ///
    /// # Errors
    /// The server isn't ready.
    pub fn open(connection: TcpStream) -> io::Result<Self> {
        let mut session = Self(connection);
        session.exchange(b"", STARTUP)?;
        Ok(session)
    }

    /// Runs a statement in a new session.
    ///
    /// # Errors
    /// It fails, or a step takes longer than `within`.
    pub fn run_once(server: SocketAddr, statement: &str, within: Duration) -> io::Result<Vec<String>> {
        let connection = TcpStream::connect_timeout(&server, within)?;
        connection.set_read_timeout(Some(within))?;
        Self::open(connection)?.query(statement)
    }

    /// Returns the rows of a result with one column, after the statement is committed.
    ///
    /// # Errors
    /// The statement or the connection fails.
    pub fn query(&mut self, statement: &str) -> io::Result<Vec<String>> {
        self.exchange(b"Q", format!("{statement}\0").as_bytes())
    }

    fn exchange(&mut self, kind: &[u8], body: &[u8]) -> io::Result<Vec<String>> {
        let length = u32::try_from(body.len() + 4).map_err(io::Error::other)?;
        self.0.write_all(&[kind, &length.to_be_bytes(), body].concat())?;

        let mut rows = vec![];
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [kind, length @ ..] = header;
            let mut body = vec![0; (u32::from_be_bytes(length) as usize).saturating_sub(4)];
            self.0.read_exact(&mut body)?;
            match kind {
                // The value follows the number of columns and its length.
                b'D' => rows.push(String::from_utf8_lossy(body.get(6..).unwrap_or_default()).into_owned()),
                b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body).replace('\0', " "))),
                b'Z' => return Ok(rows),
                _ => {}
            }
        }
    }
}
