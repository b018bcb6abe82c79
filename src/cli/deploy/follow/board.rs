//! Reduces a deploy's progress so far to one state, from which both the live drawing and the plain lines are made.

use std::time::Duration;

use mill_api::plan::NodeRefusal;
use mill_api::progress::{Outcome, Progress, Step};
use mill_model::{AllocId, Failure, NodeName, Timestamp, WorkloadName};

/// A quicker pull leaves no line. It explains no wait, and each node has one for each service.
const PULL_SHOWN_AFTER: Duration = Duration::from_secs(1);

/// Progress of a deploy so far.
#[derive(Debug, Default)]
pub(crate) struct Board {
    /// True if a service's previous version didn't become healthy again.
    pub(super) rollback_failed: bool,
    /// The services whose rollback has succeeded.
    pub(super) rolled_back: Vec<WorkloadName>,
    open: Vec<Row>,
    service_width: usize,
    /// Of each alloc that isn't healthy since, the latest last.
    failures: Vec<(WorkloadName, LastFailure)>,
    gaps: Vec<(WorkloadName, Duration)>,
    changed: bool,
    finished: Option<(Outcome, Duration)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    key: Key,
    pub(crate) service: Option<WorkloadName>,
    pub(crate) verb: &'static str,
    pub(crate) subject: String,
    /// Bytes done, and all; 0 where not known.
    pub(crate) bytes: Option<(u64, u64)>,
    /// Text beside the bytes while the row is open, for facts that the bytes don't show.
    pub(crate) beside: Option<String>,
    pub(crate) mood: RowStyle,
    since: Timestamp,
    /// Duration of the step. `None` while the row is open, and for steps that take no time.
    pub(crate) took: Option<Duration>,
}

/// Meaning of a row, which decides its style.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowStyle {
    Busy,
    Good,
    Bad,
    Quiet,
}

/// Subject of a row. At most one row is open for each subject.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Key {
    Queue,
    Wait,
    Pull(NodeName),
    Start(AllocId),
    Check(AllocId),
    Stop(AllocId),
    Rollback,
    Trial,
    /// Written at once, never open.
    News,
}

/// The last failed attempt of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastFailure {
    /// Alloc that failed. `None` if the attempt never got as far as an alloc.
    pub(crate) alloc: Option<AllocId>,
    pub(crate) failure: Failure,
    pub(crate) attempt: u32,
    pub(crate) log_tail: Vec<String>,
}

impl Board {
    /// Takes the next event. What comes back is written for good; the rest stays open.
    pub(crate) fn apply(&mut self, progress: &Progress) -> Vec<Row> {
        Here { board: self, progress }.apply()
    }

    /// Returns the rows that are under way, oldest first.
    pub(crate) fn open(&self) -> &[Row] {
        &self.open
    }

    /// The row of this service's image on its way to a node.
    pub(crate) fn pull(&self, service: Option<&WorkloadName>, node: &NodeName) -> Option<&Row> {
        let of_it =
            |row: &&Row| row.service.as_ref() == service && matches!(&row.key, Key::Pull(on) if on == node);
        self.open.iter().find(of_it)
    }

    /// Returns the time for which an open row has been open.
    pub(crate) fn open_for(row: &Row, now: Timestamp) -> Duration {
        now.since(row.since)
    }

    /// Returns the width of the longest service name.
    pub(crate) const fn service_width(&self) -> usize {
        self.service_width
    }

    /// The last failed attempt of a service.
    pub(crate) fn failure(&self, service: &WorkloadName) -> Option<&LastFailure> {
        self.failures.iter().rev().find(|(of, _)| of == service).map(|(_, last)| last)
    }

    /// Lists the services with a replica that failed and isn't healthy since. A service may occur several times.
    pub(crate) fn failing(&self) -> impl Iterator<Item = &WorkloadName> {
        self.failures.iter().map(|(service, _)| service)
    }

    /// Services that had no healthy replica for a while, and how long.
    pub(crate) fn gaps(&self) -> &[(WorkloadName, Duration)] {
        &self.gaps
    }

    /// Returns true if the deploy changed anything.
    pub(crate) const fn changed(&self) -> bool {
        self.changed
    }

    /// Returns the outcome and the duration of the deploy.
    pub(crate) const fn finished(&self) -> Option<&(Outcome, Duration)> {
        self.finished.as_ref()
    }
}

impl Row {
    fn is_pull(&self) -> bool {
        matches!(self.key, Key::Pull(_))
    }

    /// Returns true if the row may stay open for long. If nothing can be drawn, such a row is written when it opens.
    pub(crate) fn is_announced(&self) -> bool {
        matches!(self.key, Key::Queue | Key::Wait | Key::Trial)
    }
}

/// An event on its board.
struct Here<'a> {
    board: &'a mut Board,
    progress: &'a Progress,
}

impl Here<'_> {
    fn apply(mut self) -> Vec<Row> {
        let changes = !matches!(
            self.progress.step,
            Step::Queued { .. }
                | Step::Planned { .. }
                | Step::Unchanged
                | Step::Waiting { .. }
                | Step::Finished { .. }
                | Step::Unknown
        );
        self.board.changed |= changes;
        if let Some(service) = self.progress.service.clone() {
            self.board.service_width = self.board.service_width.max(service.as_str().chars().count());
            // Images come while others are waited for.
            if !matches!(self.progress.step, Step::Pulling { .. } | Step::Pulled { .. }) {
                self.close(&Key::Wait);
            }
        }
        match &self.progress.step {
            Step::Queued { .. }
            | Step::Planned { .. }
            | Step::Unchanged
            | Step::Removed
            | Step::Waiting { .. }
            | Step::Unplaced { .. }
            | Step::Blocked { .. }
            | Step::Skipped { .. }
            | Step::RollingBack { .. }
            | Step::RolledBack { .. }
            | Step::OnTrial { .. }
            | Step::Promoted
            | Step::Done { .. } => self.of_service(),
            Step::Pulling { .. } | Step::Pulled { .. } => self.of_image(),
            Step::Finished { outcome, took_ms } => {
                self.board.finished = Some((outcome.clone(), Duration::from_millis(*took_ms)));
                self.board.open.clear();
                vec![]
            }
            Step::Unknown => vec![],
            _ => match self.progress.alloc.clone() {
                Some(alloc) => self.of_alloc(&alloc),
                None => self.failed(None),
            },
        }
    }

    fn of_service(mut self) -> Vec<Row> {
        match &self.progress.step {
            Step::Queued { behind } => {
                let subject = format!("for deploy #{behind} to end");
                self.open(&Key::Queue, "waiting", subject)
            }
            Step::Planned { services } => {
                let widest = services.iter().map(|name| name.as_str().chars().count()).max();
                self.board.service_width = widest.unwrap_or_default();
                self.board.open.retain(|row| row.key != Key::Queue);
                vec![]
            }
            Step::Removed => self.news("removed", String::new(), RowStyle::Good),
            Step::Waiting { on } => {
                let on: Vec<&str> = on.iter().map(WorkloadName::as_str).collect();
                self.open(&Key::Wait, "waiting", format!("for {}", on.join(", ")))
            }
            Step::Unplaced { nodes } => {
                self.open(&Key::Wait, "unplaced", format!("no node fits; {}", NodeRefusal::in_short(nodes)))
            }
            Step::Blocked { reason, hint } => self.open(&Key::Wait, "blocked", format!("{reason}; {hint}")),
            Step::Skipped { because } => self.news("skipped", because.clone(), RowStyle::Bad),
            Step::OnTrial { is_canary, for_ms } => {
                let time = for_ms.map(|ms| humantime::format_duration(Duration::from_millis(ms)));
                let (verb, subject) = match (is_canary, time) {
                    (true, Some(time)) => ("canary", format!("compared with the old replicas for {time}")),
                    (false, Some(time)) => ("watching", format!("for errors, for {time}")),
                    (_, None) => ("canary", "serving; continue with `mill promote`".to_owned()),
                };
                self.open(&Key::Trial, verb, subject)
            }
            Step::Promoted => {
                let row = self.row(Key::Trial, "promoted", String::new());
                self.end(&Key::Trial, Row { mood: RowStyle::Good, ..row })
            }
            Step::RollingBack { reason } => {
                self.close(&Key::Trial);
                self.open(&Key::Rollback, "rollback", reason.clone())
            }
            Step::RolledBack { gap_ms, failed } => {
                self.note_gap(*gap_ms);
                self.board.rollback_failed |= *failed;
                if !failed {
                    self.board.rolled_back.extend(self.progress.service.clone());
                }
                let result =
                    if *failed { "the previous version isn't healthy" } else { "previous state restored" };
                let row = self.row(Key::Rollback, "rollback", result.into());
                self.end(&Key::Rollback, Row { mood: RowStyle::Bad, ..row })
            }
            Step::Done { gap_ms, .. } => {
                self.note_gap(*gap_ms);
                let service = self.progress.service.clone();
                self.board.open.retain(|row| row.service != service);
                vec![]
            }
            _ => vec![],
        }
    }

    fn of_image(mut self) -> Vec<Row> {
        match &self.progress.step {
            Step::Pulling { node, pulling } => {
                let key = Key::Pull(node.clone());
                let bytes = Some((pulling.bytes_done, pulling.bytes_total));
                let beside = pulling.beside_bytes();
                match self.find(&key) {
                    Some(row) => (row.bytes, row.beside) = (bytes, beside),
                    None => {
                        let row = self.row(key, "pulling", node.to_string());
                        self.board.open.push(Row { bytes, beside, ..row });
                    }
                }
                vec![]
            }
            Step::Pulled { node, bytes } => {
                let key = Key::Pull(node.clone());
                let row = self.row(key.clone(), "pulling", node.to_string());
                let mut rows = self.end(
                    &key,
                    Row { bytes: bytes.map(|bytes| (bytes, bytes)), mood: RowStyle::Quiet, ..row },
                );
                rows.retain(|row| row.took.is_some_and(|took| took >= PULL_SHOWN_AFTER));
                rows
            }
            _ => vec![],
        }
    }

    fn of_alloc(mut self, alloc: &AllocId) -> Vec<Row> {
        let (start, check, stop) =
            (Key::Start(alloc.clone()), Key::Check(alloc.clone()), Key::Stop(alloc.clone()));
        match &self.progress.step {
            Step::Starting { node } => {
                self.close(&check);
                self.open(&start, "starting", format!("{alloc} on {node}"))
            }
            Step::Running => {
                let subject = self.find(&start).map_or_else(|| alloc.to_string(), |row| row.subject.clone());
                let row = self.row(start.clone(), "starting", subject);
                let written = self.end(&start, Row { mood: RowStyle::Quiet, ..row });
                self.open(&check, "checking", alloc.to_string());
                written
            }
            Step::NotYetHealthy { last, attempt, log_tail } => {
                let failure = Failure::Unhealthy { last: last.clone() };
                self.note_failure(Some(alloc.clone()), failure, *attempt, log_tail);
                self.news("checking", format!("{alloc}: not healthy yet: {last}"), RowStyle::Quiet)
            }
            Step::Healthy | Step::Succeeded => {
                self.forget_failure(Some(alloc));
                let verb = if self.progress.step == Step::Healthy { "healthy" } else { "done" };
                let row = self.row(check.clone(), verb, alloc.to_string());
                self.end(&check, Row { mood: RowStyle::Good, ..row })
            }
            Step::Unhealthy { last } => self.news("unhealthy", format!("{alloc}: {last}"), RowStyle::Bad),
            Step::Stopping { old } => {
                if !old {
                    self.close_pulls();
                }
                self.close(&start);
                self.close(&check);
                self.open(&stop, "stopping", named(alloc, *old))
            }
            Step::Stopped { old } => {
                let row = self.row(stop.clone(), "stopped", named(alloc, *old));
                self.end(&stop, Row { mood: RowStyle::Quiet, ..row })
            }
            _ => {
                self.close(&start);
                self.close(&check);
                self.failed(Some(alloc.clone()))
            }
        }
    }

    /// Closes the service's open pulls. No event reports that a pull ended without the image. If another node goes on
    /// pulling, it reports that itself.
    fn close_pulls(&mut self) {
        let service = &self.progress.service;
        self.board.open.retain(|row| !(row.is_pull() && row.service == *service));
    }

    fn failed(mut self, alloc: Option<AllocId>) -> Vec<Row> {
        let Step::Failed { failure, attempt, log_tail } = &self.progress.step else { return vec![] };
        self.close_pulls();
        let who = alloc.as_ref().map(|alloc| format!("{alloc}: ")).unwrap_or_default();
        let subject = format!("{who}{failure} (attempt {attempt})");
        self.note_failure(alloc, failure.clone(), *attempt, log_tail);
        self.news("failed", subject, RowStyle::Bad)
    }

    /// Each report has the longest gap since the deploy began, so that of a rollback replaces that of the update.
    fn note_gap(&mut self, gap_ms: Option<u64>) {
        if let (Some(gap), Some(service)) = (gap_ms, self.progress.service.clone()) {
            self.board.gaps.retain(|(other, _)| *other != service);
            self.board.gaps.push((service, Duration::from_millis(gap)));
        }
    }

    fn note_failure(&mut self, alloc: Option<AllocId>, failure: Failure, attempt: u32, log_tail: &[String]) {
        self.forget_failure(alloc.as_ref());
        if let Some(service) = self.progress.service.clone() {
            let last = LastFailure { alloc, failure, attempt, log_tail: log_tail.to_vec() };
            self.board.failures.push((service, last));
        }
    }

    fn forget_failure(&mut self, alloc: Option<&AllocId>) {
        let service = self.progress.service.as_ref();
        self.board.failures.retain(|(of, last)| (Some(of), last.alloc.as_ref()) != (service, alloc));
    }

    fn row(&self, key: Key, verb: &'static str, subject: String) -> Row {
        let service = self.progress.service.clone();
        Row {
            key,
            service,
            verb,
            subject,
            bytes: None,
            beside: None,
            mood: RowStyle::Busy,
            since: self.progress.at,
            took: None,
        }
    }

    fn news(&self, verb: &'static str, subject: String, mood: RowStyle) -> Vec<Row> {
        vec![Row { mood, ..self.row(Key::News, verb, subject) }]
    }

    fn find(&mut self, key: &Key) -> Option<&mut Row> {
        let service = &self.progress.service;
        self.board.open.iter_mut().find(|row| row.key == *key && row.service == *service)
    }

    /// Opens a row, in place of the one that is open for the same.
    fn open(&mut self, key: &Key, verb: &'static str, subject: String) -> Vec<Row> {
        let row = self.row(key.clone(), verb, subject);
        match self.find(key) {
            Some(old) => *old = row,
            None => self.board.open.push(row),
        }
        vec![]
    }

    /// Takes away what is open, without a word.
    fn close(&mut self, key: &Key) -> Option<Row> {
        let service = &self.progress.service;
        let index = self.board.open.iter().position(|row| row.key == *key && row.service == *service)?;
        Some(self.board.open.remove(index))
    }

    /// Writes `row` with the time that passed since it was opened.
    fn end(&mut self, key: &Key, row: Row) -> Vec<Row> {
        let took = self.close(key).map(|old| self.progress.at.since(old.since));
        vec![Row { took, ..row }]
    }
}

fn named(alloc: &AllocId, old: bool) -> String {
    match old {
        true => format!("{alloc} (old)"),
        false => alloc.to_string(),
    }
}
