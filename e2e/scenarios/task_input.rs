//! Tests that `mill run` passes its standard input on, with pipes and with a terminal (product promise P16).

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use super::{Scenario, ScenarioSetup};
use crate::harness::failed::expect;
use crate::harness::terminal::Terminal;
use crate::harness::{Context as _, Failed, World};

pub(super) const INPUT: Scenario = Scenario { name: "tasks_read_input", setup: ScenarioSetup::Node(input) };

/// The service's own terminal must not garble piped input.
const CONFIG: &str = r#"project "shop"
service "db" {
    image IMAGE(busybox:debian)
    entrypoint "env"
    command "sleep" "9999"
    tty #true
    stop grace="1s" drain="0s"
}
"#;

fn input(world: &mut World) -> Result<(), Failed> {
    world.deploy_ok(CONFIG)?;
    let held = world.held()?;
    pipes(world).or_fail("with pipes")?;
    terminal(world).or_fail("on a terminal")?;
    daemon_restarts(world).or_fail("the daemon restarts")?;
    world.holds_again(&held)?;
    world.mill.ok(&["undeploy", "shop", "--yes"]).map(drop)
}

fn run(script: &str) -> [&str; 7] {
    ["run", "--timeout=1m", "--project=shop", "db", "sh", "-c", script]
}

fn pipes(world: &World) -> Result<(), Failed> {
    let large = "x".repeat(8_000_000);
    for (script, input, output) in
        [("cat", "dump\n\0\x04", "dump\n\0\x04"), ("cat", "", ""), ("wc -c", &large, "8000000\n")]
    {
        let ran = world.mill.feed(&run(script), input)?;
        expect(ran.out == output && ran.err.is_empty(), "all input arrives, and then its end", ran)?;
    }
    let endless = std::fs::File::open("/dev/zero").or_fail("endless input")?;
    let ran = world.mill.command(&run("head -c 1; exit 3")).stdin(endless).output().or_fail("mill run")?;
    expect(ran.status.code() == Some(3) && ran.stdout == [0], "a program may leave input unread", ran)
}

fn terminal(world: &World) -> Result<(), Failed> {
    let mut terminal = Terminal::open()?;
    let settings = terminal.settings()?;
    let mut shell = terminal.run(&world.mill.command(&["run", "--timeout=1m", "-it", "shop/db", "sh"]))?;
    terminal.shows("# ")?;
    terminal.type_keys("stty size\n")?;
    terminal.shows("24 80")?;
    terminal.type_keys("exit 7\n")?;
    let status = shell.wait().or_fail("mill run")?;
    expect(status.code() == Some(7), "the exit code is the shell's", terminal.shown())?;
    expect(terminal.settings()? == settings, "the terminal is restored", settings)
}

fn daemon_restarts(world: &mut World) -> Result<(), Failed> {
    let mut command = world.mill.command(&run("cat"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().or_fail("mill run")?;
    let mut input = child.stdin.take().or_fail("its input")?;
    let mut lines = BufReader::new(child.stdout.take().or_fail("its output")?).lines();
    let mut echoes = move |line: &str| {
        writeln!(input, "{line}").or_fail("writing")?;
        let echo = lines.next().and_then(Result::ok);
        expect(echo.as_deref() == Some(line), "the line comes back", echo)
    };
    echoes("before")?;
    world.node.kill_daemon()?;
    world.node.ready()?;
    echoes("after")?;
    drop(echoes);
    let status = child.wait().or_fail("mill run")?;
    expect(status.success(), "the task ends with its input", status)
}
