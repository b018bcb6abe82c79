//! Predicts the state of one project after each command.

use std::collections::BTreeMap;

use super::steps::{Command, Edit, Environment, Flaw, Service, Storage, User, Verb};

/// The content of the Compose file and of `.env`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checkout {
    pub(super) version: u32,
    pub(super) password: u32,
    pub(super) replicas: u32,
    pub(super) storage: Storage,
    pub(super) has_agent: bool,
    pub(super) has_profile: bool,
    pub(super) has_network: bool,
}

/// The running containers of a service, as a test can see them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Container {
    pub(super) image: String,
    pub(super) password: Option<String>,
    pub(super) has_host_path: bool,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Project {
    services: Release,
    stopped: Vec<Service>,
    /// Oldest first.
    releases: Vec<Release>,
    /// True if a deploy has failed since the last release.
    pub(super) has_failed: bool,
    /// The stored password.
    password: Option<Password>,
    /// The storage that the database had last, also if it was removed since.
    data: Option<Data>,
    /// The number of times that the volumes were deleted.
    deletions: u32,
    /// True if the database may find other rows than it has left.
    pub(super) may_switch_data: bool,
}

/// The result of a command.
pub(super) struct Prediction {
    /// The state if it succeeds. `None` if it must fail.
    pub(super) success: Option<Project>,
    pub(super) may_be_refused: bool,
}

type Release = BTreeMap<Service, Spec>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Spec {
    version: u32,
    replicas: u32,
    password: Option<Password>,
    storage: Option<Storage>,
    has_network: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Password {
    value: u32,
    /// A value that is set again is a new version, and replaces the containers.
    version: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Data {
    storage: Storage,
    deletions: u32,
}

impl Checkout {
    pub(super) const FIRST: Self = Self {
        version: 1,
        password: 1,
        replicas: 1,
        storage: Storage::Volume("data"),
        has_agent: false,
        has_profile: false,
        has_network: false,
    };

    pub(super) const fn edit(&mut self, edit: Edit) {
        match edit {
            Edit::NewVersion => self.version += 1,
            Edit::NewPassword => self.password += 1,
            Edit::Replicas(replicas) => self.replicas = replicas,
            Edit::Storage(storage) => self.storage = storage,
            Edit::ToggleAgent => self.has_agent = !self.has_agent,
            Edit::ToggleProfile => self.has_profile = !self.has_profile,
            Edit::ToggleNetwork => self.has_network = !self.has_network,
        }
    }

    fn activates(&self, service: Service) -> bool {
        service != Service::Agent || self.has_agent && !self.has_profile
    }

    fn defines(&self, service: Service) -> bool {
        service != Service::Agent || self.has_agent
    }
}

impl Project {
    /// Returns the containers that must run.
    pub(super) fn containers(&self) -> BTreeMap<Service, Vec<Container>> {
        let running = self.services.iter().filter(|(service, _)| !self.stopped.contains(service));
        let replicas = |(service, spec): (&Service, &Spec)| {
            let container = Container {
                image: format!("{}:v{}", service.name(), spec.version),
                has_host_path: spec.storage == Some(Storage::HostPath),
                password: spec.password.map(|password| format!("password-{}", password.value)),
            };
            (*service, vec![container; spec.replicas as usize])
        };
        running.map(replicas).collect()
    }

    /// Returns true if a broken update has a version to return to.
    pub(super) fn runs_web_and_db(&self) -> bool {
        self.stopped.is_empty() && [Service::Web, Service::Db].iter().all(|it| self.services.contains_key(it))
    }

    /// Returns the meanings that a checkout may have. `./data` keeps its kind while the database has that data.
    pub(super) fn meanings(&self, checkout: &Checkout) -> Vec<Checkout> {
        let present = self.data.filter(|data| data.deletions == self.deletions).map(|data| data.storage);
        let kinds = match (checkout.storage, present) {
            (Storage::Directory, Some(kind @ (Storage::Directory | Storage::HostPath))) => vec![kind],
            (Storage::Directory, _) => vec![Storage::Directory, Storage::HostPath],
            (volume, _) => vec![volume],
        };
        kinds.into_iter().map(|storage| Checkout { storage, ..*checkout }).collect()
    }

    pub(super) fn predict(&self, command: &Command, checkout: &Checkout) -> Prediction {
        let mut next = self.clone();
        let meant = self.meant(command, checkout);
        let mut may_be_refused = meant.is_empty();
        match command.verb {
            Verb::Up { flaw: Some(Flaw::ServiceAsTask | Flaw::ForeignHost), .. } => {
                return Prediction { success: None, may_be_refused: true };
            }
            Verb::Up { scale, .. } => {
                next.up(command, &Checkout { replicas: scale.unwrap_or(checkout.replicas), ..*checkout });
                let mut passwords =
                    self.services.values().filter_map(|spec| spec.password).chain(self.password);
                let changes_password =
                    self.password.is_none() || passwords.any(|old| Some(old) != next.password);
                let is_declined = command.user.has_terminal() && changes_password;
                may_be_refused = !command.consents && (is_declined || self.changes_data(&next));
            }
            Verb::Rollback => {
                let Some(release) = self.releases.iter().rfind(|it| self.has_failed || **it != self.services)
                else {
                    return Prediction { success: None, may_be_refused: true };
                };
                let target = self.with_present_password(release);
                if target == self.services && !self.has_failed {
                    return Prediction { success: None, may_be_refused: true };
                }
                next.stopped.clear();
                next.release(target);
                // Only an admin may give a host path back to a project that has left it.
                let lacks_rights =
                    command.user == User::Ci && next.data.is_some_and(|it| it.storage == Storage::HostPath);
                may_be_refused = (!command.consents || lacks_rights) && self.changes_data(&next)
                    || next.services == self.services;
            }
            Verb::Down { volumes } => {
                next.down(&meant, volumes);
                may_be_refused |= volumes && !command.consents && !command.is_compose;
            }
            Verb::Stop => next.stopped.extend(meant.iter().filter(|it| !self.stopped.contains(it))),
            Verb::Start | Verb::Restart => next.stopped.retain(|service| !meant.contains(service)),
            Verb::Scale(replicas) => {
                next.stopped.retain(|service| *service != Service::Web);
                let mut services = self.services.clone();
                services.entry(Service::Web).and_modify(|web| web.replicas = replicas);
                if services != self.services || next.stopped != self.stopped {
                    next.release(services);
                }
            }
        }
        next.may_switch_data |= command.consents && self.changes_data(&next);
        Prediction { success: Some(next), may_be_refused }
    }

    /// Returns the states after an `up` that has failed. Its database stays updated if that was healthy in time.
    pub(super) fn rolled_back(&self, attempt: &Self) -> Vec<Self> {
        let undone = Self {
            password: attempt.password,
            may_switch_data: attempt.may_switch_data,
            has_failed: true,
            ..self.clone()
        };
        let mut kept = Self { data: attempt.data, ..undone.clone() };
        kept.services.extend(attempt.services.get(&Service::Db).map(|db| (Service::Db, *db)));
        vec![undone, kept]
    }

    /// A rollback gives all services the password that the database has now.
    fn with_present_password(&self, release: &Release) -> Release {
        let mut target = release.clone();
        if let Some(db) = self.services.get(&Service::Db).filter(|_| release.contains_key(&Service::Db)) {
            for spec in target.values_mut().filter(|spec| spec.password.is_some()) {
                spec.password = db.password;
            }
        }
        target
    }

    /// Returns the deployed services that a command other than `up` acts on.
    fn meant(&self, command: &Command, checkout: &Checkout) -> Vec<Service> {
        let has_file = command.user != User::Elsewhere;
        let follows_file = has_file
            && match command.verb {
                Verb::Down { .. } => command.is_compose,
                _ => command.is_compose || command.environment == Environment::Production,
            };
        let follows_dependencies = has_file && command.is_compose;
        let is_meant = |service: &Service| match (command.service, command.verb) {
            (_, Verb::Scale(_)) => *service == Service::Web,
            (Some(Service::Db), Verb::Down { .. }) | (Some(Service::Web), Verb::Start)
                if follows_dependencies =>
            {
                *service != Service::Agent
            }
            (Some(named), _) => *service == named && (!follows_dependencies || checkout.defines(named)),
            (None, _) => !follows_file || checkout.activates(*service),
        };
        self.services.keys().copied().filter(is_meant).collect()
    }

    fn up(&mut self, command: &Command, checkout: &Checkout) {
        if self.password.is_none_or(|stored| stored.value != checkout.password) {
            let version = self.password.map_or(0, |stored| stored.version) + 1;
            self.password = Some(Password { value: checkout.password, version });
        }

        let mut services = self.services.clone();
        if !command.is_compose {
            services.retain(|service, _| checkout.defines(*service));
        }
        let deployed: &[Service] = match command.service {
            Some(Service::Db) => &[Service::Db],
            Some(_) => &[Service::Web, Service::Db],
            None => &Service::ALL,
        };
        for &service in deployed.iter().filter(|service| checkout.activates(**service)) {
            services.insert(service, self.spec(service, checkout));
            self.stopped.retain(|stopped| *stopped != service);
        }
        self.release(services);
    }

    fn spec(&self, service: Service, checkout: &Checkout) -> Spec {
        let plain =
            Spec { version: 1, replicas: 1, password: self.password, storage: None, has_network: false };
        match service {
            Service::Web => Spec { version: checkout.version, replicas: checkout.replicas, ..plain },
            Service::Db => {
                Spec { storage: Some(checkout.storage), has_network: checkout.has_network, ..plain }
            }
            Service::Agent => Spec { password: None, ..plain },
        }
    }

    fn down(&mut self, removed: &[Service], deletes_volumes: bool) {
        self.services.retain(|service, _| !removed.contains(service));
        self.stopped.retain(|service| !removed.contains(service));
        if deletes_volumes {
            self.deletions += 1;
            self.may_switch_data = true;
        }
    }

    fn release(&mut self, services: Release) {
        if let Some(storage) = services.get(&Service::Db).and_then(|db| db.storage) {
            self.data = Some(Data { storage, deletions: self.deletions });
        }
        self.stopped.retain(|service| services.contains_key(service));
        if !services.is_empty() {
            self.releases.push(services.clone());
        }
        self.services = services;
    }

    /// Returns true if the database gets other storage, or loses the one that it has.
    fn changes_data(&self, next: &Self) -> bool {
        self.data.is_some() && self.data != next.data
    }
}
