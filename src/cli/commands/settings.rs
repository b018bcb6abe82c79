//! Implements the `mill settings` command.

use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use mill_api::Api;
use mill_model::builder::{BuilderSetting, DEFAULT_IMAGE};
use mill_model::{ClusterSettings, IpNet, NODE_TIMEOUT_SECONDS, PlacementPolicy, SettingsChange};

use crate::connection::ConnectionArgs;
use crate::error::CliError;
use crate::ui::{Align, Table, Terminal, Ui};

/// Show or change cluster settings
///
/// These settings apply to all nodes. Per-node settings are in `/etc/mill/node.kdl`.
#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// New values, such as `placement=pack rebalance=off isolate=on node-timeout=10s trusted-proxies=10.0.1.0/24,10.0.2.7
    /// log-retention=14d log-size=1G`
    #[arg(value_name = "NAME=VALUE", value_parser = parse)]
    changes: Vec<SettingsChange>,

    #[command(flatten)]
    pub(crate) reach: ConnectionArgs,
}

const BUILDER: &str = "builder";

const PLACEMENT: &str = "placement";

const REBALANCE: &str = "rebalance";

const CONTAINER_IPV6: &str = "container-ipv6";

const CONTAINER_NETWORK: &str = "container-network";

const ISOLATE: &str = "isolate";

const LOG_RETENTION: &str = "log-retention";

const LOG_SIZE: &str = "log-size";

const NODE_TIMEOUT: &str = "node-timeout";

const TRUSTED_PROXIES: &str = "trusted-proxies";

/// Reads a change such as `placement=pack`.
fn parse(text: &str) -> Result<SettingsChange, String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let wrong = |values: &str| Err(format!("{name} is {values}, for example `{name}={}`", first(values)));
    let change = SettingsChange::default();
    match (name, value.to_ascii_lowercase().as_str()) {
        (BUILDER, _) => Ok(SettingsChange { builder: Some(builder(value)?), ..change }),
        (PLACEMENT, "spread") => Ok(SettingsChange { placement: Some(PlacementPolicy::Spread), ..change }),
        (PLACEMENT, "pack") => Ok(SettingsChange { placement: Some(PlacementPolicy::Pack), ..change }),
        (PLACEMENT, _) => wrong("spread or pack"),
        (REBALANCE, "on" | "true" | "yes") => Ok(SettingsChange { rebalance: Some(true), ..change }),
        (REBALANCE, "off" | "false" | "no") => Ok(SettingsChange { rebalance: Some(false), ..change }),
        (ISOLATE, "on" | "true" | "yes") => Ok(SettingsChange { isolate: Some(true), ..change }),
        (ISOLATE, "off" | "false" | "no") => Ok(SettingsChange { isolate: Some(false), ..change }),
        (CONTAINER_IPV6, "on" | "true" | "yes") => {
            Ok(SettingsChange { container_ipv6: Some(true), ..change })
        }
        (CONTAINER_IPV6, "off" | "false" | "no") => {
            Ok(SettingsChange { container_ipv6: Some(false), ..change })
        }
        (REBALANCE | ISOLATE | CONTAINER_IPV6, _) => wrong("on or off"),
        (NODE_TIMEOUT, value) => {
            Ok(SettingsChange { node_timeout_seconds: Some(timeout_seconds(value)?), ..change })
        }
        (LOG_RETENTION, time) => {
            let seconds =
                humantime::parse_duration(time).ok().and_then(|time| time.as_secs().try_into().ok());
            let seconds = seconds.ok_or_else(|| format!("{LOG_RETENTION} is a duration, such as `14d`"))?;
            Ok(SettingsChange { log_retention_seconds: Some(seconds), ..change })
        }
        (LOG_SIZE, size) => {
            let wrong = |_| format!("{LOG_SIZE} is a size, such as `512M` or `2G`");
            Ok(SettingsChange {
                log_bytes: Some(size.to_ascii_uppercase().parse().map_err(wrong)?),
                ..change
            })
        }
        (CONTAINER_NETWORK, range) => {
            let wrong = |_| format!("{CONTAINER_NETWORK} is an IPv4 network, such as `10.200.0.0/16`");
            Ok(SettingsChange { container_network: Some(range.parse().map_err(wrong)?), ..change })
        }
        (TRUSTED_PROXIES, "none" | "off") => Ok(SettingsChange { trusted_proxies: Some(vec![]), ..change }),
        (TRUSTED_PROXIES, list) => Ok(SettingsChange { trusted_proxies: Some(networks(list)?), ..change }),
        _ => Err(format!(
            "there is no setting `{name}`: the settings are {PLACEMENT}, {REBALANCE}, {ISOLATE}, {NODE_TIMEOUT}, {TRUSTED_PROXIES}, \
             {LOG_RETENTION}, {LOG_SIZE}, {BUILDER}, {CONTAINER_IPV6} and {CONTAINER_NETWORK}"
        )),
    }
}

fn builder(value: &str) -> Result<BuilderSetting, String> {
    let image = match value.to_ascii_lowercase().as_str() {
        "off" | "false" | "no" | "none" => return Ok(BuilderSetting::Off),
        "on" | "true" | "yes" => DEFAULT_IMAGE,
        _ => value,
    };
    match image.parse() {
        // A misspelled `off` would be a valid name of an image.
        Ok(parsed) if image.contains('/') => Ok(BuilderSetting::Image(Box::new(parsed))),
        _ => Err(format!("{BUILDER} is on, off, or an image with Buildah, such as `{DEFAULT_IMAGE}`")),
    }
}

/// Reads the node timeout. The API writes `auto` as 0.
fn timeout_seconds(value: &str) -> Result<u32, String> {
    if value == "auto" {
        return Ok(0);
    }
    let timeout = humantime::parse_duration(value).ok();
    timeout
        .filter(|timeout| !timeout.is_zero() && timeout.subsec_nanos() == 0)
        .and_then(|timeout| timeout.as_secs().try_into().ok())
        .ok_or_else(|| format!("{NODE_TIMEOUT} is `auto` or whole seconds, such as `10s` or `2m`"))
}

/// Reads networks and single addresses. Providers publish theirs one on each line.
fn networks(list: &str) -> Result<Vec<IpNet>, String> {
    let takes =
        format!("{TRUSTED_PROXIES} takes addresses and networks, such as `10.0.1.0/24,10.0.2.7`, or `none`");
    let network = |word: &str| {
        let read = word.parse::<IpNet>().or_else(|_| word.parse::<IpAddr>().map(IpNet::from));
        read.map(|network| network.trunc()).map_err(|_| format!("`{word}` isn't a valid address: {takes}"))
    };
    let words = list.split(|it: char| it == ',' || it == '\u{feff}' || it.is_whitespace());
    let all = words.filter(|word| !word.is_empty()).map(network).collect::<Result<Vec<_>, _>>()?;
    // A download that failed must not take the trust from all proxies.
    if all.is_empty() { Err(takes) } else { Ok(all) }
}

fn first(values: &str) -> &str {
    values.split(' ').next().unwrap_or_default()
}

pub(crate) async fn run(ui: &mut Ui<'_>, api: &Api, args: &SettingsArgs) -> Result<(), CliError> {
    let merge = |all: SettingsChange, next: &SettingsChange| SettingsChange {
        placement: next.placement.or(all.placement),
        rebalance: next.rebalance.or(all.rebalance),
        isolate: next.isolate.or(all.isolate),
        node_timeout_seconds: next.node_timeout_seconds.or(all.node_timeout_seconds),
        trusted_proxies: next.trusted_proxies.clone().or(all.trusted_proxies),
        container_network: next.container_network.or(all.container_network),
        log_retention_seconds: next.log_retention_seconds.or(all.log_retention_seconds),
        log_bytes: next.log_bytes.or(all.log_bytes),
        container_ipv6: next.container_ipv6.or(all.container_ipv6),
        builder: next.builder.clone().or(all.builder),
    };
    let settings = match args.changes.is_empty() {
        true => api.settings().await?,
        false => api.change_settings(&args.changes.iter().fold(SettingsChange::default(), merge)).await?,
    };
    ui.answer_with_hints(&settings, table)
}

fn table(settings: &ClusterSettings, terminal: &Terminal) -> String {
    let (placement, to_node) = match settings.placement {
        PlacementPolicy::Spread => ("spread", "to the node with the most free resources"),
        PlacementPolicy::Pack => ("pack", "to the fullest node that has room"),
    };
    let (rebalance, after_join) = match settings.rebalance {
        true => ("on", "replicas move to nodes that have joined or returned"),
        false => ("off", "replicas move only after `mill rebalance`"),
    };
    let mut table = Table::new(["SETTING", "VALUE", "MEANING"].map(|head| (head, Align::Left)));
    table.row().cell(PLACEMENT).cell(placement).cell(format!("a replica goes {to_node}"));
    table.row().cell(REBALANCE).cell(rebalance).cell(after_join);
    let (isolate, reached) = match settings.isolate {
        true => ("on", "a service without `allow` is reached from its own project only"),
        false => ("off", "a service without `allow` is reached from all projects"),
    };
    table.row().cell(ISOLATE).cell(isolate).cell(reached);
    let (timeout, seconds) = match settings.node_timeout_seconds {
        0 => ("auto".to_owned(), *NODE_TIMEOUT_SECONDS.start()),
        seconds => (format!("{seconds}s"), seconds),
    };
    let meaning = format!("a node is down after {seconds} s of silence, or later under load");
    table.row().cell(NODE_TIMEOUT).cell(timeout).cell(meaning);
    let networks: Vec<String> = settings.trusted_proxies.iter().map(ToString::to_string).collect();
    let (proxies, visitor) = match networks.is_empty() {
        true => ("none".to_owned(), "clients connect directly"),
        false => (networks.join(","), "proxies in these networks report the client's address"),
    };
    table.row().cell(TRUSTED_PROXIES).cell(proxies).cell(visitor);
    let retention = humantime::format_duration(Duration::from_secs(settings.log_retention_seconds.into()));
    table
        .row()
        .cell(LOG_RETENTION)
        .cell(retention.to_string())
        .cell("logs are kept this long, also across deploys");
    table
        .row()
        .cell(LOG_SIZE)
        .cell(settings.log_bytes.to_string())
        .cell("a node keeps this much of each service's logs");
    let (ipv6, meaning) = if settings.container_ipv6 {
        ("on", "containers in private mode connect out over IPv6 if their node can")
    } else {
        ("off", "containers in private mode have only IPv4")
    };
    table.row().cell(CONTAINER_IPV6).cell(ipv6).cell(meaning);
    match settings.builder.image() {
        Some(image) => {
            table.row().cell(BUILDER).cell(image.to_string()).cell("deployers can build images on a node")
        }
        None => table.row().cell(BUILDER).cell("off").cell("images are built only on the client's machine"),
    };
    if let Some(range) = settings.container_network {
        table
            .row()
            .cell(CONTAINER_NETWORK)
            .cell(range.to_string())
            .cell("containers in private mode have their addresses here");
    }
    table.render(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures;

    #[test]
    fn settings_are_read_as_they_are_shown() {
        let trusted_proxies = networks("10.0.1.9/24,\r\n::1").unwrap();
        assert_eq!(format!("{trusted_proxies:?}"), "[10.0.1.0/24, ::1/128]");
        let settings = ClusterSettings {
            placement: PlacementPolicy::Pack,
            rebalance: false,
            trusted_proxies,
            isolate: true,
            node_timeout_seconds: 90,
            log_retention_seconds: 14 * 86_400,
            log_bytes: mill_model::Bytes(1 << 30),
            container_ipv6: false,
            builder: builder("on").unwrap(),
            container_network: "172.16.0.0/16".parse().ok(),
        };
        let shown = table(&settings, &fixtures::terminal());
        let words: Vec<Vec<&str>> =
            shown.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
        let read = words.iter().map(|words| parse(&format!("{}={}", words[0], words[1])).unwrap());
        assert_eq!(read.fold(ClusterSettings::default(), |all, change| all.changed(&change)), settings);
    }

    #[test]
    fn unusable_setting_is_refused_with_what_would_do() {
        for (typed, expected) in [
            ("placement", "placement is spread or pack, for example `placement=spread`"),
            ("builder=of", "builder is on, off, or an image"),
            ("rebalance=maybe", "rebalance is on or off"),
            ("trusted-proxies=10.0.0.0/8,lb.internal", "`lb.internal` isn't a valid address"),
            ("trusted-proxies=", "or `none`"),
            ("node-timeout=10", "such as `10s`"),
            ("node-timeout=500ms", "whole seconds"),
            (
                "color=red",
                "the settings are placement, rebalance, isolate, node-timeout, trusted-proxies, log-retention",
            ),
        ] {
            let refusal = parse(typed).unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}
