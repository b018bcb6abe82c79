//! Encodes and decodes the network settings of a container.

use mill_model::spec::{NetworkMembership, NetworkMode, NetworkOptions};
use mill_protos::v1 as pb;

use super::Wire;
use super::read::{Malformed, text, texts};

impl Wire for NetworkOptions {
    type Message = pb::NetworkOptions;

    fn wire(&self) -> pb::NetworkOptions {
        let mode = match self.mode {
            NetworkMode::Mapped => pb::NetworkMode::Unspecified,
            NetworkMode::Private => pb::NetworkMode::Private,
            NetworkMode::None => pb::NetworkMode::None,
            NetworkMode::Host => pb::NetworkMode::Host,
            NetworkMode::Service => pb::NetworkMode::Service,
        };
        let membership = |NetworkMembership { name, shared, internal, aliases }| pb::NetworkMembership {
            name,
            shared,
            internal,
            aliases,
        };
        pb::NetworkOptions {
            mode: mode.into(),
            owner: self.owner.as_ref().map(ToString::to_string),
            joins: self.joins.iter().cloned().map(membership).collect(),
            dns_round_robin: self.dns_round_robin,
            dns_servers: self.dns_servers.iter().map(ToString::to_string).collect(),
            dns_search: self.dns_search.clone(),
            dns_options: self.dns_options.clone(),
            mtu: self.mtu,
        }
    }
}

pub(super) fn read(message: pb::NetworkOptions) -> Result<NetworkOptions, Malformed> {
    let mode = match pb::NetworkMode::try_from(message.mode).map_err(|_| "network mode")? {
        pb::NetworkMode::Unspecified => NetworkMode::Mapped,
        pb::NetworkMode::Private => NetworkMode::Private,
        pb::NetworkMode::None => NetworkMode::None,
        pb::NetworkMode::Host => NetworkMode::Host,
        pb::NetworkMode::Service => NetworkMode::Service,
    };
    let membership = |pb::NetworkMembership { name, shared, internal, aliases }| NetworkMembership {
        name,
        shared,
        internal,
        aliases,
    };
    Ok(NetworkOptions {
        mode,
        owner: message.owner.map(|name| text(&name, "workload name")).transpose()?,
        joins: message.joins.into_iter().map(membership).collect(),
        dns_round_robin: message.dns_round_robin,
        dns_servers: texts(&message.dns_servers, "DNS server")?,
        dns_search: message.dns_search,
        dns_options: message.dns_options,
        mtu: message.mtu,
    })
}
