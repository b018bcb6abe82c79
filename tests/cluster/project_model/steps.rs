//! Defines the steps of a sequence, and draws them from a seed.

use mill_drivers_system::random::{Random as _, SeededRandom};

/// Steps of one sequence. About half are edits, which cost no time.
const STEPS: usize = 30;

/// The most requests that a command makes before its fault. An `up` makes about as many.
const REQUESTS_MAX: u64 = 12;

#[derive(Debug, Clone)]
pub(super) enum Step {
    Edit(Edit),
    Run(Command, Option<Fault>),
}

/// A change to the repository. All clients but [`User::StaleLaptop`] get it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Edit {
    NewVersion,
    NewPassword,
    Replicas(u32),
    Storage(Storage),
    ToggleAgent,
    /// Puts the agent into a profile that no client activates, or takes it out.
    ToggleProfile,
    /// Adds the database to a named network, or removes it.
    ToggleNetwork,
}

/// The database's mount, as the Compose file has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Volume(&'static str),
    /// `./data`
    Directory,
    /// `./data` as a bind mount of the node, instead of a copy. Only the model tells them apart.
    HostPath,
}

#[derive(Debug, Clone)]
pub(super) enum Fault {
    /// The client is killed before this request.
    Kill { request: u64 },
    /// Another client runs a command before this request.
    Race { request: u64, other: Command },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum User {
    /// Root on the node, with a terminal.
    Node,
    Laptop,
    /// A laptop whose checkout lacks the last edit.
    StaleLaptop,
    /// It has no terminal.
    Ci,
    /// A laptop in a directory without the Compose file.
    Elsewhere,
    /// CI with a token for previews only.
    PreviewCi,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Environment {
    Production,
    Staging,
    Preview,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    /// It depends on the database, and needs some seconds to stop.
    Web,
    Db,
    /// A global service, which the file has only at times.
    Agent,
}

#[derive(Debug, Clone)]
pub(super) struct Command {
    pub(super) user: User,
    pub(super) environment: Environment,
    /// True for `mill compose VERB`.
    pub(super) is_compose: bool,
    pub(super) verb: Verb,
    /// `None` means all services.
    pub(super) service: Option<Service>,
    /// True if the user answers each question with yes, or passes `--yes` without a terminal. Other users press Enter.
    pub(super) consents: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Up { scale: Option<u32>, flaw: Option<Flaw> },
    Down { volumes: bool },
    Stop,
    Start,
    Restart,
    Scale(u32),
    Rollback,
}

/// A mistake in the Compose file of one `up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    CrashingImage,
    /// It makes a task of a deployed service, which only the state machine refuses.
    ServiceAsTask,
    /// A preview asks for the domain of staging, which may not be deployed yet.
    ForeignHost,
}

impl User {
    pub(super) const fn has_terminal(self) -> bool {
        !matches!(self, Self::Ci | Self::PreviewCi)
    }
}

impl Environment {
    pub(super) const ALL: [Self; 3] = [Self::Production, Self::Staging, Self::Preview];

    pub(super) const fn project(self) -> &'static str {
        match self {
            Self::Production => "notes",
            Self::Staging => "notes-staging",
            Self::Preview => "notes-pr-1",
        }
    }
}

impl Service {
    pub(super) const ALL: [Self; 3] = [Self::Web, Self::Db, Self::Agent];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Web => "web",
            Self::Db => "db",
            Self::Agent => "agent",
        }
    }
}

impl Verb {
    pub(super) const UP: Self = Self::Up { scale: None, flaw: None };
    pub(super) const TAKE_HOST: Self = Self::Up { scale: None, flaw: Some(Flaw::ForeignHost) };
}

impl Command {
    /// Returns a `mill` command for all of production, without consent.
    pub(super) const fn new(user: User, verb: Verb) -> Self {
        Self {
            user,
            environment: Environment::Production,
            is_compose: false,
            verb,
            service: None,
            consents: false,
        }
    }

    /// Returns the arguments of `mill`.
    pub(super) fn line(&self) -> String {
        let verb = match self.verb {
            Verb::Up { .. } if self.is_compose => "up --detach",
            Verb::Up { .. } => "up",
            Verb::Down { volumes: true } => "down --volumes",
            Verb::Down { volumes: false } => "down",
            Verb::Stop => "stop",
            Verb::Start => "start",
            Verb::Restart => "restart",
            Verb::Scale(_) => "scale",
            Verb::Rollback => "rollback",
        };
        let mut words = match self.is_compose {
            true => vec!["compose".to_owned(), self.selector(), verb.to_owned()],
            false => vec![verb.to_owned(), self.selector()],
        };

        let may_ask = matches!(self.verb, Verb::Up { .. } | Verb::Down { .. } | Verb::Rollback);
        if may_ask && self.consents && !self.user.has_terminal() {
            words.push("--yes".to_owned());
        }
        words.extend(self.service.map(|service| service.name().to_owned()));
        match self.verb {
            Verb::Up { scale: Some(replicas), .. } => words.push(format!("--scale web={replicas}")),
            Verb::Scale(replicas) => words.push(format!("web={replicas}")),
            _ => {}
        }
        words.retain(|word| !word.is_empty());
        words.join(" ")
    }

    /// Returns the options that select the project.
    pub(super) fn selector(&self) -> String {
        match self.environment {
            environment if self.user == User::Elsewhere => format!("--project {}", environment.project()),
            Environment::Production => String::new(),
            Environment::Staging => "--env staging".to_owned(),
            Environment::Preview if self.verb == Verb::TAKE_HOST => {
                "--env pr-1 --like staging --domain web=staging.notes.test".to_owned()
            }
            Environment::Preview => "--env pr-1 --like staging".to_owned(),
        }
    }
}

/// Returns the sequence of a seed. It begins with some edits and a deploy.
pub(super) fn draw(seed: u64) -> Vec<Step> {
    let dice = Dice(SeededRandom::new(seed));
    let mut steps = vec![Step::Edit(Edit::Storage(dice.storage())), Step::Edit(dice.edit())];
    steps.push(Step::Run(Command::new(dice.pick(&[User::Node, User::Laptop]), Verb::UP), None));

    let mut last = Verb::UP;
    while steps.len() < STEPS {
        let command = dice.command(last);
        last = command.verb;
        while matches!(last, Verb::Up { .. }) && dice.percent(60) {
            steps.push(Step::Edit(dice.edit()));
        }
        let fault = dice.fault(&command);
        steps.push(Step::Run(command, fault));
    }
    steps
}

pub(super) struct Dice(pub(super) SeededRandom);

impl Dice {
    pub(super) fn below(&self, limit: u64) -> u64 {
        self.0.number().unwrap() % limit
    }

    pub(super) fn percent(&self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[usize::try_from(self.below(choices.len() as u64)).unwrap()]
    }

    fn storage(&self) -> Storage {
        self.pick(&[
            Storage::Directory,
            Storage::Directory,
            Storage::Volume("data"),
            Storage::Volume("store"),
        ])
    }

    fn edit(&self) -> Edit {
        match self.below(13) {
            0..3 => Edit::NewVersion,
            3..6 => Edit::NewPassword,
            6 => Edit::Replicas(self.pick(&[1, 2])),
            7 | 8 => Edit::ToggleAgent,
            9 => Edit::ToggleProfile,
            10 => Edit::ToggleNetwork,
            _ => Edit::Storage(self.storage()),
        }
    }

    /// Users often undo their last command, so that is more likely.
    fn verb(&self, last: Verb) -> Verb {
        match (last, self.below(20)) {
            (Verb::Stop, _) if self.percent(60) => Verb::Start,
            (Verb::Down { .. }, _) if self.percent(70) => Verb::UP,
            (_, 0..4) => Verb::UP,
            (_, 4 | 5) => Verb::Up { scale: Some(3), flaw: None },
            (_, 6) => Verb::Up { scale: None, flaw: Some(Flaw::CrashingImage) },
            (_, 7) => Verb::Up { scale: None, flaw: Some(Flaw::ServiceAsTask) },
            (_, 8..11) => Verb::Down { volumes: self.percent(20) },
            (_, 11..14) => Verb::Stop,
            (_, 14) => self.pick(&[Verb::Start, Verb::Restart]),
            (_, 15) => Verb::Restart,
            (_, 16) => Verb::Scale(self.pick(&[1, 2, 3])),
            _ => Verb::Rollback,
        }
    }

    fn command(&self, last: Verb) -> Command {
        let verb = self.verb(last);
        let environment = match self.below(10) {
            0 => Environment::Staging,
            1 => Environment::Preview,
            _ => Environment::Production,
        };
        let user = match self.pick(&[User::Node, User::Laptop, User::StaleLaptop, User::Ci, User::Elsewhere])
        {
            User::Elsewhere if matches!(verb, Verb::Up { .. }) => User::Ci,
            User::Ci if environment == Environment::Preview => User::PreviewCi,
            user => user,
        };

        if environment == Environment::Preview && verb == Verb::UP && self.percent(30) {
            return Command { environment, consents: true, ..Command::new(user, Verb::TAKE_HOST) };
        }
        let service = match verb {
            Verb::Down { volumes: false } if self.percent(50) => {
                Some(self.pick(&[Service::Web, Service::Db]))
            }
            Verb::Stop | Verb::Start | Verb::Restart if self.percent(25) => Some(self.pick(&Service::ALL)),
            Verb::UP if self.percent(15) => Some(self.pick(&[Service::Web, Service::Db])),
            _ => None,
        };
        let is_compose = !matches!(verb, Verb::Scale(_) | Verb::Rollback) && self.percent(30);
        Command { user, environment, is_compose, verb, service, consents: self.percent(50) }
    }

    fn fault(&self, command: &Command) -> Option<Fault> {
        let request = 1 + self.below(REQUESTS_MAX);
        match self.below(10) {
            0 => Some(Fault::Kill { request }),
            1 | 2 if command.verb == Verb::UP && command.user != User::StaleLaptop => {
                let other =
                    Command { user: User::StaleLaptop, consents: self.percent(50), ..command.clone() };
                Some(Fault::Race { request, other })
            }
            _ => None,
        }
    }
}
