//! Certificates of hosts.

use std::sync::Arc;

use mill_model::Issuer;
use mill_protos::v1 as pb;
use pb::finish_order::Result as Kind;

use super::Wire;
use super::read::{Malformed, required, time};
use crate::certificate::{
    AcmeAccount, Certificates, ExternalKey, FinishedOrder, HostCertificate, IssuedCertificate, OrderFailure,
    OwnCertificate,
};
use crate::command::Command;

/// `None` as long as there are none: binaries below level 7 don't know the message.
pub(super) fn to_message(certificates: &Certificates) -> Option<pb::Certificates> {
    let host = |(name, host): (&String, &HostCertificate)| pb::HostCertificate {
        host: name.clone(),
        issued: host.issued.as_ref().map(Wire::wire),
        failure: host.failure.as_ref().map(Wire::wire),
    };
    let revocation = |(host, issued): &(String, IssuedCertificate)| pb::HostCertificate {
        host: host.clone(),
        issued: Some(issued.wire()),
        failure: None,
    };
    (*certificates != Certificates::default()).then(|| pb::Certificates {
        issuer: Some(issuer_message(
            &certificates.issuer,
            certificates.external_key.as_ref(),
            certificates.dns_key.as_ref(),
        )),
        account: certificates.account.as_ref().map(Wire::wire),
        hosts: certificates.hosts.iter().map(host).collect(),
        revocations: certificates.revocations.iter().map(revocation).collect(),
    })
}

pub(super) fn read(message: pb::Certificates) -> Result<Certificates, Malformed> {
    let host = |host: pb::HostCertificate| {
        let (issued, failure) = (host.issued.map(issued), host.failure.map(failure));
        (host.host, HostCertificate { issued, failure })
    };
    let Certificates { issuer, external_key, dns_key, .. } = issuer(required(message.issuer, "issuer")?)?;
    Ok(Certificates {
        dns_key,
        issuer,
        external_key,
        account: message.account.map(account),
        hosts: message.hosts.into_iter().map(host).collect(),
        revocations: message
            .revocations
            .into_iter()
            .filter_map(|it| Some((it.host, issued(it.issued?))))
            .collect(),
    })
}

pub(super) fn issuer_message(
    issuer: &Issuer,
    external_key: Option<&ExternalKey>,
    dns_key: Option<&ExternalKey>,
) -> pb::SetIssuer {
    let Issuer { directory, ca, contact, external_account, dns_hook, dns_provider } = issuer.clone();
    let account = |(key_id, key): (String, &ExternalKey)| pb::ExternalAccount {
        key_id,
        sealed_key: key.sealed.to_vec(),
        has_old_key: key.has_old_key,
    };
    let external_account = external_account.zip(external_key).map(account);
    let dns_account = dns_provider.map(String::from).zip(dns_key).map(account);
    pb::SetIssuer { directory, ca, contact, external_account, dns_hook, dns_account }
}

/// Returns the issuer and its keys, without any certificate.
fn issuer(message: pb::SetIssuer) -> Result<Certificates, Malformed> {
    let pb::SetIssuer { directory, ca, contact, external_account, dns_hook, dns_account } = message;
    let parts = |pb::ExternalAccount { key_id, sealed_key, has_old_key }| {
        (key_id, ExternalKey { sealed: sealed_key.into(), has_old_key })
    };
    let (external_account, external_key) = external_account.map(parts).unzip();
    let (dns_provider, dns_key) = dns_account.map(parts).unzip();
    let dns_provider = dns_provider.map(|name| name.parse().map_err(|_| "DNS provider")).transpose()?;
    Ok(Certificates {
        issuer: Issuer { directory, ca, contact, external_account, dns_hook, dns_provider },
        external_key,
        dns_key,
        ..Certificates::default()
    })
}

impl Wire for OwnCertificate {
    type Message = pb::AddCertificate;

    fn wire(&self) -> pb::AddCertificate {
        let key = |(host, sealed): (&String, &Arc<[u8]>)| pb::ResealedCertificate {
            host: host.clone(),
            sealed: sealed.to_vec(),
        };
        let keys = self.keys.iter().map(key).collect();
        pb::AddCertificate {
            chain: self.chain.to_string(),
            from_ms: self.from.0,
            until_ms: self.until.0,
            keys,
        }
    }
}

pub(super) fn own(message: pb::AddCertificate) -> OwnCertificate {
    OwnCertificate {
        chain: message.chain.into(),
        from: time(message.from_ms),
        until: time(message.until_ms),
        keys: message.keys.into_iter().map(|key| (key.host, key.sealed.into())).collect(),
    }
}

impl Wire for AcmeAccount {
    type Message = pb::AcmeAccount;

    fn wire(&self) -> pb::AcmeAccount {
        pb::AcmeAccount { thumbprint: self.thumbprint.clone(), sealed: self.sealed.to_vec() }
    }
}

pub(super) fn set_issuer(message: pb::SetIssuer) -> Result<Command, Malformed> {
    let Certificates { issuer, external_key, dns_key, .. } = issuer(message)?;
    Ok(Command::SetIssuer { issuer, external_key, dns_key })
}

pub(super) fn schedule_renewal(message: pb::ScheduleRenewal) -> Command {
    Command::ScheduleRenewal { host: message.host, until: time(message.until_ms), at: time(message.at_ms) }
}

pub(super) fn set_account(message: pb::SetAcmeAccount) -> Result<Command, Malformed> {
    let account = account(required(message.account, "account")?);
    Ok(Command::SetAcmeAccount { directory: message.directory, account })
}

fn account(message: pb::AcmeAccount) -> AcmeAccount {
    AcmeAccount { thumbprint: message.thumbprint, sealed: message.sealed.into() }
}

impl Wire for IssuedCertificate {
    type Message = pb::IssuedCertificate;

    fn wire(&self) -> pb::IssuedCertificate {
        pb::IssuedCertificate {
            chain: self.chain.to_string(),
            sealed_key: self.sealed_key.to_vec(),
            from_ms: self.from.0,
            until_ms: self.until.0,
            is_due: self.is_due,
            has_old_key: self.has_old_key,
            is_own: self.is_own,
            is_exposed: self.is_exposed,
            renew_at_ms: self.renew_at.map(|at| at.0),
        }
    }
}

fn issued(message: pb::IssuedCertificate) -> IssuedCertificate {
    IssuedCertificate {
        chain: message.chain.into(),
        sealed_key: message.sealed_key.into(),
        from: time(message.from_ms),
        until: time(message.until_ms),
        is_due: message.is_due,
        has_old_key: message.has_old_key,
        is_own: message.is_own,
        is_exposed: message.is_exposed,
        renew_at: message.renew_at_ms.map(time),
    }
}

impl Wire for OrderFailure {
    type Message = pb::OrderFailure;

    fn wire(&self) -> pb::OrderFailure {
        pb::OrderFailure {
            reason: self.reason.clone(),
            attempts: self.attempts,
            retry_at_ms: self.retry_at.0,
        }
    }
}

fn failure(message: pb::OrderFailure) -> OrderFailure {
    let retry_at = time(message.retry_at_ms);
    OrderFailure { reason: message.reason, attempts: message.attempts, retry_at }
}

impl Wire for FinishedOrder {
    type Message = pb::FinishOrder;

    fn wire(&self) -> pb::FinishOrder {
        let result = match &self.result {
            Ok(issued) => Kind::Issued(issued.wire()),
            Err(failure) => Kind::Failure(failure.wire()),
        };
        pb::FinishOrder { host: self.host.clone(), directory: self.directory.clone(), result: Some(result) }
    }
}

pub(super) fn finished(message: pb::FinishOrder) -> Result<FinishedOrder, Malformed> {
    let result = match required(message.result, "result of an order")? {
        Kind::Issued(message) => Ok(issued(message)),
        Kind::Failure(message) => Err(failure(message)),
    };
    Ok(FinishedOrder { host: message.host, directory: message.directory, result })
}
