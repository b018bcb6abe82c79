//! A database of numbers that acknowledges each one only after it is synced in two files.
//!
//! A client sends a number in a line, and gets `ok`. For `list` it gets the numbers that both files have, in one line.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::ExitCode;
use std::thread;

use crate::life::{self, TerminationSignal};
use crate::settings;

const FILES: [&str; 2] = ["/data/ledger", "/wal/ledger"];

pub(crate) fn serve(mut asked: TerminationSignal) -> io::Result<ExitCode> {
    let listener = TcpListener::bind(("0.0.0.0", settings::number("LEDGER_PORT", 7100)?))?;
    for path in FILES {
        File::options().create(true).append(true).open(path)?.sync_all()?;
    }
    thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            thread::spawn(move || {
                answer(&connection).inspect_err(|error| life::complain(&error.to_string()))
            });
        }
    });
    asked.wait()?;
    Ok(ExitCode::SUCCESS)
}

fn answer(mut connection: &TcpStream) -> io::Result<()> {
    for request in BufReader::new(connection).lines() {
        let request = request?;
        let reply = if request == "list" { list()? } else { record(&request)? };
        connection.write_all(format!("{reply}\n").as_bytes())?;
    }
    Ok(())
}

fn record(number: &str) -> io::Result<String> {
    for path in FILES {
        let mut file = File::options().append(true).open(path)?;
        // A crash may leave a part of the last record.
        file.write_all(format!(" {number} ").as_bytes())?;
        file.sync_data()?;
    }
    Ok("ok".to_owned())
}

fn list() -> io::Result<String> {
    let [data, wal] = FILES.map(fs::read_to_string);
    let (data, wal) = (data?, wal?);
    let in_wal: BTreeSet<&str> = wal.split_whitespace().collect();
    Ok(data.split_whitespace().filter(|number| in_wal.contains(number)).collect::<Vec<_>>().join(" "))
}
