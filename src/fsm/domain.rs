//! Records the host names whose A and AAAA records the leader keeps, and the addresses that it has published for them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mill_model::Timestamp;
use mill_model::domain::{DOMAINS_MAX, DomainSettings};
use mill_model::limits::PROBLEM_CHARS_MAX;
use mill_model::notice::NoticeKind;
use mill_model::route::wildcard_above;
use mill_model::text::cut;

use crate::command::ApplyResult;
use crate::timeline::Notice;
use crate::{Cluster, CommandOutput, Rejected};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domain {
    pub settings: DomainSettings,
    /// Empty until the provider has accepted the records of these settings.
    pub published: BTreeSet<IpAddr>,
    /// The addresses that may differ from `published` at the provider: those of unfinished updates, and those that an admin has handed over.
    pub uncertain: BTreeSet<IpAddr>,
    /// The last time at which an address was taken out.
    pub withdrawn_at: Timestamp,
    /// The cause of the last update's failure.
    pub failure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DomainChange {
    Set(DomainSettings),
    /// The same, and the cluster may replace these addresses, which the name has now.
    Claim(DomainSettings, BTreeSet<IpAddr>),
    /// The records stay as they are.
    Remove,
    /// The leader is about to write these addresses.
    Updating(BTreeSet<IpAddr>),
    Published(BTreeSet<IpAddr>),
    Failed(String),
}

impl Domain {
    /// Returns true if only the cluster's own updates have led to these records.
    pub fn owns(&self, present: &BTreeSet<IpAddr>) -> bool {
        present.symmetric_difference(&self.published).all(|address| self.uncertain.contains(address))
    }
}

impl Cluster {
    /// Returns true if the cluster keeps the records that a host's clients get.
    pub fn keeps_records_of(&self, host: &str) -> bool {
        self.domain_of(host).is_some()
    }

    /// Returns the domain whose records a host's clients get: its own, or a wildcard.
    pub fn domain_of(&self, host: &str) -> Option<(&String, &Domain)> {
        if let Some(own) = self.domains.get_key_value(host) {
            return Some(own);
        }
        if self.domains.keys().any(|name| hides_from_wildcard(name, host)) {
            return None;
        }
        self.domains.get_key_value(&wildcard_above(host)?)
    }

    /// Finds a routed host that a wildcard answers for, and that would stop resolving if this name had records.
    pub fn host_hidden_by(&self, name: &str) -> Option<&str> {
        let mut hosts = self.routes().into_iter().map(|(_, route)| route.host.as_str());
        hosts.find(|host| {
            hides_from_wildcard(name, host) && self.domain_of(host).is_some_and(|(found, _)| found != host)
        })
    }

    pub(crate) fn change_domain(&mut self, name: String, change: DomainChange) -> ApplyResult {
        let now = self.time;
        self.notify_of_domain(&name, &change);
        match (change, self.domains.get_mut(&name)) {
            (DomainChange::Set(settings), _) => self.set_domain(name, settings, BTreeSet::new())?,
            (DomainChange::Claim(settings, found), _) => self.set_domain(name, settings, found)?,
            (DomainChange::Updating(addresses), Some(domain)) => {
                domain.uncertain.extend(addresses.symmetric_difference(&domain.published));
            }
            (DomainChange::Remove, _) => {
                self.domains.remove(&name);
            }
            (DomainChange::Published(addresses), Some(domain)) => {
                if !domain.published.is_subset(&addresses) {
                    domain.withdrawn_at = now;
                }
                domain.published = addresses;
                domain.uncertain.clear();
                domain.failure = None;
            }
            (DomainChange::Failed(reason), Some(domain)) => domain.failure = Some(reason),
            (DomainChange::Updating(_) | DomainChange::Published(_) | DomainChange::Failed(_), None) => {}
        }
        Ok(CommandOutput::Plain)
    }

    fn notify_of_domain(&mut self, name: &str, change: &DomainChange) {
        let (kind, detail) = match (change, self.domains.get(name)) {
            (DomainChange::Published(new), Some(old)) if *new != old.published || old.failure.is_some() => {
                let addresses: Vec<String> = new.iter().map(IpAddr::to_string).collect();
                (NoticeKind::DomainUpdated, cut(addresses.join(", "), PROBLEM_CHARS_MAX))
            }
            (DomainChange::Failed(reason), Some(old)) if old.failure.is_none() => {
                (NoticeKind::DomainFailed, reason.clone())
            }
            _ => return,
        };
        self.notify(Notice { subject: Some(name.to_owned()), detail, ..Notice::new(kind) });
    }

    fn set_domain(
        &mut self,
        name: String,
        settings: DomainSettings,
        uncertain: BTreeSet<IpAddr>,
    ) -> Result<(), Rejected> {
        let new = Domain {
            settings,
            published: BTreeSet::new(),
            uncertain,
            withdrawn_at: self.time,
            failure: None,
        };
        self.domains.insert(name, new);
        if self.domains.len() > DOMAINS_MAX { Err(Rejected::TooManyDomains) } else { Ok(()) }
    }
}

/// A wildcard doesn't answer for a host that has a name with records below it (RFC 4592, section 2.2.2).
fn hides_from_wildcard(name: &str, host: &str) -> bool {
    name.strip_suffix(host).is_some_and(|labels| labels.ends_with('.'))
}
