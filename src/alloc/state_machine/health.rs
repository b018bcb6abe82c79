//! Checks, and what follows from them.

use std::num::NonZeroU16;
use std::time::Duration;

use mill_model::ports::Protocol;
use mill_model::spec::defaults;
use mill_model::text::cut;
use mill_model::{Failure, Incarnation, Phase, limits};

use super::{AllocStateMachine, Check, CheckFailure, Effect, ProbeTarget, TimerKind};
use crate::assignment::Readiness;
use crate::record::StopCause;

/// The first request waits while the application loads, and its page may be slow. This is Docker's timeout for health checks.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

impl AllocStateMachine {
    /// The current container runs, since now or since before this daemon started: sets what its phase needs.
    pub(super) fn watch_health(&mut self) {
        let started = self.record.started_at.unwrap_or(self.now);
        let since = self.record.status.since;
        if let Some(deadline) = self.record.deadline {
            let timeout = deadline.since(started);
            self.set_timer(TimerKind::Deadline, self.left_of(timeout, started));
        }
        match self.phase() {
            Phase::Running => match self.record.assignment.readiness() {
                Readiness::Age => {
                    self.set_timer(TimerKind::Age, self.left_of(self.timings.healthy_after, started));
                }
                Readiness::Never => {}
                Readiness::Probe(_) | Readiness::Port(_) => {
                    let period = self.record.assignment.first_counted_failure();
                    self.set_timer(TimerKind::StartPeriod, self.left_of(period, started));
                }
            },
            Phase::Healthy => self.hope(),
            Phase::Unhealthy if self.record.assignment.restarts_when_unhealthy() => {
                let drain = self.left_of(self.record.assignment.container.stop.drain, since);
                // The alloc may have recovered while the daemon was down. So the check that starts now may finish
                // before the drain ends.
                let answered = self.next_check().map_or(Duration::ZERO, |(check, _)| check.timeout);
                self.set_timer(TimerKind::Drain, drain.max(answered));
            }
            _ => {}
        }
        // Also if that was done before: the last daemon may have died in between.
        if self.phase() != Phase::Running || self.record.assignment.is_task() {
            self.limit_cpu();
        }
        self.check();
    }

    fn limit_cpu(&mut self) {
        self.effects.push(Effect::LimitCpu { incarnation: self.current() });
    }

    /// Healthy: from its beginning on, time works for it.
    fn hope(&mut self) {
        if !self.record.status.ports.is_empty() {
            self.effects.push(Effect::Locate { incarnation: self.current() });
        }
        if self.record.status.failures > 0 || self.record.status.ailment.is_some() {
            let whole = self.timings.failures_forgotten_after;
            self.set_timer(TimerKind::Forgive, self.left_of(whole, self.record.status.since));
        }
    }

    /// The check to make in this phase, and the time until the next one.
    fn next_check(&self) -> Option<(Check, Duration)> {
        let first = self.phase() == Phase::Running;
        match self.record.assignment.readiness() {
            Readiness::Probe(health) => {
                let every = if first { self.timings.first_checks_every } else { health.interval };
                let what = ProbeTarget::Probe(health.probe.clone());
                Some((Check { what, timeout: health.timeout }, every))
            }
            Readiness::Port(ports) if first => {
                let tcp = ports.iter().filter(|port| port.protocol == Protocol::Tcp);
                let check = self.port_check(tcp.map(|port| port.number).collect());
                // With Docker's lifecycle it may run for months without listening.
                let is_overdue =
                    self.checks.count_failures && self.record.assignment.container.follows_docker();
                let every =
                    if is_overdue { self.timings.unready_after } else { self.timings.first_checks_every };
                Some((check, every))
            }
            Readiness::Port(_) | Readiness::Age | Readiness::Never => None,
        }
    }

    fn port_check(&self, ports: Vec<NonZeroU16>) -> Check {
        let Some(request) = self.record.assignment.first_request.clone() else {
            return Check { what: ProbeTarget::Ports(ports), timeout: defaults::HEALTH_TIMEOUT };
        };
        // A program that has outlived its start period may drop this request on purpose, as nginx does with `return 444`.
        let fallback = if self.checks.count_failures { ports } else { vec![] };
        Check { what: ProbeTarget::Answer { request, fallback }, timeout: FIRST_ANSWER_TIMEOUT }
    }

    fn check(&mut self) {
        if let Some((check, every)) = self.next_check() {
            self.checks.asked = true;
            self.checks.due = false;
            self.effects.push(Effect::Check { incarnation: self.current(), check });
            self.set_timer(TimerKind::Check, every);
        }
    }

    pub(super) fn check_due(&mut self) {
        match self.checks.asked {
            true => self.checks.due = true,
            false => self.check(),
        }
    }

    /// It has been silent for as long as makes it healthy. Does it run?
    pub(super) fn old_enough(&mut self) {
        self.checks.asked = true;
        let check = Check { what: ProbeTarget::Runs, timeout: defaults::HEALTH_TIMEOUT };
        self.effects.push(Effect::Check { incarnation: self.current(), check });
    }

    pub(super) fn checked(&mut self, incarnation: Incarnation, result: Result<Option<String>, CheckFailure>) {
        if incarnation != self.current() || !self.is_up() || !self.checks.asked {
            return;
        }
        self.checks.asked = false;
        match result {
            Ok(doubt) => self.well(doubt),
            Err(failure) => self.ill(failure),
        }
        if self.is_up() && self.checks.due {
            self.check();
        }
        if self.phase() == Phase::Running && self.record.assignment.readiness() == Readiness::Age {
            // Its end is on the way, or the runtime can't say.
            self.set_timer(TimerKind::Age, self.timings.first_checks_every);
        }
    }

    /// Healthy, with the doubt that the deciding check had. Doubts of later checks aren't reported.
    fn well(&mut self, doubt: Option<String>) {
        self.checks.failed_in_row = 0;
        self.checks.last = None;
        let first = self.phase() == Phase::Running;
        if self.phase() == Phase::Healthy {
            return;
        }
        self.set_phase(Phase::Healthy);
        self.record.status.ailment =
            doubt.map(|doubt| Failure::Unhealthy { last: cut(doubt, limits::SEEN_CHARS_MAX) });
        self.cancel(&[TimerKind::Drain, TimerKind::StartPeriod]);
        self.hope();
        if first {
            self.limit_cpu();
            // From hurried checks to the config's.
            self.checks.due = false;
            self.cancel(&[TimerKind::Check]);
            if let Some((_, every)) = self.next_check() {
                self.set_timer(TimerKind::Check, every);
            }
        }
    }

    fn ill(&mut self, failure: CheckFailure) {
        let (retries, probed) = match self.record.assignment.readiness() {
            Readiness::Probe(health) => (health.retries.max(1), true),
            _ => (1, false),
        };
        let clashes = failure.clash.is_some();
        let seen = cut(failure.seen, limits::SEEN_CHARS_MAX);
        self.checks.last = Some(CheckFailure { seen, ..failure });
        self.tell_unready();
        let counts = self.phase() != Phase::Running || self.checks.count_failures;
        // Without a check of its own a service may take as long as it likes to listen, unless it never can.
        if !counts || !(probed || clashes) {
            return;
        }
        self.checks.failed_in_row = self.checks.failed_in_row.saturating_add(1);
        if let (Phase::Running, Readiness::Probe(health)) = (self.phase(), self.record.assignment.readiness())
        {
            // Checks are hurried until the first success. The program has its `retries` intervals all the same.
            self.checks.count_failures = false;
            self.set_timer(TimerKind::StartPeriod, health.interval);
        }
        if self.checks.failed_in_row < retries {
            return;
        }
        let restarts = self.record.assignment.restarts_when_unhealthy();
        match self.phase() {
            // It never had traffic that could be drained.
            Phase::Running if restarts => self.end(StopCause::Failed { failure: self.diagnosis() }),
            Phase::Running if self.record.assignment.container.follows_docker() => {
                self.become_unhealthy();
                self.limit_cpu();
            }
            Phase::Healthy => {
                self.become_unhealthy();
                if restarts {
                    self.set_timer(TimerKind::Drain, self.record.assignment.container.stop.drain);
                }
            }
            _ => {}
        }
    }

    fn become_unhealthy(&mut self) {
        let ailment = self.diagnosis();
        self.set_phase(Phase::Unhealthy);
        self.record.status.ailment = Some(ailment);
        self.cancel(&[TimerKind::Forgive]);
    }

    /// Reports once the reason why a run doesn't become healthy. Otherwise its failures might not be counted before
    /// the deploy's deadline.
    fn tell_unready(&mut self) {
        let began = self.record.started_at.unwrap_or(self.now);
        let late = self.now.since(began) >= self.timings.unready_after;
        if self.phase() == Phase::Running && late && self.record.status.ailment.is_none() {
            self.record.status.ailment = Some(self.diagnosis());
        }
    }

    pub(super) fn start_period_over(&mut self) {
        self.checks.count_failures = true;
        let assignment = &self.record.assignment;
        if assignment.container.follows_docker() && matches!(assignment.readiness(), Readiness::Port(_)) {
            // It may never become healthy.
            self.limit_cpu();
        }
    }

    pub(super) fn drained(&mut self) {
        self.end(StopCause::Failed { failure: self.diagnosis() });
    }

    fn diagnosis(&self) -> Failure {
        match &self.checks.last {
            Some(CheckFailure { clash: Some(clash), .. }) => {
                Failure::PortTaken { port: clash.port, holder: clash.holder.clone() }
            }
            Some(CheckFailure { seen, clash: None }) => Failure::Unhealthy { last: seen.clone() },
            // After a restart of the daemon, before its first check: what made it unhealthy. A record of an earlier
            // version doesn't tell.
            None => self.record.status.ailment.clone().unwrap_or_else(|| Failure::Unhealthy {
                last: "an earlier daemon saw its checks fail".to_owned(),
            }),
        }
    }

    /// The container goes on without some of its processes. That is its ailment for as long as a failure is remembered.
    pub(super) fn killed_for_memory(&mut self, incarnation: Incarnation, kills: u64, failure: Failure) {
        if incarnation != self.current() || !self.is_up() || kills <= self.record.oom_kills {
            return;
        }
        self.record.oom_kills = kills;
        self.record.status.ailment.get_or_insert(failure);
        if self.phase() == Phase::Healthy {
            self.set_timer(TimerKind::Forgive, self.timings.failures_forgotten_after);
        }
    }

    /// Healthy for long enough.
    pub(super) fn forgive(&mut self) {
        self.record.status.ailment = None;
        self.record.status.failures = 0;
        self.record.status.given_back = false;
    }
}
