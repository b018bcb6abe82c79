//! Implements the `mill mesh` command.

use std::fmt::Write as _;

use clap::Args;
use mill_api::Api;
use mill_api::mesh::{Carrier, Mesh, MeshLink};
use mill_model::{NodeName, Timestamp};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::ui::{Align, Colour, Table, Terminal, Ui, age, transfer};

/// Nodes that hear each other agree on new keys about every two minutes (WireGuard's own limits): after this long they don't.
const SILENT_MS: u64 = 180_000;

/// Show a node's WireGuard mesh connections
///
/// Lists each peer's endpoint, last handshake, and bytes sent and received. Connected peers complete a handshake at
/// least every three minutes.
#[derive(Debug, Args)]
pub(crate) struct MeshArgs {
    /// Target node (default: the connected node)
    #[arg(long, value_name = "NODE")]
    node: Option<NodeName>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &MeshArgs) -> Result<(), CliError> {
    let api = args.node.clone().map_or_else(|| api.clone(), |node| api.clone().of_node(node));
    ui.answer(&api.mesh().await?, render)
}

fn render(mesh: &Mesh, terminal: &Terminal) -> String {
    let carrier = match mesh.carrier {
        Carrier::Kernel => "the kernel's WireGuard",
        Carrier::Plane => "WireGuard in the data plane (no kernel support)",
        Carrier::None => {
            let text = "the cluster has no mesh: nodes reach each other at their advertised addresses\n";
            return text.to_owned() + &paths(mesh, terminal);
        }
    };
    let addresses: Vec<String> = mesh.addresses.iter().map(ToString::to_string).collect();
    let mut text =
        format!("{} has {} on {}, using {carrier}\n", mesh.node, addresses.join(" and "), mesh.interface);
    if let Some(problem) = &mesh.problem {
        let _ = writeln!(text, "{}", terminal.paint(Colour::Red, &format!("problem: {problem}")));
    }
    if mesh.peers.is_empty() {
        return text + "there is no other node yet\n";
    }
    let mut table = Table::new([
        ("NODE", Align::Left),
        ("ADDRESS", Align::Left),
        ("REACHED AT", Align::Left),
        ("KEYS AGREED", Align::Left),
        ("RECEIVED", Align::Right),
        ("SENT", Align::Right),
    ])
    .spare(&["RECEIVED", "SENT"]);
    for link in &mesh.peers {
        let (colour, agreed) = agreed(link, terminal.now);
        table
            .row()
            .cell(link.node.to_string())
            .cell(link.address.to_string())
            .cell(link.endpoint.map(|endpoint| endpoint.to_string()).unwrap_or_default())
            .painted(colour, agreed)
            .cell(transfer(link.received))
            .cell(transfer(link.sent));
    }
    text + "\n" + &table.render(terminal) + &paths(mesh, terminal)
}

/// Lists troubles between nodes.
fn paths(mesh: &Mesh, terminal: &Terminal) -> String {
    let mut text = String::new();
    for link in &mesh.peers {
        if let Some(mtu) = link.mtu {
            let node = &link.node;
            let _ = writeln!(
                text,
                "\nthe path to {node} takes packets of at most {mtu} bytes; Mill sends no larger ones"
            );
        }
    }
    for [one, other] in &mesh.apart {
        let line = format!("{one} and {other} can't reach each other; run `mill doctor` for a fix");
        let _ = writeln!(text, "\n{}", terminal.paint(Colour::Red, &line));
    }
    text
}

fn agreed(link: &MeshLink, now: Timestamp) -> (Colour, String) {
    match link.handshake_ms_ago {
        None => (Colour::Red, "never".to_owned()),
        Some(ago) => {
            let colour = if ago > SILENT_MS { Colour::Red } else { Colour::Green };
            (colour, age(Timestamp(now.0.saturating_sub(ago)), now))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn it_shows_who_is_heard_and_who_is_not() {
        let mesh = fixtures::mesh();
        golden::check("mesh", &render(&mesh, &fixtures::terminal()));
        let alone = Mesh {
            peers: vec![],
            apart: vec![],
            problem: Some("no TUN device can be had".into()),
            ..mesh.clone()
        };
        golden::check("mesh_alone", &render(&alone, &fixtures::terminal()));
        let none = render(&Mesh { carrier: Carrier::None, ..mesh }, &fixtures::terminal());
        assert!(none.contains("no mesh"), "{none}");
    }
}
