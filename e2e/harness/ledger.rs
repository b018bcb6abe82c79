//! Writes numbers to a database on whichever node runs it, and notes each that is acknowledged.
//!
//! Each node has a client of its own, which waits for as long as that node takes. So a deposed primary gets its chance to
//! acknowledge a write that it can't keep.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::postgres::Session;
use super::until::let_pass;
use super::{Failed, PollResult, until};

/// Pause between two writes. The guests' kernels share two cores.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_AFTER: Duration = Duration::from_millis(500);

/// A client notices a reboot only when it sends something, so it gives up on an answer after this time.
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// Writes that show that a node serves, and isn't only finishing one.
const WRITES_MIN: usize = 5;

#[derive(Debug, Clone, Copy)]
pub enum Database {
    /// The program `ledger` of `e2e/apps`.
    Program,
    Postgres,
}

enum Client {
    Program(BufReader<TcpStream>),
    Postgres(Session),
}

/// Its clients end when this value is dropped.
pub struct Ledger(Arc<Mutex<Book>>);

#[derive(Default)]
struct Book {
    next: u64,
    acknowledged: Vec<(u64, Ipv4Addr)>,
    /// The indexes of the acknowledged writes that a restore may have dropped.
    dropped: Vec<Range<usize>>,
    acknowledged_at: Option<Instant>,
    longest_pause: Duration,
    /// The first loss that a client has found.
    loss: Option<String>,
    /// Counts the requests for a new comparison.
    round: u64,
    /// The last round whose comparison is complete, with the node.
    compared: Option<(u64, Ipv4Addr)>,
}

impl Book {
    fn acknowledge(&mut self, number: u64, node: Ipv4Addr) {
        self.acknowledged.push((number, node));
        let pause = self.acknowledged_at.replace(Instant::now()).map(|at| at.elapsed());
        self.longest_pause = self.longest_pause.max(pause.unwrap_or_default());
    }

    /// Returns those of the first `count` writes that must be in the database, and aren't.
    fn lost(&self, count: usize, found: &BTreeSet<u64>) -> Vec<(u64, Ipv4Addr)> {
        let is_dropped = |index| self.dropped.iter().any(|range| range.contains(&index));
        let writes = self.acknowledged.iter().take(count).enumerate();
        writes
            .filter(|(index, (it, _))| !found.contains(it) && !is_dropped(*index))
            .map(|(_, it)| *it)
            .collect()
    }
}

impl Ledger {
    pub fn start(database: Database, nodes: impl Iterator<Item = Ipv4Addr>) -> Self {
        let book = Arc::default();
        for node in nodes {
            let book = Arc::downgrade(&book);
            thread::spawn(move || {
                while book.strong_count() > 0 {
                    // Most of the time, another node has the database.
                    let _ = write_to(database, node, &book);
                    let_pass(RECONNECT_AFTER);
                }
            });
        }
        Self(book)
    }

    pub fn count(&self) -> usize {
        lock(&self.0).acknowledged.len()
    }

    /// Runs a restore of a backup that began after `count` writes. The later writes may be gone afterwards.
    ///
    /// # Errors
    /// The restore fails.
    pub fn restore(&self, count: usize, restore: impl FnOnce() -> Result<(), Failed>) -> Result<(), Failed> {
        lock(&self.0).dropped.push(count..usize::MAX);
        restore()?;
        let mut book = lock(&self.0);
        let end = book.acknowledged.len();
        book.dropped.last_mut().into_iter().for_each(|range| range.end = end);
        Ok(())
    }

    /// Returns the longest time between two acknowledged writes.
    pub fn longest_pause(&self) -> Duration {
        lock(&self.0).longest_pause
    }

    /// Waits until a node acknowledges new writes and has all earlier ones. Returns that node.
    ///
    /// # Errors
    /// No node does within this time, or a node has served without an acknowledged write.
    pub fn check(&self, within: Duration) -> Result<Ipv4Addr, Failed> {
        let (count, round) = {
            let mut book = lock(&self.0);
            book.round += 1;
            (book.acknowledged.len(), book.round)
        };
        let served = until("the ledger takes writes", within, || {
            let book = lock(&self.0);
            Ok(match book.compared {
                _ if book.loss.is_some() => PollResult::Yes(None),
                Some((last, node)) if last == round && book.acknowledged.len() >= count + WRITES_MIN => {
                    PollResult::Yes(Some(node))
                }
                _ => PollResult::No(format!("{} writes", book.acknowledged.len() - count)),
            })
        })?;
        served.ok_or_else(|| Failed::because(lock(&self.0).loss.clone().unwrap_or_default()))
    }
}

fn lock(book: &Mutex<Book>) -> MutexGuard<'_, Book> {
    book.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Compares the node's numbers with the book after the first write of each connection and of each round.
fn write_to(database: Database, node: Ipv4Addr, book: &Weak<Mutex<Book>>) -> io::Result<()> {
    let mut client = Client::connect(database, node)?;
    let mut compared_round = None;
    while let Some(book) = book.upgrade() {
        let (number, round, earlier) = {
            let mut book = lock(&book);
            book.next += 1;
            (book.next, book.round, book.acknowledged.len())
        };
        client.write(number)?;
        lock(&book).acknowledge(number, node);

        if compared_round != Some(round) {
            let found = client.list()?;
            let mut book = lock(&book);
            let lost = book.lost(earlier, &found);
            if !lost.is_empty() {
                book.loss = Some(format!("{node} lacks {} of {earlier} writes: {lost:?}", lost.len()));
            }
            book.compared = Some((round, node));
            compared_round = Some(round);
        }
        let_pass(WRITE_INTERVAL);
    }
    Ok(())
}

impl Client {
    fn connect(database: Database, node: Ipv4Addr) -> io::Result<Self> {
        let connect = |port: u16| {
            let connection = TcpStream::connect_timeout(&(node, port).into(), RECONNECT_AFTER)?;
            connection.set_read_timeout(Some(ANSWER_WITHIN)).map(|()| connection)
        };
        Ok(match database {
            Database::Program => Self::Program(BufReader::new(connect(7100)?)),
            Database::Postgres => {
                let mut session = Session::open(connect(5432)?)?;
                session.query("CREATE TABLE IF NOT EXISTS ledger (number bigint PRIMARY KEY)")?;
                Self::Postgres(session)
            }
        })
    }

    fn write(&mut self, number: u64) -> io::Result<()> {
        match self {
            Self::Program(connection) => {
                let is_done = ask(connection, &number.to_string())? == "ok";
                is_done.then_some(()).ok_or_else(|| io::ErrorKind::InvalidData.into())
            }
            Self::Postgres(session) => {
                session.query(&format!("INSERT INTO ledger VALUES ({number})")).map(drop)
            }
        }
    }

    fn list(&mut self) -> io::Result<BTreeSet<u64>> {
        let numbers = match self {
            Self::Program(connection) => ask(connection, "list")?,
            Self::Postgres(session) => session.query("SELECT number FROM ledger")?.join(" "),
        };
        Ok(numbers.split(' ').flat_map(str::parse).collect())
    }
}

fn ask(connection: &mut BufReader<TcpStream>, request: &str) -> io::Result<String> {
    connection.get_mut().write_all(format!("{request}\n").as_bytes())?;
    connection.lines().next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}
