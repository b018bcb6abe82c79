//! The sources of the hosts' certificates: the ACME server, and certificates that the operator adds.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Uri;
use mill_actors::credentials::dns_access;
use mill_api::endpoint::EmptyAnswer;
use mill_api::routes::{self, AddCertificate, DnsAccount, ExternalAccount, OwnCertificate, SetIssuer};
use mill_api::{ApiError, Code};
use mill_drivers_network::dns_provider::{DnsAccess, check_dns_key};
use mill_drivers_network::ingress::{CheckedCertificate, label};
use mill_drivers_pki::seal::Seal;
use mill_drivers_system::error_chain;
use mill_fsm::certificate::{self, ExternalKey};
use mill_fsm::{Cluster, Command};
use mill_model::limits::{ISSUER_CA_BYTES_MAX, NAME_LENGTH_MAX, PATH_BYTES_MAX};
use mill_model::route::wildcard_above;
use mill_model::{Issuer, SecretBox};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(routes::CERTIFICATES, list)
        .serve(routes::ADD_CERTIFICATE, add)
        .serve(routes::REMOVE_CERTIFICATE, remove)
        .serve(routes::ISSUER, issuer)
        .serve(routes::SET_ISSUER, set_issuer);
}

async fn list(Call { cluster, .. }: Call) -> Answer<Vec<OwnCertificate>> {
    let certificates = &cluster.certificates;
    let used: BTreeSet<&str> =
        cluster.routed_hosts().into_iter().filter_map(|host| Some(certificates.shown(host)?.0)).collect();
    let own = certificates.hosts.iter().filter_map(|(host, known)| {
        let until = known.issued.as_ref().filter(|issued| issued.is_own)?.until;
        Some(OwnCertificate { host: host.clone(), until, is_used: used.contains(host.as_str()) })
    });
    Ok(own.collect())
}

async fn add(
    Call { server, caller, .. }: Call,
    AddCertificate { chain, key }: AddCertificate,
) -> Answer<Vec<OwnCertificate>> {
    let unusable =
        |why: String| ApiError::new(Code::BadRequest, "the certificate can't be used").because(why);
    let checked = CheckedCertificate::read(&chain, &key).map_err(|error| {
        unusable(error.to_string()).hint("use the same files as for nginx: the certificate chain and its key")
    })?;
    let (from, until, key) =
        (checked.validity.from, checked.validity.until, SecretBox::new(key.into_bytes()));
    if !(from..until).contains(&server.now()) {
        let why = format!("it is valid from {from} until {until}");
        return Err(unusable(why).hint("is it the right file, and is this node's clock right?"));
    }
    let cluster = server.cluster();
    let routed = cluster.routed_hosts();
    let is_used =
        |name: &String| routed.iter().any(|host| host == name || wildcard_above(host).as_ref() == Some(name));
    let told: Vec<_> = checked
        .hosts
        .iter()
        .map(|host| OwnCertificate { host: host.clone(), until, is_used: is_used(host) })
        .collect();
    let (caller, chain) = (caller.answering(&told), Arc::<str>::from(checked.chain));
    let command = || {
        let sealed = |host: &String| Ok((host.clone(), seal(&*server.backend.drivers().seal, host, &key)?));
        let keys = checked.hosts.iter().map(sealed).collect::<Result<_, ApiError>>()?;
        Ok(Command::AddCertificate(certificate::OwnCertificate {
            chain: Arc::clone(&chain),
            from,
            until,
            keys,
        }))
    };
    server.propose_sealed(&caller, command).await?;
    let is_shown = |cluster: &Cluster, host| {
        cluster.certificates.shown(host).is_some_and(|(_, shown)| shown.chain == chain)
    };
    server.readable(|cluster| checked.hosts.iter().any(|host| is_shown(cluster, host))).await?;
    Ok(told)
}

async fn remove(Call { server, caller, .. }: Call, host: String) -> Answer<EmptyAnswer> {
    let (caller, host) = (caller.answering(&EmptyAnswer {}), host.to_ascii_lowercase());
    let is_gone = |cluster: &Cluster, _: &_| {
        cluster.certificates.shown(&host).is_none_or(|(name, shown)| name != host || !shown.is_own)
    };
    server.write(&caller, Command::RemoveCertificate { host: host.clone() }, is_gone).await?;
    Ok(EmptyAnswer {})
}

fn seal(seal: &dyn Seal, name: &str, key: &SecretBox<Vec<u8>>) -> Result<Arc<[u8]>, ApiError> {
    seal.seal(&label(name), key).map(Arc::from).map_err(|error| {
        ApiError::new(Code::Unavailable, "the key can't be encrypted")
            .because(error.to_string())
            .hint("check that `keys/cluster.key` in the node's data directory wasn't modified")
    })
}

async fn issuer(Call { cluster, .. }: Call) -> Answer<Issuer> {
    Ok(cluster.certificates.issuer.clone())
}

async fn set_issuer(Call { server, caller, cluster, .. }: Call, issuer: SetIssuer) -> Answer<Issuer> {
    let key = issuer.external_account.as_ref().map(external_key).transpose()?;
    let mut dns_key = issuer.dns_account.as_ref().map(dns_key).transpose()?;
    let mut issuer = Issuer::from(issuer);
    if dns_key.is_none() && !cluster.domains.is_empty() && cluster.certificates.issuer.dns_provider.is_some()
    {
        let kept = provider_of_domains(&cluster, &*server.backend.drivers().seal, &issuer)?;
        issuer.dns_provider = Some(kept.provider);
        dns_key = Some(kept.key);
    }
    check(&issuer)?;
    let caller = caller.answering(&issuer);
    let command = || {
        let sealed = |name, key| {
            seal(&*server.backend.drivers().seal, name, key)
                .map(|sealed| ExternalKey { sealed, has_old_key: false })
        };
        Ok(Command::SetIssuer {
            issuer: issuer.clone(),
            external_key: key.as_ref().map(|key| sealed(ExternalKey::NAME, key)).transpose()?,
            dns_key: dns_key.as_ref().map(|key| sealed(ExternalKey::DNS_NAME, key)).transpose()?,
        })
    };
    server.propose_sealed(&caller, command).await?;
    server.readable(|cluster| cluster.certificates.issuer == issuer).await?;
    Ok(issuer)
}

/// Returns the present DNS provider, which stays for the domains when a new issuer names none.
fn provider_of_domains(cluster: &Cluster, seal: &dyn Seal, new: &Issuer) -> Result<DnsAccess, ApiError> {
    let refused = ApiError::new(Code::Conflict, "the cluster's domains need their DNS provider");
    if new.dns_hook.is_some() {
        return Err(refused
            .because("a DNS hook replaces the provider, and can't update addresses")
            .hint("first give up the names in `mill domain list` with `mill domain remove`"));
    }
    dns_access(cluster, seal).map_err(|error| {
        refused.because(error_chain(&error)).hint("pass `--dns-provider` with its key again")
    })
}

fn dns_key(DnsAccount { provider, key }: &DnsAccount) -> Result<SecretBox<Vec<u8>>, ApiError> {
    let reason = match check_dns_key(provider, key) {
        Ok(()) if key.len() <= PATH_BYTES_MAX => return Ok(SecretBox::new(key.clone().into_bytes())),
        Ok(()) => format!("the key has more than {PATH_BYTES_MAX} bytes"),
        Err(error) => error.to_string(),
    };
    Err(ApiError::new(Code::BadRequest, "the DNS provider can't be used")
        .because(reason)
        .hint("is it the right file?"))
}

/// Operators give the key out in either alphabet of Base64, with or without padding.
fn external_key(ExternalAccount { key_id, key }: &ExternalAccount) -> Result<SecretBox<Vec<u8>>, ApiError> {
    let is_short = |text: &str| (1..=8 * NAME_LENGTH_MAX).contains(&text.len());
    let plain = key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    let key = URL_SAFE_NO_PAD.decode(&plain).ok().filter(|_| is_short(&plain));
    key.filter(|_| is_short(key_id) && key_id.bytes().all(|byte| byte.is_ascii_graphic()))
        .map(SecretBox::new)
        .ok_or_else(|| {
            ApiError::new(Code::BadRequest, "the external account can't be used")
                .because("its key id is one word, and its key is Base64")
                .hint("the operator of the server calls them `kid` and `HMAC key`")
        })
}

fn check(issuer: &Issuer) -> Result<(), ApiError> {
    let bad = |what: &str, why: &str, hint: &str| {
        Err(ApiError::new(Code::BadRequest, format!("the {what} can't be used")).because(why).hint(hint))
    };
    let is_address = issuer.directory.parse::<Uri>().is_ok_and(|uri| {
        uri.scheme_str() == Some("https") && uri.host().is_some_and(|host| !host.is_empty())
    });
    if !is_address {
        let hint = "for example https://acme-staging-v02.api.letsencrypt.org/directory";
        return bad("directory", "it isn't an address that begins with https://", hint);
    }
    if let Some(ca) = &issuer.ca {
        let all = CertificateDer::pem_slice_iter(ca.as_bytes()).collect::<Result<Vec<_>, _>>();
        if ca.len() > ISSUER_CA_BYTES_MAX || !all.is_ok_and(|all| !all.is_empty()) {
            return bad("CA", "it isn't a short file of PEM certificates", "is it the right file?");
        }
    }
    let is_program = |path: &String| {
        path.starts_with('/') && path.len() <= PATH_BYTES_MAX && !path.contains(char::is_control)
    };
    if !issuer.dns_hook.as_ref().is_none_or(is_program) {
        return bad(
            "DNS hook",
            "it isn't an absolute path",
            "name a program that all primaries have, such as /etc/mill/dns-hook",
        );
    }
    let is_contact = |contact: &String| {
        let is_long = contact.len() > 8 * NAME_LENGTH_MAX;
        !is_long
            && contact.split_once('@').is_some_and(|(name, host)| !name.is_empty() && !host.is_empty())
            && !contact.chars().any(|character| character.is_whitespace() || character.is_control())
            && !contact.contains([',', '?', ':'])
    };
    match issuer.contact.as_ref().is_none_or(is_contact) {
        true => Ok(()),
        false => bad("contact", "it isn't an e-mail address", "for example ops@example.com"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn issuer_that_no_order_could_use_is_refused() {
        let default = Issuer::default();
        assert_eq!(check(&default), Ok(()));
        let ca = rcgen::generate_simple_self_signed(["ca.test".to_owned()]).unwrap().cert.pem();
        let all = Issuer { ca: Some(ca), contact: Some("ops@shop.test".to_owned()), ..default.clone() };
        assert_eq!(check(&all), Ok(()));
        for wrong in [
            Issuer { directory: "http://ca.test/".to_owned(), ..default.clone() },
            Issuer { directory: "ca.test".to_owned(), ..default.clone() },
            Issuer { ca: Some("text".to_owned()), ..default.clone() },
            Issuer { contact: Some("mailto:ops@shop.test".to_owned()), ..default.clone() },
            Issuer { dns_hook: Some("hook.sh".to_owned()), ..default.clone() },
            Issuer { contact: Some("ops".to_owned()), ..default },
        ] {
            assert!(check(&wrong).is_err(), "{wrong:?}");
        }
    }
}
