//! Names that a node's name server answers itself: those of services and nodes, below `mill`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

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
    pub records: Records,
    /// The node's containers in private mode, by their addresses.
    pub clients: BTreeMap<Ipv4Addr, DnsClient>,
    /// The names that only the members of a network know, by the network.
    pub networks: BTreeMap<String, Records>,
}

pub type Records = BTreeMap<String, BTreeSet<DnsRecord>>;

/// A container in private mode, as its node's name server knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsClient {
    /// Its networks, in the order in which they are searched.
    pub networks: Vec<String>,
    /// The names that resolve to its own address, so that it can bind them.
    pub own_names: BTreeSet<String>,
    /// The names of its service, which resolve to its own address and to those of `replicas`.
    pub service_names: BTreeSet<String>,
    /// The name under which the table has the addresses of its service's replicas. `None`: it is the only one.
    pub replicas: Option<String>,
    /// True if its queries must not leave the cluster.
    pub is_internal: bool,
    /// The servers for names outside the cluster. Empty: the node's.
    pub servers: Vec<IpAddr>,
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
    /// Looks up a name that only some containers know. The client's own address comes first. `None`: [`Self::find`] applies.
    pub fn find_for(&self, address: Ipv4Addr, name: &str) -> Option<Vec<DnsRecord>> {
        let client = self.clients.get(&address)?;
        let own = DnsRecord::Address(address);
        if client.service_names.contains(name) {
            let replicas = client.replicas.iter().filter_map(|name| self.records.get(name)).flatten();
            let others = replicas.filter(|record| **record != own).cloned();
            return Some([own.clone()].into_iter().chain(others).collect());
        }
        if client.own_names.contains(name) {
            return Some(vec![own]);
        }
        // An alias on a shared network must not stand in for another project's service.
        if name.contains('.') && self.records.contains_key(name) {
            return None;
        }
        let records = client.networks.iter().find_map(|network| self.networks.get(network)?.get(name))?;
        Some(records.iter().cloned().collect())
    }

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
