//! Serves the output of programs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::HeaderValue;
use http::header::{ACCEPT, CONTENT_TYPE};
use mill_actors::secrets::redactor_of;
use mill_api::logs::{self, LogChunk, LogLine, LogQuery, LogStream, RetainedQuery};
use mill_api::sse::BYTES_CONTENT_TYPE;
use mill_api::{ApiError, Code};
use mill_drivers_telemetry::logs::{Chunk, LogError, Pattern, Query, Runs, Stream};
use mill_fsm::{Alloc, Cluster};
use mill_model::limits::{LOG_TAIL_CHARS_MAX, LOG_TAIL_LINES, LOG_TEXT_BYTES_MAX};
use mill_model::{AllocId, Incarnation, RetainedLog, Timestamp, Workload};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::log_selection::{Whose, check_filters, may_hold_up, resolve};
use super::merge::{Cursor, Merge};
use super::retained_logs::{self, Listing, LogOnNode};
use super::{ClientDisconnect, EventResponse, EventSender, answer, elsewhere, last_event_id};
use crate::caller::Caller;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router.serve(logs::FOLLOW, stream).serve(logs::RETAINED, retained_logs::list);
}

/// The last lines that a run of an alloc wrote, redacted and cut for a terminal. Nothing if they can't be had: they only add to what
/// is told.
pub(crate) async fn tail(server: &Server, alloc: &AllocId, run: Option<Incarnation>) -> Vec<String> {
    let Some(run) = run else { return vec![] };
    let cluster = server.cluster();
    let elsewhere = cluster.allocs.get(alloc).filter(|alloc| server.is_elsewhere(&cluster, alloc));
    let read = async {
        let output = match elsewhere {
            Some(alloc) => {
                let n = u64::try_from(LOG_TAIL_LINES).ok();
                let query = LogQuery { name: alloc.id.to_string(), n, run: Some(run), ..LogQuery::default() };
                elsewhere::output(server, alloc.node, &alloc.id, query, None)
            }
            None => {
                let query = Query { tail: Some(LOG_TAIL_LINES), runs: Runs::Only(run), ..Query::default() };
                server.backend.logs().read(alloc, query).await?.boxed()
            }
        };
        let chunks: Vec<_> = output.take(LOG_TAIL_LINES).collect().await;
        let chunks =
            chunks.into_iter().filter(|chunk| chunk.as_ref().is_ok_and(|chunk| chunk.incarnation == run));
        chunks.map(|chunk| chunk.map(|chunk| chunk.bytes)).collect::<Result<Vec<_>, LogError>>()
    };
    let read = tokio::time::timeout(server.timings.log_tail_deadline, read).await;
    let output = read.ok().and_then(Result::ok).unwrap_or_default().concat();
    let output = redactor_of(&cluster, &*server.backend.drivers().seal, alloc)
        .redact(&String::from_utf8_lossy(&output));
    let lines: Vec<&str> = output.split_terminator('\n').collect();
    let last = lines.get(lines.len().saturating_sub(LOG_TAIL_LINES)..).unwrap_or_default();
    last.iter().copied().map(cut).collect()
}

fn cut(line: &str) -> String {
    match line.char_indices().nth(LOG_TAIL_CHARS_MAX) {
        Some(_) => line.chars().take(LOG_TAIL_CHARS_MAX - 1).chain(['…']).collect(),
        None => line.to_owned(),
    }
}

async fn stream(
    Call { server, caller, cluster, head }: Call,
    mut query: LogQuery,
) -> Answer<EventResponse<LogLine>> {
    let now = server.now();
    // A log that is opened later, or on another node, begins at the same time.
    query.start = query.start.or(query.since.map(|age| Timestamp(now.0.saturating_sub(millis(age)))));
    let pattern = check_filters(&server.caches, &query, &cluster).await?;
    let whose = resolve(&server, &caller, &cluster, &mut query).await?;
    query.all |= query.history;
    // The log of an earlier run or a replaced container has ended, so it can't be followed.
    query.follow &= !query.previous
        && !matches!(whose, Whose::Retained(_))
        && query.until.is_none_or(|until| until > now);
    if query.lossless {
        may_hold_up(&cluster, &whose, &caller)?;
    }
    let from = last_event_id(&head.headers).map(cursor).transpose()?;
    let accepted = head.headers.get(ACCEPT).and_then(|accepted| accepted.to_str().ok());
    let in_bytes = accepted.is_some_and(|accepted| accepted.contains(BYTES_CONTENT_TYPE));
    let mut response = answer(server.clone(), caller.clone(), |out| {
        let merge = match &whose {
            Whose::Alloc(_) => Merge::of_one(query.follow, from.clone()),
            _ => Merge::new(server.timings.log_window, query.follow, from.clone()),
        };
        let out = OutputSender { events: out, in_bytes };
        let (missing, runs) = (vec![], BTreeMap::new());
        let (complete, over_since) = (None, None);
        let reading = Reading {
            server,
            caller,
            whose,
            query,
            pattern,
            retained: BTreeMap::new(),
            from,
            merge,
            missing,
            runs,
            complete,
            over_since,
            out,
        };
        reading.run()
    });
    if in_bytes {
        response.0.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(BYTES_CONTENT_TYPE));
    }
    Ok(response)
}

fn cursor(id: &str) -> Result<Cursor, ApiError> {
    id.parse().map_err(|_| {
        ApiError::new(Code::BadRequest, "invalid log position")
            .because("`last-event-id` isn't an id of an earlier stream")
            .hint("omit it to start a new stream")
    })
}

struct Reading {
    server: Server,
    caller: Caller,
    whose: Whose,
    query: LogQuery,
    pattern: Option<Pattern>,
    /// The services of the allocs whose retained logs are read.
    retained: BTreeMap<AllocId, Workload>,
    from: Option<Cursor>,
    merge: Merge<BoxStream<'static, Result<Chunk, LogError>>>,
    /// Output that a client that comes back can't get any more.
    missing: Vec<String>,
    /// The first run of each alloc whose lines are asked for.
    runs: BTreeMap<AllocId, Incarnation>,
    /// Token that ends the reading of the one alloc that is followed, once all that it wrote is read.
    complete: Option<CancellationToken>,
    /// Time since which that alloc has ended and none of its output has come.
    over_since: Option<Instant>,
    out: OutputSender,
}

/// Sends output in the representation that the client accepts.
struct OutputSender {
    events: EventSender<LogLine>,
    in_bytes: bool,
}

impl Reading {
    async fn run(mut self) -> Result<(), ClientDisconnect> {
        let mut published = self.server.published.cluster.subscribe();
        let mut is_first = true;
        let closes_at =
            self.query.until.and_then(|until| Instant::now().checked_add(until.since(self.server.now())));
        loop {
            let cluster = published.borrow_and_update().clone();
            if let Err(refused) = self.open_new(&cluster, is_first).await {
                return self.out.events.fail(&refused).await;
            }
            if let Some(from) = self.from.as_ref().filter(|_| !self.missing.is_empty()) {
                let message = format!("{}; continuing with the remaining lines", self.missing.join("; "));
                self.out.events.reset(from, None, message).await?;
                self.missing.clear();
            }
            if std::mem::take(&mut is_first) {
                match self.add_retained().await {
                    Ok(notices) if notices.is_empty() => {}
                    Ok(notices) => self.out.events.reset(&"", None, notices.join("; ")).await?,
                    Err(refused) => return self.out.events.fail(&refused).await,
                }
            }
            if self.is_over(&cluster) {
                self.over_since.get_or_insert_with(Instant::now);
                self.complete.iter().for_each(CancellationToken::cancel);
            }
            loop {
                let server = self.server.clone();
                let end = self.over_since.map(|since| since + server.timings.log_drain_deadline);
                tokio::select! {
                    chunk = self.merge.next(|| server.now()) => match chunk {
                        None => return self.out.events.end().await,
                        Some(Ok((alloc, chunk))) => {
                            self.tell(&cluster, &alloc, chunk).await?;
                            self.over_since = self.over_since.map(|_| Instant::now());
                        }
                        Some(Err(error)) => return self.out.events.fail(&unreadable(&error)).await,
                    },
                    changed = published.changed(), if self.query.follow => {
                        changed.map_err(|_| ClientDisconnect)?;
                        break;
                    }
                    () = sleep_until(closes_at.unwrap_or_else(Instant::now)), if closes_at.is_some() && self.query.follow => {
                        self.query.follow = false;
                        self.merge.close();
                    }
                    // What is in its pipes can't be had, or another version has its log.
                    () = sleep_until(end.unwrap_or_else(Instant::now)), if end.is_some() => {
                        return self.out.events.end().await;
                    }
                }
            }
        }
    }

    /// Adds the retained logs that the query covers. Returns notices about those that may be missing.
    async fn add_retained(&mut self) -> Result<Vec<String>, ApiError> {
        let local = Query { runs: Runs::All, ..self.slice(Incarnation(0), true) };
        let wants_history = self.query.history && !self.caller.is_passed_on && local.tail != Some(0);
        let (project, service) = match &self.whose {
            Whose::Workload(workload) if wants_history => (&workload.project, Some(&workload.name)),
            Whose::Project(project) if wants_history => (project, None),
            Whose::Retained(one) => {
                self.add_one_retained(&one.clone(), local);
                return Ok(vec![]);
            }
            _ => return Ok(vec![]),
        };
        let query = RetainedQuery { project: Some(project.clone()), start: local.since };
        let Listing { mut logs, silent_nodes } =
            retained_logs::of_cluster(&self.server, &self.caller, &query).await?;
        logs.retain(|it| service.is_none_or(|service| it.log.workload.name == *service));
        for one in &logs {
            self.add_one_retained(one, local.clone());
        }
        let silent = silent_nodes
            .iter()
            .map(|node| format!("{node} doesn't answer, so the logs of its replaced containers are missing"));
        let retention = Duration::from_secs(self.server.cluster().settings.log_retention_seconds.into());
        let is_too_early = |start: &Timestamp| {
            self.server.now().since(*start) > retention + self.server.timings.collect_every
        };
        let expired = self.query.start.filter(is_too_early).map(|_| {
            format!(
                "logs are kept for {}; `mill settings log-retention=…` changes that",
                humantime::format_duration(retention)
            )
        });
        Ok(silent.chain(expired).collect())
    }

    fn add_one_retained(&mut self, one: &LogOnNode, local: Query) {
        let RetainedLog { workload, alloc, first_at, .. } = &one.log;
        if !self.merge.has(alloc) && local.until.is_none_or(|until| *first_at <= until) {
            self.retained.insert(alloc.clone(), workload.clone());
            self.merge.add_retained(alloc.clone(), *first_at, one.read(&self.server, &self.query, local));
        }
    }

    /// Returns true if the log of a single alloc is followed and that alloc has ended.
    fn is_over(&self, cluster: &Cluster) -> bool {
        match &self.whose {
            Whose::Alloc(id) if self.query.follow => {
                cluster.allocs.get(id).is_none_or(|alloc| !alloc.is_live())
            }
            _ => false,
        }
    }

    /// Opens the logs of allocs that aren't read yet, and forgets those that have ended.
    async fn open_new(&mut self, cluster: &Cluster, is_first: bool) -> Result<(), ApiError> {
        let settled = self.server.now().0.saturating_sub(millis(self.server.timings.log_window * 4));
        self.merge.forget(|id| {
            cluster.allocs.get(id).is_none_or(|alloc| !alloc.is_live() && alloc.status.since.0 < settled)
        });
        if let Some(from) = self.from.as_ref().filter(|_| is_first && !self.query.history)
            && !cluster.allocs.contains_key(&from.alloc)
        {
            self.missing.push(format!("{} and its logs were removed", from.alloc));
        }
        for alloc in self.members(cluster) {
            if self.merge.has(&alloc.id) {
                continue;
            }
            // Another node that reads the lines asks each node for its own.
            if !self.caller.is_passed_on && self.server.is_elsewhere(cluster, alloc) {
                let output = elsewhere::output(
                    &self.server,
                    alloc.node,
                    &alloc.id,
                    self.ask(alloc, is_first),
                    self.from.as_ref(),
                );
                self.merge.add_rest(alloc.id.clone(), output);
                continue;
            }
            let run = alloc.status.incarnation;
            let first_run = if self.is_anew() && is_first { run } else { Incarnation(0) };
            self.runs.insert(alloc.id.clone(), first_run);
            let output = self.server.backend.logs().read(&alloc.id, self.slice(run, is_first)).await;
            let output = output.map_err(|error| unreadable(&error))?;
            let removed = output.removed_until(self.query.stream.map(stream_of));
            if is_first
                && let Some((from, until)) = self.from.as_ref().zip(removed)
                && until >= from.at
            {
                self.missing.push(format!("lines of {} up to {until} were removed to make room", alloc.id));
            }
            if matches!(self.whose, Whose::Alloc(_)) {
                self.complete = Some(output.when_complete());
            }
            self.merge.add(alloc.id.clone(), output.boxed());
        }
        Ok(())
    }

    /// Returns the query to send to another node for one of its allocs.
    fn ask(&self, alloc: &Alloc, is_first: bool) -> LogQuery {
        let is_new = !is_first;
        LogQuery {
            name: alloc.id.to_string(),
            // An alloc that appears while the client watches is read from its first line.
            n: self.query.n.filter(|_| !is_new),
            all: self.query.all || is_new,
            ..self.query.clone()
        }
    }

    /// Returns true if reading begins with the current runs.
    fn is_anew(&self) -> bool {
        self.from.is_none() && !self.query.all && !self.query.previous && self.query.run.is_none()
    }

    /// Returns the query for the lines of an alloc that is in its run `run`.
    fn slice(&self, run: Incarnation, is_first: bool) -> Query {
        let LogQuery { n, start, until, previous, follow, run: only, lossless, history, .. } = &self.query;
        let before = || Incarnation(run.0.saturating_sub(1));
        let runs = match (previous, self.is_anew() && is_first && !follow) {
            _ if only.is_some() => Runs::Only(only.unwrap_or(run)),
            (true, _) => Runs::Only(before()),
            (false, true) => Runs::Only(run),
            // The runs to come are asked for too, and after a cut those that ended meanwhile.
            (false, false) => Runs::All,
        };
        let since = (*start).max(self.from.as_ref().map(|from| from.at));
        let tail = n.map(|n| usize::try_from(n).unwrap_or(usize::MAX));
        // An alloc that appears while the client watches is read from its first line.
        let tail = tail.filter(|_| is_first && self.from.is_none());
        let pause = match &self.whose {
            Whose::Alloc(id) if self.query.lossless => {
                super::task_input::log_poll(&self.server.cluster(), id)
            }
            _ => None,
        };
        let pattern = self.pattern.clone();
        Query {
            tail,
            since,
            until: *until,
            pattern,
            marks_removed: *history,
            runs,
            follow: *follow,
            lossless: *lossless,
            pause,
        }
    }

    /// The allocs whose lines are asked for: those that live; if none does, the last one; with `all` every one that is
    /// listed.
    fn members<'a>(&self, cluster: &'a Cluster) -> Vec<&'a Arc<Alloc>> {
        match &self.whose {
            Whose::Alloc(id) => cluster.allocs.get(id).into_iter().collect(),
            Whose::Workload(workload) => self.of_workload(cluster, workload),
            Whose::Retained(_) => vec![],
            Whose::Project(project) => {
                let mine = cluster.workloads_with_allocs().filter(|workload| workload.project == *project);
                mine.flat_map(|workload| self.of_workload(cluster, workload)).collect()
            }
        }
    }

    fn of_workload<'a>(&self, cluster: &'a Cluster, workload: &Workload) -> Vec<&'a Arc<Alloc>> {
        let listed = cluster.allocs_of(workload);
        if self.query.all {
            return listed.collect();
        }
        let live: Vec<&Arc<Alloc>> = cluster.allocs_of(workload).filter(|alloc| alloc.is_live()).collect();
        match live.is_empty() {
            true => listed.max_by_key(|alloc| (alloc.placed_at, alloc.status.since)).into_iter().collect(),
            false => live,
        }
    }

    async fn tell(
        &mut self,
        cluster: &Cluster,
        alloc: &AllocId,
        chunk: Chunk,
    ) -> Result<(), ClientDisconnect> {
        let stream = match chunk.stream {
            Stream::Stdout => LogStream::Stdout,
            Stream::Stderr => LogStream::Stderr,
        };
        let (at, bytes) = (chunk.at, chunk.bytes);
        let other_run = self.runs.get(alloc).is_some_and(|first| chunk.incarnation < *first);
        let listed = || cluster.allocs.get(alloc).map(|known| &known.workload);
        let workload = self.retained.get(alloc).or_else(listed).filter(|_| !other_run);
        let Some(workload) = workload.filter(|_| self.query.stream.is_none_or(|wanted| wanted == stream))
        else {
            self.merge.sent(alloc, at, &bytes);
            return Ok(());
        };
        let head = LogLine {
            at,
            workload: workload.clone(),
            alloc: alloc.clone(),
            incarnation: chunk.incarnation,
            stream,
            text: String::new(),
            open: false,
            missing: chunk.missing.is_some(),
            missing_bytes: chunk.missing.filter(|bytes| *bytes > 0),
        };
        if self.out.in_bytes {
            let id = self.merge.sent(alloc, at, &bytes).to_string();
            return self.out.events.item_with_bytes(&id, &head, &bytes).await;
        }
        for (piece, line) in (LogChunk { head, bytes }).lines(LOG_TEXT_BYTES_MAX) {
            let id = self.merge.sent(alloc, at, piece).to_string();
            self.out.events.item(&id, &line).await?;
        }
        Ok(())
    }
}

const fn stream_of(stream: LogStream) -> Stream {
    match stream {
        LogStream::Stdout => Stream::Stdout,
        LogStream::Stderr => Stream::Stderr,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn unreadable(error: &LogError) -> ApiError {
    let why = std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string);
    ApiError::new(Code::Crashed, format!("a log can't be read: {error}"))
        .because(why)
        .hint("`mill doctor` on its node checks the disk")
}
