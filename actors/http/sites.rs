//! Hosts and paths of services, and the ACME server that issues their certificates.

use axum::Json;
use axum::extract::{Extension, State};
use http::Uri;
use mill_api::routes::{HostCertificate, HostRoute, OrderFailure, SetIssuer};
use mill_api::{ApiError, Code};
use mill_control::certificates::{exemption, renewed_at};
use mill_control::ingress;
use mill_control::leader::DownNodes;
use mill_fsm::{Cluster, Command};
use mill_model::Issuer;
use mill_model::limits::{ISSUER_CA_BYTES_MAX, NAME_LENGTH_MAX};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::auth::{Caller, VisibleCluster};
use super::backend::Backend;
use super::body::Body;
use super::reads::JsonResult;
use super::server::Server;
use super::views::count;

pub(super) async fn list<B: Backend>(
    State(server): State<Server<B>>,
    VisibleCluster(cluster): VisibleCluster,
) -> Json<Vec<HostRoute>> {
    Json(routes(&cluster, &server.view(&cluster).down))
}

fn routes(cluster: &Cluster, down: &DownNodes) -> Vec<HostRoute> {
    let mut routes = vec![];
    for (host, entry) in ingress::table(cluster, down).hosts {
        let mut certificate = certificate(cluster, &host);
        if entry.paths.values().all(|path| path.https_off) {
            certificate = HostCertificate {
                until: certificate.until,
                exemption: Some("its routes have `https=\"off\"`".to_owned()),
                ..HostCertificate::default()
            };
        }
        routes.extend(entry.paths.into_iter().map(|(path, found)| HostRoute {
            host: host.clone(),
            path,
            service: found.service.clone(),
            healthy: count(found.replicas.len()),
            certificate: certificate.clone(),
        }));
    }
    routes
}

fn certificate(cluster: &Cluster, host: &str) -> HostCertificate {
    let known = cluster.certificates.hosts.get(host).cloned().unwrap_or_default();
    let issued = known.issued.as_ref();
    HostCertificate {
        until: issued.map(|issued| issued.until),
        renewed_at: issued.map(|issued| renewed_at(issued.from, issued.until)),
        failure: known.failure.map(|failure| OrderFailure {
            reason: failure.reason,
            attempts: failure.attempts,
            retry_at: failure.retry_at,
        }),
        exemption: exemption(host, &cluster.certificates.issuer).map(str::to_owned),
    }
}

pub(super) async fn issuer(VisibleCluster(cluster): VisibleCluster) -> Json<Issuer> {
    Json(cluster.certificates.issuer.clone())
}

pub(super) async fn set_issuer<B: Backend>(
    State(server): State<Server<B>>,
    Extension(caller): Extension<Caller>,
    Body(issuer): Body<SetIssuer>,
) -> JsonResult<Issuer> {
    let issuer = Issuer::from(issuer);
    check(&issuer)?;
    let caller = caller.answering(&issuer);
    let command = Command::SetIssuer(issuer.clone());
    server.write(&caller, command, |cluster, _| cluster.certificates.issuer == issuer).await?;
    Ok(Json(issuer))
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
            Issuer { contact: Some("ops".to_owned()), ..default },
        ] {
            assert!(check(&wrong).is_err(), "{wrong:?}");
        }
    }
}
