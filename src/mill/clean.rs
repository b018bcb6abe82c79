//! Implements the `mill clean` command.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use mill_cli::ui::{Align, Colour, Table, Terminal, Ui, count};
use mill_cli::{CleanArgs, CliError, DaemonArgs, Exit, NodeArgs};
use mill_drivers_machine::clean_up::{
    CleanUp, CleanUpScope, Leftover, Leftovers, MachineSweep, RunningInstance, SweepError,
};
use mill_drivers_runtime::containers::managed_containerd::OwnError;
use mill_drivers_system::error_chain;
use mill_drivers_system::systemd::service_of;
use mill_model::Timings;

use crate::settings::{CONTAINERD_SOCKET, Containerd, DATA_DIR, DEV_DATA_DIR, NodeConfig};

/// Cleans this machine.
pub(crate) async fn clean(ui: &mut Ui<'_>, args: &CleanArgs) -> Result<(), CliError> {
    let place = place(args)?;
    if !mill_drivers_system::host::is_root() {
        return Err(CliError::new(Exit::Failed, "nothing was removed")
            .because("removing containers, mounts and cgroups requires root")
            .hint("try again with sudo"));
    }
    let (of_dev, looked) = (Path::new(DEV_DATA_DIR), place.data.clone());
    run(ui, MachineSweep::new(place, Arc::new(Timings::default())), args).await?;
    match args.data_dir.is_none() && looked != of_dev && of_dev.exists() {
        true => ui.say(&format!("`mill clean --data-dir {DEV_DATA_DIR}` cleans up after `mill dev`")),
        false => Ok(()),
    }
}

/// The home that is meant, as a daemon with the same settings would have it.
fn place(args: &CleanArgs) -> Result<CleanUpScope, CliError> {
    let said = NodeArgs {
        // Never seen; a machine whose own name is none for a node can be cleaned too.
        name: Some("clean".to_owned()),
        data_dir: args.data_dir.clone(),
        socket: args.socket.clone(),
        plane_socket: args.plane_socket.clone(),
        containerd: args.containerd.clone(),
        cgroup_parent: args.cgroup_parent.clone(),
        ..NodeArgs::default()
    };
    let config = NodeConfig::of_daemon(&DaemonArgs { config: args.config.clone(), node: said })?;
    Ok(place_of(args, config, &|path| path.exists()))
}

fn place_of(args: &CleanArgs, config: NodeConfig, exists: &dyn Fn(&Path) -> bool) -> CleanUpScope {
    let (real, dev) = (Path::new(DATA_DIR), Path::new(DEV_DATA_DIR));
    let data = match config.data_dir {
        data if data == real && !exists(real) && exists(dev) => dev.to_owned(),
        data => data,
    };
    let default = Path::new(CONTAINERD_SOCKET);
    // One that was named has to be there; the machine's may be.
    let containerds = match config.containerd {
        Containerd::Own => vec![],
        Containerd::Socket(socket) | Containerd::Auto(socket) => {
            Some(socket).filter(|socket| socket != default || exists(default)).into_iter().collect()
        }
    };
    CleanUpScope {
        data,
        socket: config.socket,
        plane_socket: config.plane_socket,
        containerds,
        cgroup_parent: config.cgroup_parent,
        with_data: args.data,
        own_containerd: args.own_containerd,
    }
}

async fn run(ui: &mut Ui<'_>, mut sweep: impl CleanUp, args: &CleanArgs) -> Result<(), CliError> {
    let done = look_and_remove(ui, &mut sweep, args).await;
    let closed = sweep.close().await.map_err(|error| failed("failed to finish the cleanup", &error));
    done.and(closed)
}

/// Finds, asks, removes. What can't be removed doesn't keep the rest.
async fn look_and_remove(
    ui: &mut Ui<'_>,
    sweep: &mut impl CleanUp,
    args: &CleanArgs,
) -> Result<(), CliError> {
    let not_found = |error| failed("failed to list Mill's leftover resources", &error);
    let owners = sweep.claim().await.map_err(not_found)?;
    if !owners.is_empty() {
        let mut error = CliError::new(Exit::Refused, "nothing was removed");
        for owner in &owners {
            error = error.because(format!("{owner} is still running and owns these resources"));
        }
        let end = how_to_end(&owners, &service_of);
        return Err(error.hint(format!(
            "stop the projects with `mill undeploy` and the processes with `{end}`, then try again"
        )));
    }
    let found = sweep.find().await.map_err(not_found)?;
    ui.answer(&found, |found, terminal| render(&found.left, terminal))?;
    for left in &found.foreign {
        ui.say(&format!("kept, because Mill doesn't own it: {left}"))?;
    }
    if found.left.is_empty() {
        return ui.say("nothing to remove");
    }
    ui.confirm(&format!("Remove {}?", count(found.left.len(), "thing")), args.yes)?;
    remove(ui, sweep, &found).await
}

/// The command that ends them. What systemd started it would start again.
fn how_to_end(owners: &[RunningInstance], service_of: &dyn Fn(u32) -> Option<String>) -> String {
    let (mut services, mut processes) = (BTreeSet::new(), BTreeSet::new());
    for pid in owners.iter().filter_map(|owner| owner.pid) {
        match service_of(pid) {
            Some(service) => drop(services.insert(service)),
            None => _ = processes.insert(pid),
        }
    }
    let services: Vec<String> = services.into_iter().collect();
    let processes: Vec<String> = processes.iter().map(u32::to_string).collect();
    let command =
        |program: &str, of: Vec<String>| (!of.is_empty()).then(|| format!("{program} {}", of.join(" ")));
    let commands = [command("systemctl stop", services), command("kill", processes)];
    commands.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

async fn remove(ui: &mut Ui<'_>, sweep: &mut impl CleanUp, found: &Leftovers) -> Result<(), CliError> {
    let mut error = CliError::new(Exit::Failed, "not everything could be removed");
    for left in &found.left {
        if let Err(why) = sweep.remove(left).await {
            error = error.because(format!("{left}: {}", error_chain(&why)));
        }
    }
    match error.because.len() {
        0 => ui.say(&format!("removed {}", count(found.left.len(), "thing"))),
        stuck => {
            ui.say(&format!("removed {}", count(found.left.len() - stuck, "thing")))?;
            Err(error.hint("fix the errors above, and run the command again to remove the rest"))
        }
    }
}

fn failed(message: &str, why: &SweepError) -> CliError {
    let hint = match why {
        SweepError::Containerd { .. } => {
            "run `systemctl start containerd`, or pass `--containerd PATH`; containerd must be running to remove its resources"
        }
        SweepError::Own { source: OwnError::Foreign { .. } } => {
            "clean the other data directory first: `mill clean --own-containerd --data-dir DIR`"
        }
        SweepError::Own { .. } => {
            "`--own-containerd` removes Mill's containerd and all its data without querying it"
        }
        _ => "run `mill doctor` to find the cause",
    };
    CliError::new(Exit::Failed, message).because(error_chain(why)).hint(hint)
}

fn render(left: &[Leftover], terminal: &Terminal) -> String {
    if left.is_empty() {
        return String::new();
    }
    let mut table = Table::new([("KIND", Align::Left), ("NAME", Align::Left)]);
    for left in left {
        table.row().painted(Colour::Yellow, left.kind.word()).cell(left.name.clone());
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use mill_drivers_machine::clean_up::{FakeSweep, LeftoverKind};

    use super::*;
    use crate::settings::{RunMode, Sources};

    struct Screen {
        data: String,
        talk: String,
    }

    fn machine() -> FakeSweep {
        FakeSweep::of(&[
            (LeftoverKind::Container, "web-7k2f.1"),
            (LeftoverKind::Mount, "/m"),
            (LeftoverKind::Directory, "/var/lib/mill/allocs/web-7k2f"),
        ])
    }

    async fn clean(machine: &FakeSweep, yes: bool) -> (Result<(), CliError>, Screen) {
        let args = CleanArgs { yes, ..CleanArgs::default() };
        let mut data = vec![];
        let mut talk = vec![];
        let mut ui = Ui {
            data: &mut data,
            talk: &mut talk,
            data_terminal: Terminal::plain(),
            talk_terminal: Terminal::plain(),
            live: false,
            asks: None,
            target_line: mill_cli::ui::TargetLine::default(),
            json: false,
        };
        let result = run(&mut ui, machine.clone(), &args).await;
        (result, Screen { data: String::from_utf8(data).unwrap(), talk: String::from_utf8(talk).unwrap() })
    }

    #[tokio::test]
    async fn everything_is_listed_before_it_is_removed() {
        let machine = machine();
        machine.add_foreign(LeftoverKind::Container, "theirs");
        let (refused, screen) = clean(&machine, false).await;
        let refused = refused.unwrap_err();
        assert_eq!(refused.exit, Exit::Usage);
        assert!(refused.hint.unwrap().contains("--yes"));
        assert!(screen.data.contains("web-7k2f.1") && screen.data.contains("/var/lib/mill"));
        assert!(!screen.data.contains("theirs") && screen.talk.contains("container theirs"));
        assert_eq!((machine.left().len(), machine.closed()), (3, 1));
        clean(&machine, true).await.0.unwrap();
        assert!(machine.left().is_empty());
        let (again, screen) = clean(&machine, false).await;
        again.unwrap();
        assert!(screen.talk.contains("nothing to remove"));
    }

    #[tokio::test]
    async fn whoever_lives_here_is_named_and_left_alone() {
        let machine = machine();
        machine.occupy(RunningInstance { pid: Some(77), what: "`mill plane`".to_owned(), data: None });
        let error = clean(&machine, true).await.0.unwrap_err();
        assert_eq!(error.exit, Exit::Refused);
        assert!(
            error.because[0].reason.starts_with("`mill plane` (process 77) is still running"),
            "{error:?}"
        );
        assert!(error.hint.unwrap().contains("`kill 77`"));
        assert_eq!(machine.left().len(), 3);
    }

    #[test]
    fn what_systemd_would_start_again_is_stopped_by_it() {
        let owner = |pid| RunningInstance { pid: Some(pid), what: "`mill plane`".to_owned(), data: None };
        let service_of = |pid| match pid {
            1 => Some("mill.service".to_owned()),
            2 => Some("mill-plane.service".to_owned()),
            _ => None,
        };
        for (pids, command) in [
            (&[1, 2][..], "systemctl stop mill-plane.service mill.service"),
            (&[2, 77], "systemctl stop mill-plane.service; kill 77"),
            (&[77, 78, 77], "kill 77 78"),
        ] {
            let owners: Vec<RunningInstance> = pids.iter().copied().map(owner).collect();
            assert_eq!(how_to_end(&owners, &service_of), command);
        }
    }

    #[tokio::test]
    async fn what_is_stuck_does_not_keep_the_rest() {
        let machine = machine();
        machine.make_stuck("/m");
        let (result, screen) = clean(&machine, true).await;
        let error = result.unwrap_err();
        assert_eq!(error.because.len(), 1, "{error:?}");
        assert!(error.because[0].reason.starts_with("mount /m: failed to remove /m: "), "{error:?}");
        assert!(screen.talk.contains("removed 2 things"));
        assert_eq!(machine.left().len(), 1);
    }

    #[test]
    fn the_home_that_is_meant_is_the_daemons_and_else_the_one_that_is_there() {
        let place = |args: NodeArgs, there: &'static [&'static str]| {
            let exists = |path: &Path| there.iter().any(|known| path == Path::new(known));
            let config = NodeConfig::resolve(
                &args,
                RunMode::Daemon,
                &Sources { env: &|_| None, file: None, hostname: "n" },
            )
            .unwrap();
            let place = place_of(&CleanArgs::default(), config, &exists);
            (place.data.display().to_string(), place.containerds.len())
        };
        let none = NodeArgs::default;
        let named = |socket: &str| NodeArgs { containerd: Some(socket.to_owned()), ..none() };
        for (args, there, data, containerds) in [
            (none(), &[DATA_DIR, DEV_DATA_DIR, CONTAINERD_SOCKET][..], DATA_DIR, 1),
            (none(), &[DEV_DATA_DIR], DEV_DATA_DIR, 0),
            (none(), &[], DATA_DIR, 0),
            (NodeArgs { data_dir: Some("/d".into()), ..none() }, &[DEV_DATA_DIR], "/d", 0),
            (named("/named.sock"), &[], DATA_DIR, 1),
            (named("own"), &[CONTAINERD_SOCKET], DATA_DIR, 0),
            (named("auto"), &[CONTAINERD_SOCKET], DATA_DIR, 1),
        ] {
            assert_eq!(place(args, there), (data.to_owned(), containerds));
        }
    }
}
