//! Parses the address of a cluster's API: `https://10.0.0.1:4400`, or `ssh://root@10.0.0.1`.

use std::fmt;
use std::str::FromStr;

use mill_local::ssh::Destination;
use thiserror::Error;

/// The port of the API.
pub const DEFAULT_PORT: u16 = 4400;

/// The host behind an SSH destination, unless the address names another.
const OWN_HOST: &str = "localhost";

/// Host and port of an API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// A name or an address, the latter without brackets.
    pub host: String,
    pub port: u16,
    /// The machine through whose sshd the host is reached.
    pub ssh: Option<Destination>,
}

/// Error of parsing an address.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AddressError {
    /// The API speaks TLS only; a token would travel in the clear.
    #[error("`{text}` is neither `https` nor `ssh`; Mill's API always uses TLS")]
    Scheme { text: String },
    /// No host, or something behind the port.
    #[error("invalid address `{text}`: expected `https://HOST[:PORT]` or `ssh://[USER@]HOST[:PORT]`")]
    Form { text: String },
}

impl FromStr for Address {
    type Err = AddressError;

    /// `https://HOST:PORT`, without scheme too, and without port; or `ssh://DESTINATION[/HOST:PORT]`.
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let form = || AddressError::Form { text: text.to_owned() };
        let rest = match text.split_once("://") {
            Some(("https", rest)) => rest,
            Some(("ssh", rest)) => {
                let (destination, api) = rest
                    .trim_end_matches('/')
                    .split_once('/')
                    .unwrap_or((rest.trim_end_matches('/'), OWN_HOST));
                let api: Self = format!("https://{api}").parse().map_err(|_| form())?;
                return Ok(Self { ssh: Some(destination.parse().map_err(|_| form())?), ..api });
            }
            Some(_) => return Err(AddressError::Scheme { text: text.to_owned() }),
            None => text,
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.strip_prefix('[') {
            Some(bracketed) => {
                let (host, port) = bracketed.split_once(']').ok_or_else(form)?;
                host.parse::<std::net::Ipv6Addr>().map_err(|_| form())?;
                (host, port.strip_prefix(':').or(if port.is_empty() { None } else { Some("x") }))
            }
            None => rest.split_once(':').map_or((rest, None), |(host, port)| (host, Some(port))),
        };
        let sign = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':' | '_');
        if host.is_empty() || !host.chars().all(sign) {
            return Err(form());
        }
        let port = match port {
            None => DEFAULT_PORT,
            Some(port) => port.parse().ok().filter(|port| *port > 0).ok_or_else(form)?,
        };
        Ok(Self::new(host.to_owned(), port))
    }
}

impl Address {
    pub const fn new(host: String, port: u16) -> Self {
        Self { host, port, ssh: None }
    }

    /// Returns the address of the API on an SSH destination itself.
    pub fn over_ssh(destination: Destination, port: u16) -> Self {
        Self { host: OWN_HOST.to_owned(), port, ssh: Some(destination) }
    }

    /// `HOST:PORT`, as in a URL.
    pub fn authority(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.ssh {
            None => write!(f, "https://{}", self.authority()),
            Some(ssh) if self.host == OWN_HOST && self.port == DEFAULT_PORT => write!(f, "ssh://{ssh}"),
            Some(ssh) => write!(f, "ssh://{ssh}/{}", self.authority()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_leave_out_what_goes_without_saying() {
        for (text, url) in [
            ("https://10.0.0.1:4400", "https://10.0.0.1:4400"),
            ("10.0.0.1", "https://10.0.0.1:4400"),
            ("mill.example.com:443", "https://mill.example.com:443"),
            ("https://node-1/", "https://node-1:4400"),
            ("[fd00::1]", "https://[fd00::1]:4400"),
            ("https://[::1]:9", "https://[::1]:9"),
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), url, "{text}");
        }
    }

    #[test]
    fn what_is_no_address_is_refused() {
        for bad in
            ["", "https://", "a:0", "a:b", "a:99999", "a/b", "a b", "[::1", "[x]:1", "[::1]4", "a:1:2", "u@h"]
        {
            assert!(matches!(bad.parse::<Address>(), Err(AddressError::Form { .. })), "{bad}");
        }
        assert!(matches!("http://a".parse::<Address>(), Err(AddressError::Scheme { .. })));
    }

    #[test]
    fn ssh_address_names_the_api_as_its_destination_sees_it() {
        for (text, api) in [
            ("ssh://prod", "localhost:4400"),
            ("ssh://ops@[2001:db8::1]:2222/10.0.0.2:4500", "10.0.0.2:4500"),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!([address.to_string(), address.authority()], [text, api]);
        }
        for text in ["ssh://", "ssh://-oProxyCommand=x", "ssh://a/ssh://b"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
