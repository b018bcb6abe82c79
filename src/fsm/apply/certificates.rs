//! Certificates of hosts are ordered, replaced and forgotten.

use std::sync::Arc;

use mill_model::issuer::Issuer;
use mill_model::{ClusterKeyId, Timestamp, limits};

use crate::certificate::{
    AcmeAccount, ExternalKey, FinishedOrder, HostCertificate, IssuedCertificate, OwnCertificate,
};
use crate::cluster::Cluster;
use crate::command::{ApplyResult, CommandOutput};
use crate::event::EventKind;
use crate::level::{CERTIFICATE_EVENTS, NEW_ACCOUNTS, REVOCATIONS};
use crate::rejected::Rejected;

impl Cluster {
    /// Failed orders are tried again at once: a new issuer probably fixes their cause. The cluster registers anew with a server of
    /// its own, which may have been set up again. It doesn't with the same external account: some of those bind only once.
    pub(super) fn set_issuer(
        &mut self,
        issuer: Issuer,
        external_key: Option<ExternalKey>,
        dns_key: Option<ExternalKey>,
    ) -> ApplyResult {
        for key in external_key.iter().chain(&dns_key) {
            self.check_cluster_key(ClusterKeyId::of_sealed(&key.sealed))?;
        }
        let registers =
            self.level >= NEW_ACCOUNTS && !issuer.is_lets_encrypt() && issuer.external_account.is_none();
        let certificates = Arc::make_mut(&mut self.certificates);
        let before = std::mem::replace(&mut certificates.issuer, issuer);
        certificates.external_key = external_key;
        certificates.dns_key = dns_key;
        if before.directory != certificates.issuer.directory {
            self.replace_certificates(|issued| IssuedCertificate {
                is_due: issued.is_due || !issued.is_own,
                ..issued
            });
            return Ok(CommandOutput::Plain);
        }
        let Issuer { contact, external_account, .. } = &certificates.issuer;
        if registers || before.contact != *contact || before.external_account != *external_account {
            certificates.account = None;
        }
        let hosts = std::mem::take(&mut certificates.hosts).into_iter();
        let forgiven = |host| HostCertificate { failure: None, ..host };
        certificates.hosts = hosts.map(|(name, host)| (name, forgiven(host))).collect();
        Ok(CommandOutput::Plain)
    }

    /// Has the certificates that `change` makes due ordered anew, from another account. Until then the present ones are shown.
    pub(super) fn replace_certificates(&mut self, change: impl Fn(IssuedCertificate) -> IssuedCertificate) {
        let certificates = Arc::make_mut(&mut self.certificates);
        certificates.account = None;
        let due = |host: HostCertificate| HostCertificate { issued: host.issued.map(&change), failure: None };
        let hosts = std::mem::take(&mut certificates.hosts).into_iter();
        certificates.hosts = hosts.map(|(name, host)| (name, due(host))).collect();
    }

    pub(super) fn set_acme_account(&mut self, directory: &str, account: AcmeAccount) -> ApplyResult {
        self.check_issuer(directory)?;
        self.check_cluster_key(ClusterKeyId::of_sealed(&account.sealed))?;
        Arc::make_mut(&mut self.certificates).account = Some(account);
        Ok(CommandOutput::Plain)
    }

    pub(super) fn finish_order(&mut self, order: FinishedOrder) -> ApplyResult {
        self.check_issuer(&order.directory)?;
        if let Ok(issued) = &order.result {
            self.check_cluster_key(ClusterKeyId::of_sealed(&issued.sealed_key))?;
        }
        let name = order.host.clone();
        // The operator was faster.
        if self.own_certificate(&name).is_some() {
            return Ok(CommandOutput::Plain);
        }
        // Of projects that share a host the one with the shortest path has most of it.
        let routes = self.routes().into_iter().filter(|(_, route)| route.host == name);
        let project = routes.min_by_key(|(_, route)| route.path.len()).map(|(service, _)| service.project);
        if order.result.is_ok() {
            self.revoke_if_exposed(&name);
        }
        let host = Arc::make_mut(&mut self.certificates).hosts.entry(order.host).or_default();
        let event = match order.result {
            Ok(issued) => {
                let until = issued.until;
                *host = HostCertificate { issued: Some(issued), failure: None };
                project.map(|project| EventKind::CertificateIssued { project, host: name, until })
            }
            Err(failure) => {
                let reason = failure.reason.clone();
                let is_first = host.failure.replace(failure).is_none();
                let event = |project| EventKind::CertificateFailed { project, host: name, reason };
                project.filter(|_| is_first).map(event)
            }
        };
        if self.level >= CERTIFICATE_EVENTS {
            event.into_iter().for_each(|event| self.record(event));
        }
        self.forget_certificates();
        Ok(CommandOutput::Plain)
    }

    pub(super) fn add_certificate(&mut self, own: OwnCertificate) -> ApplyResult {
        let OwnCertificate { chain, from, until, keys } = own;
        for (host, sealed_key) in keys {
            self.check_cluster_key(ClusterKeyId::of_sealed(&sealed_key))?;
            self.revoke_if_exposed(&host);
            let issued = IssuedCertificate::new(Arc::clone(&chain), sealed_key, from, until);
            let added =
                HostCertificate { issued: Some(IssuedCertificate { is_own: true, ..issued }), failure: None };
            Arc::make_mut(&mut self.certificates).hosts.insert(host, added);
        }
        let all = self.certificates.hosts.keys().filter_map(|host| self.own_certificate(host));
        match all.count() > limits::OWN_CERTIFICATE_NAMES_MAX {
            true => Err(Rejected::TooManyCertificates),
            false => Ok(CommandOutput::Plain),
        }
    }

    pub(super) fn remove_certificate(&mut self, host: String) -> ApplyResult {
        if self.own_certificate(&host).is_none() {
            return Err(Rejected::NoSuchCertificate(host));
        }
        Arc::make_mut(&mut self.certificates).hosts.remove(&host);
        Ok(CommandOutput::Plain)
    }

    /// A certificate that was replaced since is passed over.
    pub(super) fn schedule_renewal(&mut self, host: &str, until: Timestamp, at: Timestamp) -> ApplyResult {
        let known = Arc::make_mut(&mut self.certificates).hosts.get_mut(host);
        if let Some(issued) =
            known.and_then(|host| host.issued.as_mut()).filter(|issued| issued.until == until)
        {
            issued.renew_at = Some(at);
        }
        Ok(CommandOutput::Plain)
    }

    /// Marks the issuer's certificates when a node is removed, which has their keys.
    pub(super) fn expose_certificates(&mut self) {
        if self.level >= REVOCATIONS {
            self.change_issued(|issued| IssuedCertificate { is_exposed: !issued.is_own, ..issued });
        }
    }

    /// Has no certificate revoked. A cluster that is restored may be a rehearsal, and its original still shows them.
    pub fn forget_exposure(&mut self) {
        Arc::make_mut(&mut self.certificates).revocations.clear();
        self.change_issued(|issued| IssuedCertificate { is_exposed: false, ..issued });
    }

    fn change_issued(&mut self, change: impl Fn(IssuedCertificate) -> IssuedCertificate) {
        let certificates = Arc::make_mut(&mut self.certificates);
        let changed = |host: HostCertificate| HostCertificate { issued: host.issued.map(&change), ..host };
        certificates.hosts = std::mem::take(&mut certificates.hosts)
            .into_iter()
            .map(|(name, host)| (name, changed(host)))
            .collect();
    }

    /// Has exposed certificates revoked that get no successor, because no route names their hosts.
    pub(super) fn revoke_unrouted(&mut self) {
        let routed = self.certified_names();
        let unrouted = self
            .certificates
            .hosts
            .keys()
            .filter(|host| !self.keys.reseals && !routed.contains(host.as_str()));
        for host in unrouted.cloned().collect::<Vec<_>>() {
            self.revoke_if_exposed(&host);
        }
    }

    pub(super) fn revoke_if_exposed(&mut self, host: &str) {
        let certificates = Arc::make_mut(&mut self.certificates);
        let exposed = certificates
            .hosts
            .get_mut(host)
            .and_then(|known| known.issued.take_if(|issued| issued.is_exposed));
        certificates.revocations.extend(exposed.map(|issued| (host.to_owned(), issued)));
    }

    pub(super) fn end_revocation(&mut self, host: &str) -> ApplyResult {
        let revocations = &mut Arc::make_mut(&mut self.certificates).revocations;
        if let Some(at) = revocations.iter().position(|(known, _)| known == host) {
            revocations.remove(at);
        }
        Ok(CommandOutput::Plain)
    }

    fn own_certificate(&self, host: &str) -> Option<&IssuedCertificate> {
        self.certificates.hosts.get(host)?.issued.as_ref().filter(|issued| issued.is_own)
    }

    /// Forgets what hosts without a route had, except for certificates that are valid still or the operator's.
    pub(super) fn forget_certificates(&mut self) {
        if self.certificates.hosts.is_empty() {
            return;
        }
        let routed = self.certified_names();
        let is_valid = |issued: &IssuedCertificate| issued.is_own || issued.until > self.time;
        let is_kept = |name: &str, host: &HostCertificate| {
            routed.contains(name) || host.issued.as_ref().is_some_and(is_valid)
        };
        let gone = self.certificates.hosts.iter().filter(|(name, host)| !is_kept(name, host));
        let gone: Vec<String> = gone.map(|(name, _)| name.clone()).collect();
        for name in gone {
            Arc::make_mut(&mut self.certificates).hosts.remove(&name);
        }
    }

    fn check_issuer(&self, directory: &str) -> Result<(), Rejected> {
        match self.certificates.issuer.directory == directory {
            true => Ok(()),
            false => Err(Rejected::IssuerReplaced),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::certificate::OrderFailure;
    use crate::route::tests::{deploy, finish};
    use crate::tests::{apply, bootstrapped};

    /// Gives a service these hosts in place of the ones before.
    fn route(cluster: &mut Cluster, hosts: &[&str]) {
        let routes: Vec<_> = hosts.iter().map(|host| (*host, "/")).collect();
        deploy(cluster, "shop", &routes).unwrap();
        finish(cluster);
        let id = *cluster.deploys.keys().next_back().unwrap();
        apply(cluster, 4, Command::EndDeploy(id)).unwrap();
    }

    fn order(host: &str, until: u64) -> Command {
        let (from, until) = (Timestamp(1), Timestamp(until));
        let issued = IssuedCertificate::new("pem".into(), [1].into(), from, until);
        let directory = Issuer::LETS_ENCRYPT.to_owned();
        Command::FinishOrder(FinishedOrder { host: host.to_owned(), directory, result: Ok(issued) })
    }

    fn failed(host: &str) -> Command {
        let failure = OrderFailure { reason: "refused".to_owned(), attempts: 1, retry_at: Timestamp(9) };
        let directory = Issuer::LETS_ENCRYPT.to_owned();
        Command::FinishOrder(FinishedOrder { host: host.to_owned(), directory, result: Err(failure) })
    }

    #[test]
    fn certificate_outlives_its_route_and_a_failure_leaves_it() {
        let mut cluster = bootstrapped();
        route(&mut cluster, &["a.test", "b.test"]);
        apply(&mut cluster, 3, order("a.test", 50)).unwrap();
        apply(&mut cluster, 4, failed("a.test")).unwrap();
        apply(&mut cluster, 4, failed("b.test")).unwrap();
        let host = &cluster.certificates.hosts["a.test"];
        assert!(host.issued.is_some() && host.failure.is_some());
        apply(
            &mut cluster,
            4,
            Command::SetIssuer { issuer: Issuer::default(), external_key: None, dns_key: None },
        )
        .unwrap();
        let host = &cluster.certificates.hosts["a.test"];
        assert!(host.issued.is_some() && host.failure.is_none(), "it is tried again at once");

        route(&mut cluster, &["c.test"]);
        assert!(cluster.certificates.hosts.keys().eq(["a.test"]), "{:?}", cluster.certificates);
        apply(&mut cluster, 60, order("c.test", 100)).unwrap();
        assert!(cluster.certificates.hosts.keys().eq(["c.test"]), "the other one has expired");
    }

    #[test]
    fn another_issuer_replaces_all_certificates() {
        let mut cluster = bootstrapped();
        route(&mut cluster, &["a.test"]);
        apply(&mut cluster, 3, order("a.test", 50)).unwrap();
        let account = AcmeAccount { thumbprint: "t".to_owned(), sealed: [1].into() };
        let directory = Issuer::LETS_ENCRYPT.to_owned();
        let account = Command::SetAcmeAccount { directory, account };
        apply(&mut cluster, 3, account.clone()).unwrap();
        let issuer = Issuer { directory: "https://ca.test/dir".to_owned(), ..Issuer::default() };
        apply(&mut cluster, 4, Command::SetIssuer { issuer, external_key: None, dns_key: None }).unwrap();
        let issued = cluster.certificates.hosts["a.test"].issued.as_ref();
        assert!(issued.is_some_and(|issued| issued.is_due), "it is shown until there is another");
        assert_eq!(cluster.certificates.account, None);
        for late in [account, order("a.test", 50)] {
            assert_eq!(apply(&mut cluster, 5, late), Err(Rejected::IssuerReplaced));
        }
    }

    #[test]
    fn certificate_of_the_operator_comes_first_and_stays_until_it_is_removed() {
        let mut cluster = bootstrapped();
        route(&mut cluster, &["a.shop.test", "shop.test"]);
        apply(&mut cluster, 3, order("a.shop.test", 50)).unwrap();
        let keys = ["*.shop.test", "shop.test"].map(|host| (host.to_owned(), [1].into())).into();
        let own = OwnCertificate { chain: "own".into(), from: Timestamp(1), until: Timestamp(9), keys };
        apply(&mut cluster, 4, Command::AddCertificate(own)).unwrap();
        let issuer = Issuer { directory: "https://ca.test/dir".to_owned(), ..Issuer::default() };
        apply(&mut cluster, 10, order("shop.test", 50)).unwrap();
        apply(&mut cluster, 10, order("a.shop.test", 60)).unwrap();
        apply(&mut cluster, 10, Command::SetIssuer { issuer, external_key: None, dns_key: None }).unwrap();
        let shown = |cluster: &Cluster, host| {
            let (_, issued) = cluster.certificates.shown(host).unwrap();
            (issued.chain.to_string(), issued.is_due)
        };
        for host in ["a.shop.test", "shop.test"] {
            assert_eq!(shown(&cluster, host), ("own".to_owned(), false), "{host}");
        }
        let remove = |host: &str| Command::RemoveCertificate { host: host.to_owned() };
        apply(&mut cluster, 11, remove("*.shop.test")).unwrap();
        assert_eq!(shown(&cluster, "a.shop.test"), ("pem".to_owned(), true));
        let ordered = apply(&mut cluster, 11, remove("a.shop.test"));
        assert_eq!(ordered, Err(Rejected::NoSuchCertificate("a.shop.test".to_owned())));
    }

    #[test]
    fn account_that_is_bound_to_an_external_one_stays_when_the_issuer_is_set_again() {
        let mut cluster = bootstrapped();
        let directory = "https://ca.test/dir".to_owned();
        let set = |key_id: &str| {
            let external_account = Some(key_id.to_owned());
            let issuer = Issuer { directory: directory.clone(), external_account, ..Issuer::default() };
            Command::SetIssuer {
                issuer,
                external_key: Some(ExternalKey { sealed: [1].into(), has_old_key: false }),
                dns_key: None,
            }
        };
        apply(&mut cluster, 3, set("one")).unwrap();
        let account = AcmeAccount { thumbprint: "t".to_owned(), sealed: [1].into() };
        apply(&mut cluster, 3, Command::SetAcmeAccount { directory: directory.clone(), account }).unwrap();
        for (key_id, stays) in [("one", true), ("two", false)] {
            apply(&mut cluster, 4, set(key_id)).unwrap();
            assert_eq!(cluster.certificates.account.is_some(), stays, "{key_id}");
        }
    }
}
