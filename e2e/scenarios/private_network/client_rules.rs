//! Programs that trust or block clients by address tell outsiders from containers: Postfix and MariaDB.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::Cluster;
use crate::harness::failed::expect;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Context as _, Failed, Machine, PollResult, until};
use crate::scenarios::compose::write;
use crate::scenarios::{Scenario, ScenarioSetup};

pub(in crate::scenarios) const CLIENT_RULES: Scenario =
    Scenario { name: "client_rules", setup: ScenarioSetup::Machine(|machine| run(machine, 3)) };
pub(in crate::scenarios) const CLIENT_RULES_ON_ONE: Scenario =
    Scenario { name: "client_rules_on_one", setup: ScenarioSetup::Machine(|machine| run(machine, 1)) };

const PATIENCE: Duration = Duration::from_secs(20);

/// MariaDB's `max_connect_errors` is 100.
const PROBES: usize = 110;

const ENVELOPE: [&str; 3] = ["HELO client.test", "MAIL FROM:<a@client.test>", "RCPT TO:<b@elsewhere.test>"];

fn run(machine: &Machine, nodes: u8) -> Result<(), Failed> {
    let cluster = Cluster::form(machine, nodes, &[])?;
    write(&cluster.first().folder.join("compose.yaml"), include_str!("client_rules.yaml"))?;
    cluster.up("")?;

    for host in &cluster.hosts.all {
        let answer = try_to_relay(SocketAddr::new(host.address, 25))?;
        expect(answer.contains("Relay access denied"), "an outsider can't relay", &answer)?;
    }
    let lines = ENVELOPE.map(|line| format!("'{line}'")).join(" ");
    let relay = format!("printf '%s\\r\\n' {lines} QUIT | nc -i 1 -w 20 mail 25");
    cluster.expect("office/app", &relay, "250 2.1.5 Ok")?;

    let published = SocketAddr::new(cluster.first().address, 3306);
    for _ in 0..PROBES {
        greeting(published)?;
    }
    until("the port monitor is blocked", SETTLES_WITHIN, || {
        let greeting = greeting(published)?;
        Ok(PollResult::at(greeting.contains("is blocked"), greeting))
    })?;
    cluster.expect("office/app", "mariadb --host db --user app --execute 'SELECT 6 * 7'", "42")
}

fn connect(server: SocketAddr) -> Result<TcpStream, Failed> {
    let stream = TcpStream::connect(server).or_fail("a connection")?;
    stream.set_read_timeout(Some(PATIENCE)).or_fail("a timeout")?;
    Ok(stream)
}

/// Returns the server's answer to a recipient in another domain.
fn try_to_relay(server: SocketAddr) -> Result<String, Failed> {
    let mut stream = connect(server)?;
    let mut answers = BufReader::new(stream.try_clone().or_fail("a connection")?).lines();
    let mut answer = answers.next();
    for line in ENVELOPE {
        stream.write_all(format!("{line}\r\n").as_bytes()).or_fail("a command")?;
        answer = answers.next();
    }
    answer.or_fail("an answer")?.or_fail("an answer")
}

/// Reads the server's first packet and disconnects, as a port monitor does.
fn greeting(server: SocketAddr) -> Result<String, Failed> {
    let mut buffer = [0; 512];
    let length = connect(server)?.read(&mut buffer).or_fail("a greeting")?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}
