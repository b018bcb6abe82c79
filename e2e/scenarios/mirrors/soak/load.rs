//! Keeps PostgreSQL busy with transfers between accounts. Their sum stays 0 unless a transaction survives in part.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use super::super::RECOVERS_WITHIN;
use crate::harness::failed::expect;
use crate::harness::guest::Guest;
use crate::harness::postgres::Session;
use crate::harness::random::random;
use crate::harness::until::let_pass;
use crate::harness::{Failed, PollResult, until};

const PORT: u16 = 5432;
const ACCOUNTS: u64 = 10_000;

/// Half of these accounts pay, and the others receive.
const ACCOUNTS_PER_TRANSFER: u64 = 50;

/// The guests' kernels share two cores, and Mill needs its part of them.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_AFTER: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// Counts the transfers. Its clients end when it is dropped.
pub(super) struct Load(Arc<AtomicU64>);

impl Load {
    pub(super) fn start(guests: &[Guest], primary: usize) -> Result<Self, Failed> {
        for statement in [
            // With its defaults, PostgreSQL would fill the volume with its log and with dead rows.
            "ALTER SYSTEM SET max_wal_size = '48MB'",
            "ALTER SYSTEM SET min_wal_size = '32MB'",
            "ALTER SYSTEM SET autovacuum_naptime = '15s'",
            "SELECT pg_reload_conf()",
            "CREATE TABLE IF NOT EXISTS accounts (id int PRIMARY KEY, balance bigint, note text)",
            &format!(
                "INSERT INTO accounts SELECT generate_series(1, {ACCOUNTS}), 0, '' ON CONFLICT DO NOTHING"
            ),
        ] {
            query(&guests[primary], statement)?;
        }

        let count = Arc::default();
        for node in guests.iter().map(Guest::address) {
            let count = Arc::downgrade(&count);
            thread::spawn(move || {
                while count.strong_count() > 0 {
                    // Most of the time, another node has the database.
                    let _ = send_transfers(node, &count);
                    let_pass(RECONNECT_AFTER);
                }
            });
        }
        Ok(Self(count))
    }

    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Checks that transfers succeed, and that the accounts are complete and balanced.
    pub(super) fn check(&self, primary: &Guest) -> Result<(), Failed> {
        let before = self.count();
        until("a transfer succeeds", RECOVERS_WITHIN, || Ok(PollResult::at(self.count() > before, before)))?;

        let totals = query(primary, "SELECT count(*) || ' ' || sum(balance) FROM accounts")?;
        expect(totals == [format!("{ACCOUNTS} 0")], "all accounts exist, and their sum is 0", totals)
    }
}

/// Runs a statement that may be repeated, and returns its rows.
pub(super) fn query(node: &Guest, statement: &str) -> Result<Vec<String>, Failed> {
    until(statement, RECOVERS_WITHIN, || {
        Ok(match Session::run_once((node.address(), PORT).into(), statement, ANSWER_WITHIN) {
            Ok(rows) => PollResult::Yes(rows),
            Err(error) => PollResult::No(error.to_string()),
        })
    })
}

fn send_transfers(node: Ipv4Addr, count: &Weak<AtomicU64>) -> io::Result<()> {
    let connection = TcpStream::connect_timeout(&(node, PORT).into(), RECONNECT_AFTER)?;
    connection.set_read_timeout(Some(ANSWER_WITHIN))?;
    let mut session = Session::open(connection)?;

    while let Some(count) = count.upgrade() {
        let first = 1 + random(ACCOUNTS - ACCOUNTS_PER_TRANSFER);
        let (end, amount) = (first + ACCOUNTS_PER_TRANSFER, 1 + random(100));
        session.query(&format!(
            "UPDATE accounts SET balance = balance + {amount} * (id % 2 * 2 - 1), note = repeat(md5(random()::text), 8) \
             WHERE id >= {first} AND id < {end}"
        ))?;
        count.fetch_add(1, Ordering::Relaxed);
        let_pass(TRANSFER_INTERVAL);
    }
    Ok(())
}
