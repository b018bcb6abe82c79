//! A sample as lines.

use mill_api::nodes::NodeState;
use mill_model::{Bytes, Millicores};
use ratatui::layout::Size;

use super::Sort;
use super::rates::{AllocRow, NodeRow, Sample, percent};
use crate::ui::{Align, Colour, Table, Terminal, cores, count, memory, render};

/// From here on a part of a limit is worth a look.
const MUCH_PERCENT: u32 = 80;

/// From here on it is nearly all of it.
const ALL_PERCENT: u32 = 95;

/// Nodes that are shown on a terminal; the others are counted.
const NODES_SHOWN: usize = 5;

/// Part of a sample that is shown, and its layout.
pub(super) struct View {
    pub(super) sort: Sort,
    /// The first alloc that is shown.
    pub(super) first: usize,
    /// Reason why the numbers are still the previous ones.
    pub(super) trouble: Option<String>,
}

impl View {
    pub(super) const fn new(sort: Sort) -> Self {
        Self { sort, first: 0, trouble: None }
    }
}

/// Renders the whole sample, for output that is printed once.
pub(super) fn whole(sample: &Sample, terminal: &Terminal) -> String {
    let problem = problem(sample, terminal).map(|line| line + "\n").unwrap_or_default();
    let allocs = allocs_table(&sample.allocs, terminal);
    let gap = if allocs.is_empty() { "" } else { "\n" };
    format!("{}{problem}{gap}{allocs}", nodes_table(&sample.nodes, terminal))
}

/// As many lines as a screen has.
pub(super) fn screen(view: &View, sample: &Sample, size: Size, terminal: &Terminal) -> Vec<String> {
    let terminal = &Terminal { width: Some(size.width.into()), ..terminal.clone() };
    let rows = usize::from(size.height);
    let mut lines: Vec<String> = vec![];
    let nodes = sample.nodes.get(..NODES_SHOWN.min(sample.nodes.len())).unwrap_or_default();
    lines.extend(nodes_table(nodes, terminal).lines().map(str::to_owned));
    if sample.nodes.len() > nodes.len() {
        lines.push(format!("and {}", count(sample.nodes.len() - nodes.len(), "more node")));
    }
    lines.extend(problem(sample, terminal));
    lines.push(String::new());
    // One line is the allocs' heads, one the foot.
    let room = rows.saturating_sub(lines.len() + 2);
    let rest = sample.allocs.get(view.first..).unwrap_or_default();
    let shown = rest.get(..room.min(rest.len())).unwrap_or_default();
    match sample.allocs.is_empty() {
        true => lines.push("no running allocs: deploy a project with `mill deploy -f FILE`".to_owned()),
        false => lines.extend(allocs_table(shown, terminal).lines().map(str::to_owned)),
    }
    let foot = foot(view, sample, shown.len(), terminal);
    lines.truncate(rows.saturating_sub(1));
    lines.resize(rows.saturating_sub(1), String::new());
    lines.push(foot);
    lines
}

fn problem(sample: &Sample, terminal: &Terminal) -> Option<String> {
    let problem = sample.problem.as_ref()?;
    Some(
        terminal
            .paint(Colour::Yellow, &format!("container resource usage is unavailable: {problem}"))
            .into_owned(),
    )
}

fn foot(view: &View, sample: &Sample, shown: usize, terminal: &Terminal) -> String {
    if let Some(trouble) = &view.trouble {
        return terminal.paint(Colour::Red, &format!("{trouble}; trying again")).into_owned();
    }
    let all = sample.allocs.len();
    let which = match shown == all {
        true => count(all, "alloc"),
        false => format!("{}–{} of {}", view.first + 1, view.first + shown, count(all, "alloc")),
    };
    let text = format!("{which} by {}   c m d t n r sort  j k move  q quit", view.sort.as_str());
    terminal.paint(Colour::Grey, &text).into_owned()
}

fn nodes_table(nodes: &[NodeRow], terminal: &Terminal) -> String {
    let mut table = Table::new([
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("ALLOCS", Align::Right),
        ("CPU", Align::Right),
        ("OF", Align::Right),
        ("CPU%", Align::Right),
        ("MEMORY", Align::Right),
        ("OF", Align::Right),
        ("MEM%", Align::Right),
        ("DISK", Align::Right),
        ("DISK%", Align::Right),
    ])
    .spare(&["OF", "STATE", "ALLOCS", "DISK"]);
    for node in nodes {
        let state = match node.state {
            NodeState::Ready => Colour::Green,
            NodeState::Joining | NodeState::Draining | NodeState::Suspect => Colour::Yellow,
            NodeState::Down => Colour::Red,
        };
        let cpu = node.cpu.and_then(|cpu| percent(u64::from(cpu.0), u64::from(node.capacity.cpu.0)));
        let used = node.memory.and_then(|memory| percent(memory.0, node.capacity.memory.0));
        table
            .row()
            .cell(node.name.to_string())
            .painted(state, node.state.as_str())
            .cell(node.allocs.to_string());
        amounts(&mut table, (node.cpu, cpu, node.capacity.cpu), (node.memory, used, node.capacity.memory));
        let percent = node.disk.and_then(|disk| u32::try_from(disk.percent()).ok());
        part(table.cell(node.disk.map_or("-".to_owned(), |disk| memory(disk.used))), percent);
    }
    table.render(terminal)
}

fn allocs_table(rows: &[AllocRow], terminal: &Terminal) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut table = Table::new([
        ("ALLOC", Align::Left),
        ("SERVICE", Align::Left),
        ("STATE", Align::Left),
        ("CPU", Align::Right),
        ("OF", Align::Right),
        ("CPU%", Align::Right),
        ("MEMORY", Align::Right),
        ("OF", Align::Right),
        ("MEM%", Align::Right),
        ("DISK", Align::Right),
        ("REQ/S", Align::Right),
        ("5XX", Align::Right),
        ("P99", Align::Right),
        ("RESTARTS", Align::Right),
        ("NODE", Align::Left),
    ])
    .spare(&["NODE", "OF", "SERVICE", "P99", "RESTARTS", "STATE", "5XX", "REQ/S"]);
    for row in rows {
        table
            .row()
            .cell(row.id.to_string())
            .cell(row.workload.to_string())
            .painted(render::allocs::colour(row.phase), row.phase.to_string());
        let (cpu, mem) = (row.cpu_percent, row.memory_percent);
        amounts(&mut table, (row.cpu, cpu, row.limit.cpu), (row.memory, mem, row.limit.memory));
        requests(table.cell(row.disk.map_or("-".to_owned(), memory)), row);
        table.cell(row.restarts.to_string()).cell(row.node.to_string());
    }
    table.render(terminal)
}

fn requests(table: &mut Table, row: &AllocRow) {
    table.cell(row.requests_per_second.map_or("-".to_owned(), |rate| rate.to_string()));
    let Some(requests) = row.requests.as_ref().filter(|it| it.requests > 0) else {
        table.cell("-").cell("-");
        return;
    };
    match (requests.errors * 100).div_ceil(requests.requests) {
        0 => table.cell("0%"),
        percent => table.painted(Colour::Red, format!("{percent}%")),
    };
    table.cell(requests.p99_ms().map_or(">10s".to_owned(), |ms| format!("{ms}ms")));
}

type Amount<T> = (Option<T>, Option<u32>, T);

fn amounts(table: &mut Table, cpu: Amount<Millicores>, mem: Amount<Bytes>) {
    part(table.cell(cpu.0.map_or("-".to_owned(), cores)).cell(cpu.2.to_string()), cpu.1);
    part(table.cell(mem.0.map_or("-".to_owned(), memory)).cell(memory(mem.2)), mem.1);
}

fn part(table: &mut Table, percent: Option<u32>) {
    let text = percent.map_or("-".to_owned(), |percent| percent.to_string());
    match percent {
        Some(ALL_PERCENT..) => table.painted(Colour::Red, text),
        Some(MUCH_PERCENT..) => table.painted(Colour::Yellow, text),
        _ => table.cell(text),
    };
}
