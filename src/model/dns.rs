//! Names that a node's name server answers itself: those of services and nodes, below `mill`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The domain of all names that the cluster gives.
pub const DOMAIN: &str = "mill";

/// All that a name server answers itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsTable {
    /// The node's address at which its containers reach the name server; `None`: they ask the node's own.
    pub listen: Option<Ipv4Addr>,
    /// The service address that leads to the name server, also for the node's own processes.
    pub service_address: Option<Ipv4Addr>,
    /// Records by their names in lower case, without a dot at the end. A name that only others are below has none.
    pub records: BTreeMap<String, BTreeSet<DnsRecord>>,
}

/// Data of a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DnsRecord {
    Address(Ipv4Addr),
    /// A place where a service is reached, for programs that address its replicas one by one.
    Replica {
        host: String,
        port: u16,
    },
    /// The name of an address.
    Name(String),
}

/// Result of looking up a name in a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup<'a> {
    Found(&'a BTreeSet<DnsRecord>),
    /// It would be below `mill` or another name of the table, and isn't.
    Missing,
    /// Other name servers know it.
    Foreign,
}

impl DnsTable {
    /// Adds a record. The names above it exist from then on.
    pub fn insert(&mut self, name: &str, record: DnsRecord) {
        self.records.entry(name.to_owned()).or_default().insert(record);
        let mut rest = name;
        while let Some((_, above)) = rest.split_once('.').filter(|_| is_ours(name)) {
            self.records.entry(above.to_owned()).or_default();
            rest = above;
        }
    }

    /// Looks up a name in lower case, without a dot at its end.
    pub fn find(&self, name: &str) -> Lookup<'_> {
        match self.records.get(name) {
            Some(records) => Lookup::Found(records),
            None if is_ours(name) || self.is_below_ours(name) => Lookup::Missing,
            None => Lookup::Foreign,
        }
    }
}

impl DnsTable {
    fn is_below_ours(&self, name: &str) -> bool {
        let above = std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1));
        above.skip(1).any(|above| self.records.contains_key(above))
    }
}

fn is_ours(name: &str) -> bool {
    name.strip_suffix(DOMAIN).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_found_missing_or_foreign() {
        let mut table = DnsTable::default();
        let address = DnsRecord::Address([10, 98, 0, 7].into());
        table.insert("db.shop.mill", address.clone());
        table.insert("7.0.98.10.in-addr.arpa", DnsRecord::Name("db.shop.mill".to_owned()));
        let (records, none) = ([address].into(), BTreeSet::new());
        for (name, wanted) in [
            ("db.shop.mill", Lookup::Found(&records)),
            ("shop.mill", Lookup::Found(&none)),
            ("mill", Lookup::Found(&none)),
            ("web.shop.mill", Lookup::Missing),
            ("shop.treadmill", Lookup::Foreign),
            ("example.com", Lookup::Foreign),
            ("", Lookup::Foreign),
            ("98.10.in-addr.arpa", Lookup::Foreign),
            ("x.7.0.98.10.in-addr.arpa", Lookup::Missing),
        ] {
            assert_eq!(table.find(name), wanted, "{name}");
        }
    }
}
