//! The port mapping of one container, and the text in which its runtime keeps that.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::str::FromStr;

use mill_model::ports::{Loopback, MappedPort, Port, Protocol};
use thiserror::Error;

/// Port mapping of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping {
    pub loopback: Loopback,
    pub ports: BTreeSet<Pair>,
    /// Address of its service. With one, the TCP ports that it binds on all addresses are opened.
    pub service: Option<Ipv4Addr>,
    /// UDP ports that are opened in the same way.
    pub exposed_udp: BTreeSet<NonZeroU16>,
    /// True if it may ask the cloud's metadata service.
    pub has_metadata: bool,
    /// True in host mode: nothing is mapped, but the container is known to network policies.
    pub is_host: bool,
}

/// A declared port and what stands for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub protocol: Protocol,
    pub declared: NonZeroU16,
    /// Port that is bound instead of the declared one.
    pub mapped: NonZeroU16,
}

impl Pair {
    /// The same as an alloc reports it.
    pub const fn mapped_port(&self) -> MappedPort {
        MappedPort::new(Port { name: None, number: self.declared, protocol: self.protocol }, self.mapped)
    }
}

impl Mapping {
    /// Builds the mapping of an alloc with these ports.
    pub fn new(loopback: Loopback, ports: &[MappedPort]) -> Self {
        let pair = |port: &MappedPort| Pair {
            protocol: port.declared.protocol,
            declared: port.declared.number,
            mapped: port.mapped,
        };
        let ports = ports.iter().map(pair).collect();
        Self {
            loopback,
            ports,
            service: None,
            exposed_udp: BTreeSet::new(),
            has_metadata: false,
            is_host: false,
        }
    }
}

/// A text that is no mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a mapping is a number and ports: `17 tcp/80=20001`")]
pub struct MappingError;

impl fmt::Display for Mapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.loopback)?;
        self.ports
            .iter()
            .try_for_each(|pair| write!(f, " {}/{}={}", pair.protocol, pair.declared, pair.mapped))?;
        self.service.iter().try_for_each(|address| write!(f, " service:{address}"))?;
        self.exposed_udp.iter().try_for_each(|port| write!(f, " exposed:{port}"))?;
        f.write_str(if self.has_metadata { " metadata:yes" } else { "" })?;
        f.write_str(if self.is_host { " host:yes" } else { "" })
    }
}

impl FromStr for Mapping {
    type Err = MappingError;
    fn from_str(text: &str) -> Result<Self, MappingError> {
        let mut words = text.split(' ');
        let loopback = words.next().and_then(|word| word.parse().ok()).ok_or(MappingError)?;
        let mut mapping = Self::new(Loopback(loopback), &[]);
        for word in words {
            match word.split_once(':') {
                Some(("service", address)) => mapping.service = Some(address.parse().or(Err(MappingError))?),
                Some(("exposed", port)) => {
                    mapping.exposed_udp.insert(port.parse().or(Err(MappingError))?);
                }
                Some(("metadata", "yes")) => mapping.has_metadata = true,
                Some(("host", "yes")) => mapping.is_host = true,
                _ => _ = mapping.ports.insert(pair(word).ok_or(MappingError)?),
            }
        }
        Ok(mapping)
    }
}

fn pair(word: &str) -> Option<Pair> {
    let (protocol, numbers) = word.split_once('/')?;
    let (declared, mapped) = numbers.split_once('=')?;
    let protocol = match protocol {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        _ => return None,
    };
    Some(Pair { protocol, declared: declared.parse().ok()?, mapped: mapped.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapping_reads_back_what_it_prints_and_nothing_else_is_one() {
        let number = |number| NonZeroU16::new(number).unwrap();
        let pair = |protocol, declared, mapped| Pair {
            protocol,
            declared: number(declared),
            mapped: number(mapped),
        };
        let ports = [pair(Protocol::Tcp, 80, 20_001), pair(Protocol::Udp, 53, 20_002)].into();
        let mapping = Mapping { ports, ..Mapping::new(Loopback(number(17)), &[]) };
        assert_eq!(mapping.to_string(), "17 tcp/80=20001 udp/53=20002");
        let (service, exposed_udp) = (Some([10, 98, 0, 7].into()), [number(514)].into());
        let mapping = Mapping { service, exposed_udp, has_metadata: true, is_host: true, ..mapping };
        assert_eq!(
            mapping.to_string(),
            "17 tcp/80=20001 udp/53=20002 service:10.98.0.7 exposed:514 metadata:yes host:yes"
        );
        assert_eq!(mapping.to_string().parse(), Ok(mapping));
        assert_eq!("17".parse(), Ok(Mapping::new(Loopback(number(17)), &[])));
        for bad in ["", "0", "x tcp/80=20001", "17 tcp/80", "17 icmp/1=2", "17 tcp/0=20001", "17  tcp/1=2"] {
            assert_eq!(bad.parse::<Mapping>(), Err(MappingError), "{bad}");
        }
    }
}
