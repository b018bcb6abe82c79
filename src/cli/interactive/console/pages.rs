//! Fetches the pages of the console, and carries out its actions.

use std::collections::BTreeMap;
use std::pin::Pin;

use futures::stream::{self, FusedStream, StreamExt as _};
use mill_api::actors::Actor;
use mill_api::allocs::AllocQuery;
use mill_api::client::{EventStream, StreamEvent, StreamItem};
use mill_api::deploys::{DIFF, PROMOTE, PromoteRequest, ROLLBACK};
use mill_api::events::Event;
use mill_api::logs::{LogLine, LogQuery};
use mill_api::projects::ProjectDeploy;
use mill_api::status::{PROBLEMS, Problems};
use mill_api::{Api, ClientError, Code, projects};
use mill_model::problem::Problem;
use mill_model::{AllocId, DeployId, NodeName, ProjectName, Timestamp, Timings, Workload};
use tokio::time::sleep;

use super::Tab;
use crate::deploy::rollback;
use crate::error::CliError;
use crate::ui::render::{self, volumes};
use crate::ui::{Colour, Terminal, printable};

/// Lines of earlier output with which a page of logs begins.
const EARLIER_LINES: u64 = 500;

const HELP: &str = "\
1 to 8, Tab     choose a page
j, k, arrows    move by a row; also PageUp, PageDown, g (first) and G (last)
Enter           open the row: why a service is as it is, what a node runs
Esc             end the search, or go back
/               show only rows with this text
l               output of the service or alloc
s               scale the service
r               restart the service or the actor
b               roll the project back; on a successful deploy, to that one
p               promote the deploy's canaries, or end its watch
a               actors of the node
q               end the console

Times of day are in UTC.";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum View {
    /// Any tab but that of actors.
    List(Tab),
    /// Of a node, or of the one that is asked.
    Actors(Option<NodeName>),
    Detail(Item),
    Logs(String),
    Help,
}

/// The thing that a row stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Item {
    Service(Workload),
    Alloc(AllocId),
    Node(NodeName),
    Deploy(ProjectName, DeployId),
    Actor(NodeName, String),
}

#[derive(Debug, Clone)]
pub(super) struct Row {
    /// With the colours of [`Terminal::paint`].
    pub(super) text: String,
    pub(super) item: Option<Item>,
}

#[derive(Debug, Default)]
pub(super) struct Page {
    /// The heads of a table. The rows of a page without one are wrapped.
    pub(super) head: Option<String>,
    pub(super) rows: Vec<Row>,
    /// The action that each of its deploys allows.
    pub(super) deploy_actions: BTreeMap<DeployId, Action>,
}

#[derive(Debug)]
pub(super) enum Update {
    Page(Result<Page, String>),
    /// The next row of a stream.
    Line(String),
    Problems(Result<Problems, String>),
    /// The result of an action.
    Done(Result<String, String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Scale(Workload, u32),
    Restart(Workload),
    Rollback(ProjectName, Option<DeployId>),
    Promote(ProjectName, DeployId),
    RestartActor(NodeName, String),
}

type Updates<'a> = Pin<Box<dyn FusedStream<Item = Update> + 'a>>;

impl View {
    pub(crate) const fn of(tab: Tab) -> Self {
        if matches!(tab, Tab::Actors) { Self::Actors(None) } else { Self::List(tab) }
    }

    /// Returns true if its rows come one by one.
    pub(super) const fn is_stream(&self) -> bool {
        matches!(self, Self::List(Tab::Events) | Self::Logs(_))
    }
}

impl Action {
    pub(super) async fn run(self, api: &Api) -> Update {
        let begun = |deploy: mill_api::deploys::Deploy| {
            let mut parts =
                vec![format!("started deploy #{} of {}; press 3 to see it", deploy.id, deploy.project)];
            parts.extend(deploy.warnings.into_iter().map(|warning| warning.message));
            parts.join("; ")
        };
        let result = match self {
            Self::Scale(service, replicas) => api.scale(&service, replicas).await.map(begun),
            Self::Restart(service) => api.restart(&service).await.map(begun),
            Self::Rollback(project, to) => match rollback::request(api, &project, to).await {
                Ok(request) => api.call(ROLLBACK, &project, &request).await.map(begun),
                Err(error) => Err(error),
            },
            Self::Promote(project, id) => {
                let promoted = api.call(PROMOTE, &id, &PromoteRequest::default()).await;
                promoted.map(|_| format!("deploy #{id} of {project} is promoted"))
            }
            Self::RestartActor(node, path) => {
                api.clone().of_node(node).restart_actor(&path).await.map(|()| format!("restarted {path}"))
            }
        };
        Update::Done(result.map_err(describe))
    }
}

impl Page {
    pub(super) fn of_text(text: &str) -> Self {
        Self {
            rows: text.lines().map(|line| Row { text: line.to_owned(), item: None }).collect(),
            ..Self::default()
        }
    }

    /// Offers a promotion or a rollback for the deploys that allow one.
    pub(super) fn with_deploys(self, deploys: &[ProjectDeploy]) -> Self {
        let action = |ProjectDeploy { project, entry }: &ProjectDeploy| match entry.trials.is_empty() {
            false => Some((entry.id, Action::Promote(project.clone(), entry.id))),
            true => entry
                .is_rollback_target()
                .then(|| (entry.id, Action::Rollback(project.clone(), Some(entry.id)))),
        };
        Self { deploy_actions: deploys.iter().filter_map(action).collect(), ..self }
    }

    /// Reads a table that has a line for each item, and perhaps more lines after them.
    pub(super) fn of_table(
        text: &str,
        items: impl IntoIterator<Item = Option<Item>>,
        if_empty: &str,
    ) -> Self {
        let (mut lines, mut items) = (text.lines().map(str::to_owned), items.into_iter().fuse());
        let head = lines.next();
        let rows: Vec<Row> = lines.map(|text| Row { text, item: items.next().flatten() }).collect();
        if rows.is_empty() { Self::of_text(if_empty) } else { Self { head, rows, ..Self::default() } }
    }

    pub(super) fn of_problems(found: &Problems, terminal: &Terminal) -> Self {
        let row = |problem: &Problem| {
            let (colour, word) =
                if problem.is_urgent { (Colour::Red, "URGENT") } else { (Colour::Yellow, "warning") };
            let (word, hint) =
                (terminal.paint(colour, word), format!("  hint: {}", printable(&problem.hint)));
            let text =
                format!("{word} {}\n{}", printable(&problem.what), terminal.paint(Colour::Grey, &hint));
            let item = match (problem.project.clone(), problem.deploy, problem.service.clone()) {
                (Some(project), Some(deploy), _) => Some(Item::Deploy(project, deploy)),
                (Some(project), None, Some(name)) => Some(Item::Service(Workload { project, name })),
                _ => problem.seen_by.clone().map(Item::Node),
            };
            Row { text, item }
        };
        let mut rows: Vec<Row> = found.problems.iter().map(row).collect();
        if !found.silent_nodes.is_empty() {
            let nodes = Vec::from_iter(found.silent_nodes.iter().map(NodeName::as_str)).join(", ");
            rows.push(Row {
                text: format!("No answer from {nodes}: disks and volumes there aren't checked."),
                item: None,
            });
        }
        if rows.is_empty() {
            Self::of_text("No problems. Press 2 to see the services.")
        } else {
            Self { rows, ..Self::default() }
        }
    }
}

/// The cluster's problems, again and again. Every page shows their number.
pub(super) fn problems(api: &Api) -> Updates<'_> {
    repeat(move || async move { Update::Problems(api.call(PROBLEMS, &(), &()).await.map_err(describe)) })
}

/// The contents of a view, for as long as it is shown.
pub(super) fn updates<'a>(api: &'a Api, view: &View, terminal: Terminal) -> Updates<'a> {
    match view.clone() {
        View::List(Tab::Problems) => Box::pin(stream::empty()),
        View::List(Tab::Events) => follow(api.follow_events(None), move |event: &Event| {
            let kind = terminal.paint(render::events::colour(event), &event.kind);
            format!("{} {kind} {}", terminal.paint(Colour::Grey, &clock(event.at)), printable(&event.message))
        }),
        View::Logs(name) => {
            let query = LogQuery { name, follow: true, n: Some(EARLIER_LINES), ..LogQuery::default() };
            follow(async move { api.logs(&query).await }, move |line: &LogLine| {
                let head = format!("{} {}", clock(line.at), line.alloc);
                format!("{} {}", terminal.paint(Colour::Grey, &head), printable(&line.text))
            })
        }
        view => repeat(move || {
            let (view, terminal) =
                (view.clone(), Terminal { now: std::time::SystemTime::now().into(), ..terminal.clone() });
            async move { Update::Page(Box::pin(load(api, view, &terminal)).await.map_err(describe)) }
        }),
    }
}

fn repeat<'a, F: Future<Output = Update> + 'a>(mut fetch: impl FnMut() -> F + 'a) -> Updates<'a> {
    let pauses = stream::repeat(Timings::default().console_refresh).then(sleep);
    Box::pin(stream::iter([()]).chain(pauses).then(move |()| fetch()).fuse())
}

fn follow<'a, T: StreamItem + 'a>(
    open: impl Future<Output = Result<EventStream<T>, ClientError>> + 'a,
    render: impl Fn(&T) -> String + 'a,
) -> Updates<'a> {
    let heard = stream::once(open).flat_map(|opened| {
        stream::unfold(Some(opened), async |source| match source? {
            Ok(mut source) => match source.next().await {
                Ok(StreamEvent::End) => None,
                Ok(heard) => Some((Ok(heard), Some(Ok(source)))),
                Err(error) => Some((Err(error), None)),
            },
            Err(error) => Some((Err(error), None)),
        })
    });
    let update = move |heard| match heard {
        Ok(StreamEvent::Item(item)) => Update::Line(render(&item)),
        Ok(StreamEvent::Reset(reset)) => Update::Line(reset.message),
        Ok(StreamEvent::Lost { .. } | StreamEvent::End) => {
            Update::Line("connection lost; reconnecting".to_owned())
        }
        Err(error) => Update::Page(Err(describe(error))),
    };
    Box::pin(heard.map(update).fuse())
}

async fn load(api: &Api, view: View, terminal: &Terminal) -> Result<Page, ClientError> {
    Ok(match view {
        View::List(Tab::Services) => {
            let all = api.services().await?;
            let items = all.iter().map(|service| Some(Item::Service(service.workload.clone())));
            Page::of_table(
                &render::services::render(&all, terminal),
                items,
                "No services yet: `mill up` deploys some.",
            )
        }
        View::List(Tab::Deploys) => {
            let all = api.call(projects::LATEST, &(), &()).await?;
            let text =
                render::history::table(all.iter().map(|it| (it.project.as_str(), &it.entry)), terminal);
            Page::of_table(
                &text,
                all.iter().map(|it| Some(Item::Deploy(it.project.clone(), it.entry.id))),
                "No deploys yet.",
            )
            .with_deploys(&all)
        }
        View::List(Tab::Nodes) => {
            let all = api.nodes().await?;
            Page::of_table(
                &render::nodes::render(&all, terminal),
                all.into_iter().map(|node| Some(Item::Node(node.name))),
                "",
            )
        }
        View::List(Tab::Volumes) => {
            let all = api.volumes().await?;
            let user = |it: &mill_api::volumes::Volume| {
                Some(Item::Service(Workload { project: it.project.clone(), name: it.used_by.clone()? }))
            };
            Page::of_table(&volumes::list(&all, terminal), all.iter().map(user), "No persistent volumes.")
        }
        View::List(Tab::Routes) => {
            let (all, ports) = tokio::try_join!(api.routes(), api.ports())?;
            let of_routes = all.iter().map(|route| Some(Item::Service(route.service.clone())));
            let of_ports = ports.iter().map(|port| Some(Item::Service(port.service.clone())));
            let (sites, open) =
                (render::routes::list(&all, terminal), render::routes::list_ports(&ports, terminal));
            match (all.is_empty(), ports.is_empty()) {
                (true, _) => Page::of_table(&open, of_ports, "No routes and no published ports."),
                (false, true) => Page::of_table(&sites, of_routes, ""),
                (false, false) => Page::of_table(
                    &format!("{sites}\n{open}"),
                    of_routes.chain([None, None]).chain(of_ports),
                    "",
                ),
            }
        }
        View::Actors(node) => {
            let trees = node.into_iter().fold(api.clone(), Api::of_node).actors().await?;
            let all = std::iter::once(&trees.daemon).chain(&trees.plane).flat_map(flatten);
            let items = all.map(|actor| Some(Item::Actor(trees.node.clone(), actor.path.clone())));
            Page::of_table(&render::actors::render(&trees, false, terminal), items, "")
        }
        View::Detail(item) => detail(api, item, terminal).await?,
        // The others aren't fetched this way.
        View::Help | View::List(_) | View::Logs(_) => Page::of_text(HELP),
    })
}

async fn detail(api: &Api, item: Item, terminal: &Terminal) -> Result<Page, ClientError> {
    let inspect = async |name: String| {
        Ok(Page::of_text(&render::inspect::render(&api.inspect(&name).await?, terminal)))
    };
    match item {
        Item::Service(service) => {
            let why = api.why(&service).await?;
            let mut page = Page::of_text(&render::why::render(&why, terminal));
            // The table of its allocs is the end.
            for (row, alloc) in page.rows.iter_mut().rev().zip(why.allocs.into_iter().rev()) {
                row.item = Some(Item::Alloc(alloc.id));
            }
            Ok(page)
        }
        Item::Node(node) => {
            let mut all = api.allocs(&AllocQuery::default()).await?;
            all.retain(|alloc| alloc.node == node);
            let text = render::allocs::render(&all, terminal);
            Ok(Page::of_table(
                &text,
                all.into_iter().map(|alloc| Some(Item::Alloc(alloc.id))),
                "Nothing is running on this node.",
            ))
        }
        Item::Alloc(alloc) => inspect(format!("alloc:{alloc}")).await,
        Item::Deploy(_, deploy) => match api.call(DIFF, &deploy, &()).await {
            Ok(diff) => {
                let steps = render::inspect::render(&api.inspect(&format!("#{deploy}")).await?, terminal);
                let text = format!("{}\n{steps}", render::history::render_diff(&diff, terminal));
                Ok(Page::of_text(&text).with_deploys(&[diff.deploy]))
            }
            // A node of an earlier version has no diff.
            Err(ClientError::Refused(error)) if error.code == Code::NotFound => {
                inspect(format!("#{deploy}")).await
            }
            Err(error) => Err(error),
        },
        Item::Actor(node, path) => {
            let trees = api.clone().of_node(node).actors().await?;
            let found = std::iter::once(&trees.daemon)
                .chain(&trees.plane)
                .flat_map(flatten)
                .find(|it| it.path == path);
            let text = found.and_then(|actor| {
                serde_json::to_string_pretty(&Actor { children: vec![], ..actor.clone() }).ok()
            });
            Ok(Page::of_text(text.as_deref().unwrap_or("It has ended.")))
        }
    }
}

/// Lists a tree in the order in which it is drawn.
fn flatten(actor: &Actor) -> Vec<&Actor> {
    std::iter::once(actor).chain(actor.children.iter().flat_map(flatten)).collect()
}

/// Returns the time of day in UTC.
fn clock(at: Timestamp) -> String {
    at.to_string().get(11..19).unwrap_or_default().to_owned()
}

fn describe(error: ClientError) -> String {
    let CliError { message, hint, .. } = error.into();
    hint.iter().fold(message, |message, hint| format!("{message}; {hint}"))
}
