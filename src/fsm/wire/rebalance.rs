//! Settings of the cluster, and moves of replicas.

use mill_model::builder::BuilderSetting;
use mill_model::{Bytes, ClusterSettings, IpNet, PlacementPolicy, SettingsChange};
use mill_protos::v1 as pb;
use pb::rebalance_end::{Balanced, Kind, Stopped};

use super::Wire;
use super::read::{Malformed, required, text, texts, time};
use crate::rebalance::{MovingReplica, Rebalance, RebalanceEnd};

/// `None` for the defaults: binaries below level 7 don't know the message.
pub(super) fn settings_to_message(settings: &ClusterSettings) -> Option<pb::ClusterSettings> {
    let ClusterSettings {
        placement,
        rebalance,
        trusted_proxies,
        isolate,
        node_timeout_seconds,
        container_network,
        log_retention_seconds,
        log_bytes,
        container_ipv6,
        builder,
    } = settings;
    let defaults = ClusterSettings::default();
    (*settings != defaults).then(|| pb::ClusterSettings {
        placement: placement.wire().into(),
        keeps_replicas: !rebalance,
        trusted_proxies: networks(trusted_proxies),
        isolate: *isolate,
        container_ipv6: *container_ipv6,
        builder_image: builder.image().map(ToString::to_string),
        node_timeout_seconds: *node_timeout_seconds,
        container_network: container_network.map(|range| range.to_string()),
        log_retention_seconds: Some(*log_retention_seconds)
            .filter(|it| *it != defaults.log_retention_seconds),
        log_bytes: Some(log_bytes.0).filter(|it| *it != defaults.log_bytes.0),
    })
}

pub(super) fn settings(message: &pb::ClusterSettings) -> Result<ClusterSettings, Malformed> {
    let defaults = ClusterSettings::default();
    Ok(ClusterSettings {
        log_retention_seconds: message.log_retention_seconds.unwrap_or(defaults.log_retention_seconds),
        log_bytes: message.log_bytes.map_or(defaults.log_bytes, Bytes),
        builder: builder(message.builder_image.as_deref())?,
        container_ipv6: message.container_ipv6,
        placement: placement(message.placement()),
        rebalance: !message.keeps_replicas,
        trusted_proxies: texts(&message.trusted_proxies, "network")?,
        isolate: message.isolate,
        node_timeout_seconds: message.node_timeout_seconds,
        container_network: message
            .container_network
            .as_deref()
            .map(|range| text(range, "network"))
            .transpose()?,
    })
}

fn builder(image: Option<&str>) -> Result<BuilderSetting, Malformed> {
    image.map_or(Ok(BuilderSetting::Off), |image| Ok(BuilderSetting::Image(Box::new(text(image, "image")?))))
}

fn networks(all: &[IpNet]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

impl Wire for PlacementPolicy {
    type Message = pb::Placement;

    fn wire(&self) -> pb::Placement {
        match self {
            Self::Spread => pb::Placement::Spread,
            Self::Pack => pb::Placement::Pack,
        }
    }
}

const fn placement(message: pb::Placement) -> PlacementPolicy {
    match message {
        pb::Placement::Spread => PlacementPolicy::Spread,
        pb::Placement::Pack => PlacementPolicy::Pack,
    }
}

impl Wire for SettingsChange {
    type Message = pb::ChangeSettings;

    fn wire(&self) -> pb::ChangeSettings {
        let placement = self.placement.map(|placement| placement.wire().into());
        let trusted_proxies =
            self.trusted_proxies.as_ref().map(|all| pb::TrustedProxies { networks: networks(all) });
        pb::ChangeSettings {
            placement,
            rebalance: self.rebalance,
            trusted_proxies,
            isolate: self.isolate,
            node_timeout_seconds: self.node_timeout_seconds,
            container_network: self.container_network.map(|range| range.to_string()),
            log_retention_seconds: self.log_retention_seconds,
            log_bytes: self.log_bytes.map(|bytes| bytes.0),
            container_ipv6: self.container_ipv6,
            builder: self
                .builder
                .as_ref()
                .map(|setting| pb::BuilderSetting { image: setting.image().map(ToString::to_string) }),
        }
    }
}

pub(super) fn settings_change(message: pb::ChangeSettings) -> Result<SettingsChange, Malformed> {
    let placement = message.placement.map(|_| placement(message.placement()));
    let trusted_proxies = message.trusted_proxies.map(|all| texts(&all.networks, "network")).transpose()?;
    Ok(SettingsChange {
        log_retention_seconds: message.log_retention_seconds,
        log_bytes: message.log_bytes.map(Bytes),
        builder: message.builder.map(|setting| builder(setting.image.as_deref())).transpose()?,
        container_ipv6: message.container_ipv6,
        placement,
        rebalance: message.rebalance,
        trusted_proxies,
        isolate: message.isolate,
        node_timeout_seconds: message.node_timeout_seconds,
        container_network: message
            .container_network
            .as_deref()
            .map(|range| text(range, "network"))
            .transpose()?,
    })
}

impl Wire for Rebalance {
    type Message = pb::Rebalance;

    fn wire(&self) -> pb::Rebalance {
        let moving = |moving: &MovingReplica| pb::MovingReplica {
            alloc: moving.alloc.to_string(),
            since_ms: moving.since.0,
        };
        pb::Rebalance {
            since_ms: self.since.0,
            is_requested: self.is_requested,
            moved: self.moved,
            moving: self.moving.as_ref().map(moving),
            end: self.end.as_ref().map(Wire::wire),
        }
    }
}

pub(super) fn rebalance(message: pb::Rebalance) -> Result<Rebalance, Malformed> {
    Ok(Rebalance {
        since: time(message.since_ms),
        is_requested: message.is_requested,
        moved: message.moved,
        moving: message.moving.as_ref().map(moving_replica).transpose()?,
        end: message.end.map(rebalance_end).transpose()?,
    })
}

fn moving_replica(message: &pb::MovingReplica) -> Result<MovingReplica, Malformed> {
    Ok(MovingReplica { alloc: text(&message.alloc, "alloc id")?, since: time(message.since_ms) })
}

impl Wire for RebalanceEnd {
    type Message = pb::RebalanceEnd;

    fn wire(&self) -> pb::RebalanceEnd {
        let kind = match self {
            Self::Balanced => Kind::Balanced(Balanced {}),
            Self::Stopped => Kind::Stopped(Stopped {}),
            Self::Failed(alloc) => Kind::Failed(alloc.to_string()),
        };
        pb::RebalanceEnd { kind: Some(kind) }
    }
}

pub(super) fn rebalance_end(message: pb::RebalanceEnd) -> Result<RebalanceEnd, Malformed> {
    Ok(match required(message.kind, "end of a rebalance")? {
        Kind::Balanced(Balanced {}) => RebalanceEnd::Balanced,
        Kind::Stopped(Stopped {}) => RebalanceEnd::Stopped,
        Kind::Failed(alloc) => RebalanceEnd::Failed(text(&alloc, "alloc id")?),
    })
}
