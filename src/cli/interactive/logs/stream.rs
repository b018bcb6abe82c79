//! Prints a stream of logs, until its end or that of its containers.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use mill_api::allocs::{Alloc, AllocQuery};
use mill_api::client::StreamEvent;
use mill_api::logs::{LogChunk, LogLine, LogQuery, LogStream, RETAINED, RetainedQuery};
use mill_api::{Api, ClientError, Code};
use mill_model::{AllocId, Workload, WorkloadName};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::LogOptions;
use super::lines::{BegunLines, LineFormat};
use crate::error::CliError;
use crate::exit::Exit;
use crate::ui::signals::interrupted;
use crate::ui::{Ui, reader_gone};

/// The log of a container that has exited is complete when no line has come for this long.
const DRAIN_TIME: Duration = Duration::from_millis(300);

/// Returns the prefix of a container's lines. `None` hides them.
type Labeler<'a> = &'a dyn Fn(&Alloc) -> Option<String>;

/// The lines of a stream that are shown, and their prefixes.
#[derive(Default)]
pub(crate) struct Selection<'a> {
    /// Empty: all services.
    pub(crate) services: Vec<Workload>,
    /// Without it, the prefixes are alloc IDs.
    pub(crate) label: Option<Labeler<'a>>,
    /// The prefixes that are known so far.
    pub(crate) labels: BTreeMap<AllocId, Option<String>>,
    pub(crate) attachment: Option<Attachment>,
}

/// The additions of `mill compose up`.
pub(crate) struct Attachment {
    /// Lines to print between those of the containers.
    pub(crate) notices: mpsc::UnboundedReceiver<String>,
    /// The services whose last lines are printed after the caller's condition has come true.
    pub(crate) awaited: Vec<WorkloadName>,
    /// True if the containers' stderr goes to stderr.
    pub(crate) keeps_stderr: bool,
}

/// The reason for which no more lines are shown.
pub(crate) enum End<T> {
    Complete {
        is_empty: bool,
    },
    /// By Ctrl-C, or because the reader has gone.
    Interrupted,
    /// The caller's condition came true, with this result.
    Until(T),
}

/// Prints the lines of a query, until their end or that of `until`.
pub(crate) async fn show<T>(
    ui: &mut Ui<'_>,
    api: &Api,
    query: &LogQuery,
    (options, mut selection): (&LogOptions, Selection<'_>),
    until: impl Future<Output = T>,
) -> Result<End<T>, CliError> {
    require_filters(api, query).await?;
    let mut stream = api.output(query, String::new()).await?;
    let mut interrupted = pin!(interrupted());
    let mut gone = pin!(reader_gone());
    let mut until = pin!(until);
    let labels = (!options.no_log_prefix).then(BTreeMap::new);
    let mut format =
        LineFormat { timestamps: options.timestamps, only: query.name.clone(), width: 0, labels };
    ui.data_terminal.colour &= !options.no_color;

    let mut begun = BegunLines::default();
    let mut is_empty = true;
    let mut is_open = true;
    let mut result = None;
    let mut last_line = Instant::now();
    while is_open || selection.attachment.is_some() {
        let notice = async { selection.attachment.as_mut()?.notices.recv().await };
        let event = tokio::select! {
            biased;
            () = &mut interrupted => return Ok(End::Interrupted),
            () = &mut gone, if query.follow => return Ok(End::Interrupted),
            Some(line) = notice => {
                if ui.json { ui.say(&line)? } else { writeln!(ui.data, "{line}")? }
                ui.data.flush()?;
                continue;
            }
            ended = &mut until, if result.is_none() => {
                result = Some(ended);
                continue;
            }
            () = sleep_until(last_line + DRAIN_TIME), if result.is_some() => break,
            event = stream.next(), if is_open => event?,
        };
        match event {
            StreamEvent::Item(chunk) => {
                let is_awaited = selection
                    .attachment
                    .as_ref()
                    .is_some_and(|it| it.awaited.contains(&chunk.head.workload.name));
                if selection.admit(api, &chunk.head, &mut format).await? {
                    is_empty = false;
                    begun
                        .complete(chunk)
                        .iter()
                        .try_for_each(|chunk| selection.write(ui, &mut format, chunk))?;
                }
                if is_awaited {
                    last_line = Instant::now();
                }
            }
            StreamEvent::Lost { .. } => ui.say("connection lost; reconnecting")?,
            StreamEvent::Reset(reset) => ui.say(&reset.message)?,
            StreamEvent::End => is_open = false,
        }
    }
    begun.0.values().try_for_each(|chunk| selection.write(ui, &mut format, chunk))?;
    Ok(result.map_or(End::Complete { is_empty }, End::Until))
}

impl Selection<'_> {
    /// Returns true if a line is shown, and gives `format` its prefix. A container may have started after the stream.
    async fn admit(&mut self, api: &Api, line: &LogLine, format: &mut LineFormat) -> Result<bool, CliError> {
        let Some(label) = self.label else {
            return Ok(self.services.is_empty() || self.services.contains(&line.workload));
        };
        if !self.labels.contains_key(&line.alloc) {
            let all = api
                .allocs(&AllocQuery {
                    project: Some(line.workload.project.clone()),
                    service: None,
                    all: true,
                })
                .await?;
            self.labels
                .insert(line.alloc.clone(), all.iter().find(|alloc| alloc.id == line.alloc).and_then(label));
        }

        let Some(Some(prefix)) = self.labels.get(&line.alloc) else { return Ok(false) };
        if let Some(labels) = &mut format.labels {
            labels.entry(line.alloc.clone()).or_insert_with(|| prefix.clone());
        }
        Ok(true)
    }

    fn write(&self, ui: &mut Ui<'_>, format: &mut LineFormat, chunk: &LogChunk) -> Result<(), CliError> {
        if chunk.head.stream == LogStream::Stderr
            && !ui.json
            && self.attachment.as_ref().is_some_and(|it| it.keeps_stderr)
        {
            return format.write(
                &mut Ui { data_terminal: ui.talk_terminal.clone(), ..Ui::plain(ui.talk, ui.data) },
                chunk,
            );
        }
        format.write(ui, chunk)
    }
}

/// Refuses filters that a node of an earlier version would ignore.
async fn require_filters(api: &Api, query: &LogQuery) -> Result<(), CliError> {
    if query.grep.is_none() && query.until.is_none() {
        return Ok(());
    }
    let none = RetainedQuery { project: None, start: Some(SystemTime::now().into()) };
    match api.call(RETAINED, &(), &none).await {
        Err(ClientError::Refused(error)) if error.code == Code::NotFound => {
            Err(CliError::new(Exit::Refused, "the node runs an older version of Mill than this client")
                .because("it can't filter logs by `--grep` or `--until`")
                .hint("upgrade the cluster, or pipe the output to `grep`"))
        }
        answer => Ok(answer.map(drop)?),
    }
}
