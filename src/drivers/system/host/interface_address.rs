//! The address of a network interface.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use thiserror::Error;

/// An address with the length of its network's prefix: `10.99.0.1/16`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InterfaceAddress {
    /// The address itself, not that of the network.
    pub address: IpAddr,
    pub prefix: u8,
}

/// A text that is no address with a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("an address with its network's prefix looks like `10.99.0.1/16`")]
pub struct InterfaceAddressError;

impl fmt::Display for InterfaceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl FromStr for InterfaceAddress {
    type Err = InterfaceAddressError;
    fn from_str(text: &str) -> Result<Self, InterfaceAddressError> {
        let (address, prefix) = text.split_once('/').ok_or(InterfaceAddressError)?;
        let address: IpAddr = address.parse().map_err(|_| InterfaceAddressError)?;
        let longest = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.parse().ok().filter(|prefix| *prefix <= longest).ok_or(InterfaceAddressError)?;
        Ok(Self { address, prefix })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_with_a_prefix_reads_back_what_it_prints_and_nothing_else_is_one() {
        for text in ["10.99.0.1/16", "fd6d:696c:6c00::1/64", "10.99.0.1/32", "::1/128"] {
            assert_eq!(text.parse::<InterfaceAddress>().unwrap().to_string(), text);
        }
        for bad in ["", "10.99.0.1", "10.99.0.1/33", "::1/129", "10.99/16", "10.99.0.1/-1"] {
            assert_eq!(bad.parse::<InterfaceAddress>(), Err(InterfaceAddressError), "{bad}");
        }
    }
}
