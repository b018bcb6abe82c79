//! Writes the part of a golden log that has certificates.

use mill_model::Issuer;

use super::*;
use crate::certificate::{
    AcmeAccount, ExternalKey, FinishedOrder, IssuedCertificate, OrderFailure, OwnCertificate,
};

/// Certificates are ordered from another issuer than the usual one: one is issued, one isn't.
pub(super) fn orders_certificates(author: &mut Author) {
    let directory = "https://ca.test/directory".to_owned();
    let (ca, contact) = (Some("ca pem".to_owned()), Some("ann@shop.test".to_owned()));
    let (external_account, dns_hook) = (Some("key id".to_owned()), Some("/etc/mill/dns".to_owned()));
    let issuer = Issuer {
        directory: directory.clone(),
        ca,
        contact,
        external_account,
        dns_hook,
        dns_provider: "rfc2136://ns.test".parse().ok(),
    };
    let key = Some(ExternalKey { sealed: [4; 40].into(), has_old_key: false });
    author.writes(4, Command::SetIssuer { issuer, external_key: key.clone(), dns_key: key });
    let account = AcmeAccount { thumbprint: "thumbprint".to_owned(), sealed: [5; 40].into() };
    author.writes(4, Command::SetAcmeAccount { directory: directory.clone(), account });
    let (from, until) = (Timestamp(4), Timestamp(1 << 41));
    let issued = IssuedCertificate::new("chain pem".into(), [6; 40].into(), from, until);
    let failure = OrderFailure { reason: "refused".to_owned(), attempts: 2, retry_at: Timestamp(1 << 40) };
    for result in [Ok(issued), Err(failure)] {
        let order = FinishedOrder { host: WEBSITE.to_owned(), directory: directory.clone(), result };
        author.writes(4, Command::FinishOrder(order));
    }
    author.writes(4, Command::ScheduleRenewal { host: WEBSITE.to_owned(), until, at: Timestamp(1 << 40) });
    let keys = ["*.own.test", "own.test"].map(|host| (host.to_owned(), [7; 40].into())).into();
    author.writes(4, Command::AddCertificate(OwnCertificate { chain: "own pem".into(), from, until, keys }));
    author.writes(4, Command::RemoveCertificate { host: "own.test".to_owned() });
    assert_eq!(author.cluster.certificates.hosts.len(), 2);
    let is_about_certificates = |event: &&Event| {
        matches!(event.kind, EventKind::CertificateIssued { .. } | EventKind::CertificateFailed { .. })
    };
    assert_eq!(author.cluster.events.iter().filter(is_about_certificates).count(), 2);
}
