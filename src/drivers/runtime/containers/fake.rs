//! Containers in memory, on tokio's clock: paused time drives them.

mod echo;
mod ending;
mod faults;
mod freezer;
mod script;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use mill_drivers_network::datapath::Mapping;
use mill_drivers_system::cgroups::OomKills;
use mill_model::{AllocId, Bytes, ContainerName, ExecError, Failure, Millicores, Timestamp};
use tokio::io::duplex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::{
    ContainerError, ContainerInfo, Containers, ExecControl, ExecHandle, ExecOutcome, ExecOverrides,
    ExecRequest, ExecSession, Exit, Launch, Running, Signal, StartError, State, Usage,
};
use crate::containerd::RuntimeError;

pub use script::Script;

/// Number of bytes that a fake program's stream holds before the reader must read.
const STREAM_BYTES: usize = 4096;

/// Containers of a node in a test. Clones share state; it outlives the Mill that uses it, as containerd does.
#[derive(Debug, Clone)]
pub struct FakeContainers {
    state: Arc<Mutex<Inner>>,
    /// Counts changes, so that waits look again.
    changes: watch::Sender<u64>,
    /// Lock on the simulated processor. The holder works for one second at a time.
    processor: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Inner {
    /// By image digest or repository.
    scripts: BTreeMap<String, Script>,
    start_failures: Vec<StartError>,
    slow: Duration,
    work: u32,
    broken: bool,
    containers: BTreeMap<ContainerName, Fake>,
    hidden: BTreeSet<ContainerName>,
    started: Vec<(Launch, Timestamp)>,
    attached: Vec<ExecRequest>,
    asked: Vec<ExecControl>,
    let_go: usize,
    next_pid: u32,
    born: Instant,
    /// Number of times that the machine was started.
    boots: u32,
}

#[derive(Debug)]
struct Fake {
    launch: Launch,
    script: Script,
    pid: u32,
    started_at: Timestamp,
    cpu_limit: Option<Millicores>,
    is_paused: bool,
    /// Time and exit code of the end, if already decided.
    ends: Option<(Instant, u8)>,
    oom: Option<OomKills>,
}

impl Default for FakeContainers {
    fn default() -> Self {
        let inner = Inner {
            scripts: BTreeMap::new(),
            start_failures: vec![],
            slow: Duration::ZERO,
            work: 0,
            broken: false,
            containers: BTreeMap::new(),
            hidden: BTreeSet::new(),
            started: vec![],
            attached: vec![],
            asked: vec![],
            let_go: 0,
            next_pid: 1000,
            born: Instant::now(),
            boots: 1,
        };
        let state = Arc::new(Mutex::new(inner));
        Self { state, changes: watch::Sender::new(0), processor: Arc::default() }
    }
}

impl FakeContainers {
    /// Names of those that run now.
    pub fn running(&self) -> BTreeSet<ContainerName> {
        let state = self.state();
        let running = state.containers.iter().filter(|(_, fake)| fake.ended(&state).is_none());
        running.map(|(name, _)| name.clone()).collect()
    }

    /// Processor time to which a container was limited after its start.
    pub fn cpu_limit(&self, name: &ContainerName) -> Option<Millicores> {
        self.state().containers.get(name)?.cpu_limit
    }

    /// Every launch there ever was, in order.
    pub fn started(&self) -> Vec<Launch> {
        self.state().started.iter().map(|(launch, _)| launch.clone()).collect()
    }

    /// Start time of each launch, on the time of [`FakeClock`](mill_drivers_system::clock::FakeClock) if that clock began at 0
    /// together with this fake.
    pub fn starts(&self) -> Vec<(ContainerName, Timestamp)> {
        self.state().started.iter().map(|(launch, at)| (launch.name.clone(), *at)).collect()
    }

    /// Returns every program that was executed with attached streams, in order.
    pub fn attached(&self) -> Vec<ExecRequest> {
        self.state().attached.clone()
    }

    /// Returns the control requests to the attached programs, in order, and the number of programs that were released
    /// before their end.
    pub fn asked(&self) -> (Vec<ExecControl>, usize) {
        let state = self.state();
        (state.asked.clone(), state.let_go)
    }

    fn make(&self, launch: &Launch) -> Result<(), StartError> {
        let mut state = self.state();
        state.containers.remove(&launch.name);
        match state.start_failures.is_empty() {
            true => Ok(()),
            false => Err(state.start_failures.remove(0)),
        }
    }

    fn state(&self) -> MutexGuard<'_, Inner> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    async fn ask(&self, asked: &'static str) -> Result<(), RuntimeError> {
        let slow = self.state().slow;
        if !slow.is_zero() {
            tokio::time::sleep(slow).await;
        }
        match self.state().broken {
            true => Err(RuntimeError::Deadline { asked, after: slow }),
            false => Ok(()),
        }
    }

    /// The container, unless it is gone or has ended.
    fn live<T>(&self, name: &ContainerName, act: impl FnOnce(&mut Fake) -> T) -> Result<T, ContainerError> {
        let mut state = self.state();
        let ended = state.containers.get(name).is_none_or(|fake| fake.ended(&state).is_some());
        match state.containers.get_mut(name) {
            Some(fake) if !ended => Ok(act(fake)),
            _ => Err(ContainerError::NotFound { name: name.clone() }),
        }
    }
}

impl Inner {
    fn timestamp(&self, at: Instant) -> Timestamp {
        Timestamp(0).after(at.saturating_duration_since(self.born))
    }
}

#[async_trait]
impl Containers for FakeContainers {
    fn boot(&self) -> String {
        format!("boot {}", self.state().boots)
    }

    fn profile_failure(&self) -> Option<String> {
        None
    }

    async fn start_when(
        &self,
        launch: &Launch,
        may: BoxFuture<'_, Result<(), Failure>>,
    ) -> Result<Running, StartError> {
        self.ask("start a task").await?;
        let work = self.state().work;
        for _ in 0..work {
            let _working = self.processor.lock().await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        self.make(launch)?;
        may.await.map_err(StartError::CalledOff)?;
        let mut state = self.state();
        let of_digest = launch.image.digest.as_ref().and_then(|digest| state.scripts.get(digest.as_str()));
        let script = of_digest.or(state.scripts.get(&launch.image.repository)).cloned().unwrap_or_default();
        let pid = state.next_pid;
        state.next_pid += 1;
        let now = Instant::now();
        let at = state.timestamp(now);
        state.started.push((launch.clone(), at));
        let fake = Fake {
            launch: launch.clone(),
            ends: script.ends.map(|(after, code)| (now + after, code)),
            script,
            pid,
            started_at: at,
            oom: None,
            cpu_limit: None,
            is_paused: false,
        };
        state.containers.insert(launch.name.clone(), fake);
        drop(state);
        self.changed();
        Ok(Running { pid })
    }

    async fn list(&self, alloc: &AllocId) -> Result<Vec<ContainerInfo>, ContainerError> {
        self.state()
            .containers
            .iter_mut()
            .filter(|(name, _)| name.alloc == *alloc)
            .for_each(|(_, fake)| fake.is_paused = false);
        self.ask("list tasks").await?;
        let state = self.state();
        let theirs = state.containers.iter().filter(|(name, _)| name.alloc == *alloc);
        let seen = theirs.filter(|(name, _)| !state.hidden.contains(name));
        let found = seen.map(|(name, fake)| ContainerInfo {
            name: name.clone(),
            labels: fake.launch.labels.clone(),
            state: match fake.ended(&state) {
                Some(exit) => State::Ended(exit),
                None => State::Running { pid: fake.pid, started_at: fake.started_at },
            },
        });
        Ok(found.collect())
    }

    async fn wait(&self, name: &ContainerName) -> Result<Exit, ContainerError> {
        let mut changes = self.changes.subscribe();
        loop {
            changes.mark_unchanged();
            let ends = {
                let state = self.state();
                let Some(fake) = state.containers.get(name) else {
                    return Err(ContainerError::NotFound { name: name.clone() });
                };
                match fake.ended(&state) {
                    Some(exit) if !state.broken => return Ok(exit),
                    _ => fake.end().map(|(at, _)| at).filter(|_| !state.broken),
                }
            };
            let timer = async {
                match ends {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = timer => {}
                // The sender lives as long as this fake does.
                _ = changes.changed() => {}
            }
        }
    }

    async fn signal(&self, name: &ContainerName, signal: Signal) -> Result<(), ContainerError> {
        self.ask("signal a task").await?;
        self.live(name, |fake| fake.hear(signal))?;
        self.changed();
        Ok(())
    }

    async fn limit_cpu(&self, name: &ContainerName, cpu: Millicores) -> Result<(), ContainerError> {
        self.live(name, |fake| fake.cpu_limit = Some(cpu))
    }

    fn extend_lease(&self, name: &ContainerName, until: Instant) -> Result<(), ContainerError> {
        self.live(name, |fake| fake.launch.lease = Some(until))
    }

    async fn pause(&self, name: &ContainerName) -> Result<(), ContainerError> {
        let delay = self.state().slow;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        self.live(name, |fake| fake.is_paused = true)
    }

    async fn resume(&self, name: &ContainerName) -> Result<(), ContainerError> {
        let was_paused = self.live(name, |fake| std::mem::take(&mut fake.is_paused))?;
        was_paused.then_some(()).ok_or_else(|| ContainerError::NotFrozen { name: name.clone() })
    }

    /// Its first mount stands for its root.
    async fn open_root(&self, name: &ContainerName) -> Result<File, ContainerError> {
        let root = self.live(name, |fake| File::open(&fake.launch.mounts.first()?.source).ok())?;
        root.ok_or_else(|| ContainerError::NotFound { name: name.clone() })
    }

    /// Images have no files here.
    async fn open_layer(
        &self,
        image: &mill_model::ImageRef,
        layer: &std::path::Path,
    ) -> Result<File, StartError> {
        File::open(layer).map_err(|_| StartError::NoImage { image: image.clone() })
    }

    async fn open_network(&self, name: &ContainerName) -> Result<File, ContainerError> {
        self.live(name, |_| File::open("/proc/self/ns/net").ok())?
            .ok_or(ContainerError::NotFound { name: name.clone() })
    }

    async fn stop_signal(&self, name: &ContainerName) -> Result<Signal, ContainerError> {
        self.ask("inspect a container").await?;
        let state = self.state();
        let fake = state.containers.get(name);
        let fake = fake.ok_or_else(|| ContainerError::NotFound { name: name.clone() })?;
        let named = fake.launch.stop_signal.as_deref().and_then(|text| text.parse().ok());
        Ok(named.unwrap_or(Signal::TERM))
    }

    async fn exec_with(
        &self,
        name: &ContainerName,
        argv: &[String],
        _: ExecOverrides,
        deadline: Duration,
    ) -> Result<ExecOutcome, ContainerError> {
        self.ask("execute a program").await?;
        let (outcome, takes) = self.live(name, |fake| (fake.script.exec.clone(), fake.script.exec_takes))?;
        tokio::time::sleep(takes.min(deadline)).await;
        match takes > deadline {
            true => Err(ContainerError::ExecDeadline {
                command: argv.first().cloned().unwrap_or_default(),
                after: deadline,
            }),
            false => self.live(name, |_| outcome),
        }
    }

    async fn attach(
        &self,
        name: &ContainerName,
        wanted: &ExecRequest,
    ) -> Result<ExecSession, ContainerError> {
        self.ask("execute a program").await?;
        let script = self.live(name, |fake| fake.script.clone())?;
        let command = wanted.argv.first().cloned().unwrap_or_default();
        if script.lacks.contains(&command) {
            return Err(ContainerError::NoSuchCommand { command, reason: ExecError::not_found() });
        }
        self.state().attached.push(wanted.clone());
        let ((input, read), (written, output), (said, errors)) =
            (duplex(STREAM_BYTES), duplex(STREAM_BYTES), duplex(STREAM_BYTES));
        let ((hand, asks), (ended, ends)) = (ExecHandle::new(), oneshot::channel());
        tokio::spawn(self.clone().echo(script.exec, (read, written, said), asks, ended));
        Ok(ExecSession {
            input: Box::new(input),
            output: Box::new(output),
            errors: Box::new(errors),
            hand,
            ended: ends,
        })
    }

    async fn open_input(&self, name: &ContainerName) -> Result<ExecSession, ContainerError> {
        let session = self
            .attach(
                name,
                &ExecRequest {
                    argv: vec![],
                    terminal: None,
                    has_tools: false,
                    overrides: Default::default(),
                },
            )
            .await?;
        Ok(ExecSession { output: Box::new(tokio::io::empty()), ..session })
    }

    async fn usage(&self) -> Result<BTreeMap<ContainerName, Usage>, ContainerError> {
        self.ask("tell what containers use").await?;
        let state = self.state();
        let now = state.timestamp(Instant::now());
        let alive = state.containers.iter().filter(|(_, fake)| fake.ended(&state).is_none());
        let used = alive.map(|(name, fake)| {
            let cpu_time = now.since(fake.started_at) * fake.script.cpu_millis / 1000;
            let memory = Bytes(fake.launch.resources.memory.0 / 2);
            (name.clone(), Usage { cpu_time, memory, oom: fake.oom })
        });
        Ok(used.collect())
    }

    async fn probe(&self, _: Duration) -> Result<(), ContainerError> {
        Ok(self.ask("report its version").await?)
    }

    async fn disk_use(&self) -> BTreeMap<ContainerName, Bytes> {
        let state = self.state();
        state.containers.iter().map(|(name, fake)| (name.clone(), fake.script.disk)).collect()
    }

    async fn remove(&self, name: &ContainerName) -> Result<(), ContainerError> {
        self.ask("delete a task").await?;
        self.state().containers.remove(name);
        self.changed();
        Ok(())
    }

    async fn mapped(&self) -> Result<BTreeMap<ContainerName, Mapping>, ContainerError> {
        self.ask("list containers").await?;
        let state = self.state();
        let mapped = state.containers.iter();
        Ok(mapped.filter_map(|(name, fake)| Some((name.clone(), fake.launch.mapping.clone()?))).collect())
    }

    /// Nothing is told: a fake program resolves no names.
    async fn follow_resolvers(&self) -> Result<(), ContainerError> {
        Ok(())
    }

    async fn leftovers(
        &self,
        known: &BTreeSet<ContainerName>,
    ) -> Result<BTreeSet<ContainerName>, ContainerError> {
        self.ask("list containers").await?;
        let state = self.state();
        Ok(state.containers.keys().filter(|name| !known.contains(name)).cloned().collect())
    }
}

#[cfg(test)]
mod tests;
