//! A DNS provider in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;

use super::{DnsAccess, DnsError, DnsRecords, Records};

/// Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct FakeDnsRecords(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<String, BTreeSet<IpAddr>>,
    refusal: Option<String>,
}

impl FakeDnsRecords {
    pub fn get(&self, name: &str) -> BTreeSet<IpAddr> {
        self.state().names.get(name).cloned().unwrap_or_default()
    }

    pub fn set(&self, name: &str, addresses: BTreeSet<IpAddr>) {
        self.state().names.insert(name.to_owned(), addresses);
    }

    /// Refuses every change from now on; `None`: it doesn't any more.
    pub fn refuse(&self, reason: Option<&str>) {
        self.state().refusal = reason.map(str::to_owned);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl DnsRecords for FakeDnsRecords {
    async fn read(&self, _: &DnsAccess, name: &str) -> Result<Records, DnsError> {
        Ok(Records { addresses: self.get(name), alias: None })
    }

    async fn replace(
        &self,
        _: &DnsAccess,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
        _: u32,
    ) -> Result<(), DnsError> {
        let refusal = self.state().refusal.clone();
        if let Some(reason) = refusal {
            return Err(DnsError::Refused { reason });
        }
        self.set(name, addresses.clone());
        Ok(())
    }
}
