//! `mill node label`

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use clap::Args;
use mill_api::Api;
use mill_api::nodes::LabelRequest;
use mill_model::node::{PUBLIC_ADDRESS, parse_label};
use mill_model::{LabelName, LabelValue, Labels, NodeName};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::machines::protection::Protection;
use crate::ui::Ui;
use crate::ui::render::nodes::labels;

/// Add, change or remove node labels
///
/// The `place` setting selects nodes by label. Running replicas aren't moved, but a global service stops on a node that no longer matches. Replicas waiting for a matching node
/// are scheduled immediately.
///
/// For a node behind NAT, `public-address=203.0.113.7` sets the address in URLs and DNS advice.
#[derive(Debug, Args)]
pub(crate) struct LabelArgs {
    /// Name of the node
    node: NodeName,

    /// `zone=a` sets or overwrites a label; `zone-` removes it
    #[arg(value_name = "NAME=VALUE|NAME-", required = true, value_parser = parse)]
    labels: Vec<LabelChange>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

/// One word about a node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum LabelChange {
    Is(LabelName, LabelValue),
    Not(LabelName),
}

/// Reads `zone=a` and `zone-`.
fn parse(text: &str) -> Result<LabelChange, String> {
    let taken_away = text.strip_suffix('-').filter(|_| !text.contains('='));
    let said = match taken_away {
        Some(name) => name.parse().map(LabelChange::Not),
        None => parse_label(text).map(|(name, value)| LabelChange::Is(name, value)),
    };
    said.map_err(|error| error.to_string())
}

/// Returns the requested changes if each label is named once.
fn request(said: &[LabelChange]) -> Result<LabelRequest, CliError> {
    let (mut set, mut unset) = (Labels::new(), BTreeSet::new());
    for said in said {
        let (name, again) = match said {
            LabelChange::Is(name, value) => (name, set.insert(name.clone(), value.clone()).is_some()),
            LabelChange::Not(name) => (name, !unset.insert(name.clone())),
        };
        if again || (set.contains_key(name) && unset.contains(name)) {
            return Err(CliError::usage(format!("conflicting changes to the label `{name}`"))
                .because("it is named twice")
                .hint("specify each label once; `NAME=VALUE` replaces the existing value"));
        }
    }
    Ok(LabelRequest { set, unset })
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &LabelArgs) -> Result<(), CliError> {
    let request = request(&args.labels)?;
    let protection = Protection::before_change(api).await;
    let node = api.label_node(&args.node, &request).await?;
    protection.warn_of_losses(ui, api).await?;
    if node.labels.get(PUBLIC_ADDRESS).is_some_and(|value| value.as_str().parse::<Ipv4Addr>().is_err()) {
        ui.say(&format!(
            "warning: `{PUBLIC_ADDRESS}` isn't an IPv4 address, so URLs show {}",
            node.advertise
        ))?;
    }
    match (ui.json, node.labels.is_empty()) {
        (true, _) => ui.answer(&node, |_, _| String::new()),
        (false, true) => ui.say(&format!("{} has no labels", node.name)),
        (false, false) => ui.say(&format!("{} is {}", node.name, labels(&node))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(words: &[&str]) -> Result<LabelRequest, String> {
        let said: Result<Vec<LabelChange>, String> = words.iter().map(|word| parse(word)).collect();
        request(&said?).map_err(|error| error.message)
    }

    #[test]
    fn a_label_is_given_with_its_value_and_taken_away_with_a_dash() {
        let asked_for = asked(&["zone=eu-1-", "disk-", "a-b=c"]).unwrap();
        let set: Vec<String> = asked_for.set.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(set, ["a-b=c", "zone=eu-1-"], "a dash at the end of a value is its own");
        assert_eq!(asked_for.unset.iter().map(LabelName::as_str).collect::<Vec<_>>(), ["disk"]);
    }

    #[test]
    fn what_is_no_label_or_said_twice_is_refused_in_words() {
        for (words, why) in [
            (&["zone"][..], "`zone=a`"),
            (&["-"], "`zone=a`"),
            (&["zone="], "`zone=a`"),
            (&["zone=a b"], "not ` `"),
            (&["zone=a", "zone-"], "conflicting changes to the label `zone`"),
            (&["zone=a", "zone=b"], "conflicting changes to the label `zone`"),
            (&["zone-", "zone-"], "conflicting changes to the label `zone`"),
        ] {
            let error = asked(words).unwrap_err();
            assert!(error.contains(why), "{words:?}: {error}");
        }
    }
}
