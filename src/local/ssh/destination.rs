//! Parses SSH destinations.

use std::fmt;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// `[USER@]HOST[:PORT]`. The host may be an alias from the SSH configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Destination {
    user: Option<String>,
    host: String,
    port: Option<NonZeroU16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("expected [USER@]HOST[:PORT], such as root@203.0.113.1, or a host from your SSH configuration")]
pub struct DestinationError;

impl Destination {
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the same machine with another user.
    pub fn with_user(&self, user: &str) -> Result<Self, DestinationError> {
        format!("{user}@{}", Self { user: None, ..self.clone() }).parse()
    }

    /// Returns the arguments that name it to `ssh`. No option may follow them.
    pub(super) fn arguments(&self) -> Vec<String> {
        let user = self.user.iter().flat_map(|user| ["-l".to_owned(), user.clone()]);
        let port = self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]);
        user.chain(port).chain(["--".to_owned(), self.host.clone()]).collect()
    }
}

impl FromStr for Destination {
    type Err = DestinationError;

    fn from_str(text: &str) -> Result<Self, DestinationError> {
        let text = text.strip_prefix("ssh://").unwrap_or(text);
        let (user, rest) = text.rsplit_once('@').map_or((None, text), |(user, rest)| (Some(user), rest));
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
            _ => (rest, None),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        // A `ProxyCommand` may put both into a shell command.
        let is_plain = |word: &str, more: &str| {
            !word.is_empty()
                && !word.starts_with('-')
                && word.chars().all(|c| c.is_alphanumeric() || "._-".contains(c) || more.contains(c))
        };
        if !(is_plain(host, "") || host.parse::<Ipv6Addr>().is_ok())
            || user.is_some_and(|user| !is_plain(user, "@"))
        {
            return Err(DestinationError);
        }
        let port = port.map(str::parse).transpose().map_err(|_| DestinationError)?;
        Ok(Self { user: user.map(str::to_owned), host: host.to_owned(), port })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        match self.port {
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host),
            Some(port) => write!(f, "{}:{port}", self.host),
            None => f.write_str(&self.host),
        }
    }
}

impl TryFrom<String> for Destination {
    type Error = DestinationError;

    fn try_from(text: String) -> Result<Self, DestinationError> {
        text.parse()
    }
}

impl From<Destination> for String {
    fn from(destination: Destination) -> Self {
        destination.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_becomes_arguments_and_reads_back() {
        for (text, arguments) in [
            ("web_1", "-- web_1"),
            ("ssh://root@10.0.0.1:2222", "-l root -p 2222 -- 10.0.0.1"),
            ("ann@corp.test@host", "-l ann@corp.test -- host"),
            ("root@2001:db8::1", "-l root -- 2001:db8::1"),
            ("[2001:db8::1]", "-- 2001:db8::1"),
            ("[2001:db8::1]:22", "-p 22 -- 2001:db8::1"),
        ] {
            let destination: Destination = text.parse().unwrap();
            assert_eq!(destination.arguments().join(" "), arguments);
            assert_eq!(destination.to_string().parse(), Ok(destination));
        }
    }

    #[test]
    fn options_and_shell_syntax_are_refused() {
        for text in
            ["", "@host", "root@", "-oX=y", "root@-x", "a b", "a;b", "$(id)@host", "h:0", "h:x", "h.{1,2}"]
        {
            assert_eq!(text.parse::<Destination>(), Err(DestinationError), "{text}");
        }
    }
}
