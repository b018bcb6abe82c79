//! Runs one step at a time, and checks the promises after it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::PathBuf;

use mill_cli::Exit;

use super::model::{Checkout, Project};
use super::steps::{Command, Environment, Fault, Flaw, Service, Step, User, Verb};
use super::world::{Snapshot, World};
use crate::cluster::client::Output;
use crate::cluster::{ms, pass};

/// The promises of docs/reference/guarantees.md that are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    /// P5
    FailedDeployIsInvisible,
    /// P10
    RefusalChangesNothing,
    /// P14
    DataIsKept,
    /// P16
    SuccessMeansSuccess,
    /// P17
    DependentsStopFirst,
    /// P18
    OwnData,
    /// P19
    EnvironmentsAreIsolated,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) promise: Promise,
    reason: String,
    /// The number of steps that have run.
    pub(super) steps: usize,
    transcript: Vec<String>,
}

pub(super) struct Checker {
    world: World,
    checkout: Checkout,
    stale_checkout: Checkout,
    /// The states that each project may have. A fault can leave several that look the same.
    states: BTreeMap<Environment, Vec<Project>>,
    /// The rows that each environment's database has written last.
    rows: BTreeMap<Environment, String>,
    /// All files with rows. They must still exist, since even those of a deleted volume stay for a day.
    files: BTreeMap<PathBuf, String>,
    steps: usize,
    transcript: Vec<String>,
}

/// A command that has run. It has no output if it was killed.
struct Attempt {
    command: Command,
    output: Option<Output>,
}

impl Attempt {
    fn exit(&self) -> Option<Exit> {
        self.output.as_ref().map(|output| output.exit)
    }
}

impl Checker {
    pub(super) fn new(world: World) -> Self {
        Self {
            world,
            checkout: Checkout::FIRST,
            stale_checkout: Checkout::FIRST,
            states: Environment::ALL.map(|environment| (environment, vec![Project::default()])).into(),
            rows: BTreeMap::new(),
            files: BTreeMap::new(),
            steps: 0,
            transcript: vec![],
        }
    }

    pub(super) async fn run(&mut self, step: &Step) -> Result<(), Violation> {
        self.steps += 1;
        match step {
            Step::Edit(edit) => {
                self.transcript.push(format!("edit: {edit:?}"));
                self.stale_checkout = self.checkout;
                self.checkout.edit(*edit);
                Ok(())
            }
            Step::Run(command, fault) => self.run_command(self.applicable(command), fault.as_ref()).await,
        }
    }

    /// Removes a flaw unless the project runs. Otherwise a broken version stays in place, and a task is accepted.
    fn applicable(&self, command: &Command) -> Command {
        let is_running = self.states[&command.environment].iter().all(Project::runs_web_and_db);
        match command.verb {
            Verb::Up { flaw: Some(Flaw::CrashingImage | Flaw::ServiceAsTask), .. } if !is_running => {
                Command { verb: Verb::UP, ..command.clone() }
            }
            _ => command.clone(),
        }
    }

    async fn run_command(&mut self, command: Command, fault: Option<&Fault>) -> Result<(), Violation> {
        let environment = command.environment;
        let before: BTreeMap<_, _> = Environment::ALL.map(|it| (it, self.world.snapshot(it))).into();
        let plan = self.plan(&command).await;
        let outlived = Cell::new(false);
        let attempts = tokio::select! {
            attempts = self.attempt(command, fault) => attempts,
            never = self.watch_order(&before[&environment], &outlived) => never,
        };
        self.record(&attempts, fault);

        // The result of a command that has succeeded must show at once.
        let is_plain = matches!(&attempts[..], [only] if only.exit() == Some(Exit::Ok));
        if !is_plain {
            self.world.settle().await;
        }
        self.check_isolation(environment, &before)?;
        if let [only] = &attempts[..] {
            self.check_refusal(only, &before[&environment])?;
            self.check_stop(only, &before[&environment], outlived.get())?;
        }
        self.check_containers(&attempts)?;

        self.world.settle().await;
        self.check_data(&attempts[0].command, &before[&environment])?;
        self.check_plan(&attempts, plan)
    }

    fn checkout_of(&self, command: &Command) -> &Checkout {
        if command.user == User::StaleLaptop { &self.stale_checkout } else { &self.checkout }
    }

    /// Runs `mill plan` before an `up` that no person will decline. Returns true if it predicts a refusal.
    async fn plan(&self, command: &Command) -> Option<bool> {
        if !matches!(command.verb, Verb::Up { .. }) || !command.consents && command.user.has_terminal() {
            return None;
        }
        let client = self.world.client(command, self.checkout_of(command));
        let Output { exit, text } = client.run(&format!("plan {}", command.selector())).await;
        Some(exit != Exit::Ok || !command.consents && text.contains("this deploy needs confirmation"))
    }

    async fn attempt(&self, command: Command, fault: Option<&Fault>) -> Vec<Attempt> {
        let client = self.world.client(&command, self.checkout_of(&command));
        let Some(fault) = fault else {
            let output = Some(self.world.run(&client, &command.line()).await);
            return vec![Attempt { command, output }];
        };
        let other = if let Fault::Race { other, .. } = fault { Some(other) } else { None };
        let rival = async {
            let other = other?;
            Some(self.world.run(&self.world.client(other, self.checkout_of(other)), &other.line()).await)
        };
        let (output, rival) = self.world.run_with(client, &command.line(), fault, rival).await;
        let rival = other.map(|other| Attempt { command: other.clone(), output: rival });
        [Attempt { command, output }].into_iter().chain(rival).collect()
    }

    /// Notes whether `web` ever runs without the database that it had.
    async fn watch_order(&self, before: &Snapshot, outlived: &Cell<bool>) -> Vec<Attempt> {
        loop {
            let running = self.world.running();
            let runs = |service| before.containers.get(&service).map(|names| !names.is_disjoint(&running));
            if runs(Service::Web) == Some(true) && runs(Service::Db) == Some(false) {
                outlived.set(true);
            }
            pass(ms(200)).await;
        }
    }

    fn record(&mut self, attempts: &[Attempt], fault: Option<&Fault>) {
        self.transcript.extend(fault.map(|fault| match fault {
            Fault::Kill { request } => format!("killed before request {request}:"),
            Fault::Race { request, .. } => format!("at once, from request {request}:"),
        }));
        for Attempt { command, output } in attempts {
            let Command { user, consents, verb, .. } = command;
            let flaw = if let Verb::Up { flaw: Some(flaw), .. } = verb {
                format!(" with {flaw:?}")
            } else {
                String::new()
            };
            let exit = output.as_ref().map(|output| output.exit.code());
            self.transcript
                .push(format!("{user:?}, consents {consents}{flaw}: mill {} → {exit:?}", command.line()));
            let lines = output.iter().flat_map(|output| output.text.lines());
            let errors = lines.filter(|line| line.starts_with("error:") || line.starts_with("because:"));
            self.transcript.extend(errors.map(|line| format!("    {line}")));
        }
    }

    fn ensure(
        &self,
        holds: bool,
        promise: Promise,
        reason: impl FnOnce() -> String,
    ) -> Result<(), Violation> {
        match holds {
            true => Ok(()),
            false => Err(Violation {
                promise,
                reason: reason(),
                steps: self.steps,
                transcript: self.transcript.clone(),
            }),
        }
    }

    fn check_isolation(
        &self,
        own: Environment,
        before: &BTreeMap<Environment, Snapshot>,
    ) -> Result<(), Violation> {
        for (&other, before) in before.iter().filter(|(other, _)| **other != own) {
            let after = self.world.snapshot(other);
            self.ensure(after == *before, Promise::EnvironmentsAreIsolated, || {
                format!("{other:?} has changed from {before:?} to {after:?}")
            })?;
        }
        Ok(())
    }

    fn check_refusal(&self, attempt: &Attempt, before: &Snapshot) -> Result<(), Violation> {
        let Some(exit) = attempt.exit() else { return Ok(()) };
        let after = self.world.snapshot(attempt.command.environment);
        let is_refused = exit != Exit::Ok && !crashes(&attempt.command);
        self.ensure(!is_refused || after == *before, Promise::RefusalChangesNothing, || {
            format!("the project has changed from {before:?} to {after:?}")
        })
    }

    fn check_plan(&self, attempts: &[Attempt], predicts_refusal: Option<bool>) -> Result<(), Violation> {
        let ([only], Some(predicted)) = (attempts, predicts_refusal) else { return Ok(()) };
        let Some(Output { exit, text }) = &only.output else { return Ok(()) };
        // A deploy that would crash may be refused before it begins.
        let is_refused =
            *exit != Exit::Ok && (!crashes(&only.command) || text.contains("needs confirmation"));
        self.ensure(predicted == is_refused, Promise::RefusalChangesNothing, || {
            format!("`plan` predicted a refusal: {predicted}")
        })
    }

    fn check_stop(&self, attempt: &Attempt, before: &Snapshot, outlived: bool) -> Result<(), Violation> {
        let Command { verb, environment, service, .. } = attempt.command;
        let after = self.world.snapshot(environment).containers;
        let has_stopped =
            matches!(verb, Verb::Stop | Verb::Down { .. }) && !after.contains_key(&Service::Web);
        self.ensure(!(has_stopped && outlived), Promise::DependentsStopFirst, || {
            "the database has stopped before `web`".to_owned()
        })?;

        let service = service.unwrap_or(Service::Web);
        let is_restarted = verb == Verb::Restart && attempt.exit() == Some(Exit::Ok);
        let old = before.containers.get(&service).zip(after.get(&service));
        self.ensure(
            !is_restarted || old.is_none_or(|(old, new)| old.is_disjoint(new)),
            Promise::SuccessMeansSuccess,
            || format!("{service:?} wasn't restarted"),
        )
    }

    /// Keeps the predicted states that have the containers which run. Two commands may take effect in either order.
    fn check_containers(&mut self, attempts: &[Attempt]) -> Result<(), Violation> {
        let environment = attempts[0].command.environment;
        let start = &self.states[&environment];
        let is_race = attempts.len() > 1;
        let apply = |states: Vec<Project>, attempt: &Attempt| {
            let mut outcomes = vec![];
            for state in &states {
                for checkout in state.meanings(self.checkout_of(&attempt.command)) {
                    outcomes.extend(Self::outcomes(state, attempt, &checkout, is_race));
                }
            }
            outcomes
        };
        let mut predicted: Vec<Project> = attempts.iter().fold(start.clone(), apply);
        predicted.extend(attempts.iter().rev().fold(start.clone(), apply));

        let running = self.world.containers(environment);
        let mut matching: Vec<Project> = vec![];
        for state in predicted.iter().filter(|state| state.containers() == running) {
            if !matching.contains(state) {
                matching.push(state.clone());
            }
        }
        let promise = match crashes(&attempts[0].command) {
            true => Promise::FailedDeployIsInvisible,
            false => Promise::SuccessMeansSuccess,
        };
        self.ensure(!matching.is_empty(), promise, || match predicted.last() {
            Some(state) => format!("{running:?} runs instead of {:?}", state.containers()),
            None => "the command has the wrong exit code".to_owned(),
        })?;
        self.states.insert(environment, matching);
        Ok(())
    }

    /// Returns the states that a command with this exit code may lead to.
    fn outcomes(state: &Project, attempt: &Attempt, checkout: &Checkout, is_race: bool) -> Vec<Project> {
        let command = &attempt.command;
        let prediction = state.predict(command, checkout);
        let mut outcomes = vec![];
        let exit = attempt.exit();
        if exit.is_none() || exit != Some(Exit::Ok) && (prediction.may_be_refused || is_race) {
            outcomes.push(state.clone());
        }
        match prediction.success {
            Some(next) if crashes(command) && exit != Some(Exit::Ok) => {
                outcomes.extend(state.rolled_back(&next));
            }
            Some(next) if !crashes(command) && matches!(exit, None | Some(Exit::Ok)) => {
                // The model doesn't know whether a command that changes nothing is recorded as a release.
                if next.has_failed {
                    let mut released = next.clone();
                    released.has_failed = false;
                    outcomes.push(released);
                }
                outcomes.push(next);
            }
            _ => {}
        }
        outcomes
    }

    /// Plays the database: it expects the rows that it has left, and writes new ones.
    fn check_data(&mut self, command: &Command, before: &Snapshot) -> Result<(), Violation> {
        let own = command.environment;
        let volumes = self.world.snapshot(own).volumes;
        let may_delete = command.verb == Verb::Down { volumes: true };
        self.ensure(may_delete || volumes.is_superset(&before.volumes), Promise::DataIsKept, || {
            format!("only {volumes:?} are left of {:?}", before.volumes)
        })?;
        for (path, rows) in &self.files {
            let found = fs::read_to_string(path).ok();
            self.ensure(found.as_ref() == Some(rows), Promise::DataIsKept, || {
                format!("{} has {found:?} instead of {rows:?}", path.display())
            })?;
        }

        let Some(path) = self.world.rows_file(own) else { return Ok(()) };
        let found = fs::read_to_string(&path).ok();
        let is_foreign =
            |other: &Environment| found.as_ref().is_some_and(|it| it.starts_with(&format!("{other:?}")));
        let foreign = Environment::ALL.into_iter().filter(|other| *other != own).find(is_foreign);
        self.ensure(foreign.is_none(), Promise::EnvironmentsAreIsolated, || {
            format!("the database has {found:?}")
        })?;
        let expected = self.rows.get(&own);
        let may_switch = expected.is_none() || self.states[&own].iter().any(|state| state.may_switch_data);
        self.ensure(may_switch || found.as_ref() == expected, Promise::OwnData, || {
            format!("the database has {found:?} instead of {expected:?}")
        })?;

        let rows = format!("{own:?} rows of step {}", self.steps);
        fs::write(&path, &rows).unwrap();
        self.files.insert(path, rows.clone());
        self.rows.insert(own, rows);
        for state in self.states.get_mut(&own).unwrap() {
            state.may_switch_data = false;
        }
        Ok(())
    }
}

const fn crashes(command: &Command) -> bool {
    matches!(command.verb, Verb::Up { flaw: Some(Flaw::CrashingImage), .. })
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}: {}", self.promise, self.reason)?;
        self.transcript.iter().try_for_each(|line| writeln!(f, "  {line}"))
    }
}
