//! Provides the certificates that this node shows to TLS clients.

use std::time::Duration;

use mill_api::certs::{self, Certificate, Owner, RotateCa, RotatedCa};
use mill_api::trust::{Fingerprint, Trust};
use mill_api::{ApiError, Code};
use mill_drivers_pki::certificates::Validity;
use mill_fsm::{Command, KeyRotation};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::router::{Answer, Call, Router};

pub(crate) fn serve(router: &mut Router) {
    router.serve(certs::LIST, list).serve(certs::ROTATE_CA, rotate);
}

async fn list(Call { server, .. }: Call) -> Answer<Vec<Certificate>> {
    let member = server.member.borrow().clone();
    let chain = member.map(|member| member.certificate_chain.clone()).unwrap_or_default();
    // The new CA as an old one signed it is the way between the two, and no CA of its own.
    let cluster = server.cluster();
    let crosses = cluster.retiring_cas.iter().map(|old| CertificateDer::from_pem_slice(old.cross.as_bytes()));
    let crosses: Vec<_> = crosses.filter_map(Result::ok).collect();
    let mut shown = vec![];
    for (index, certificate) in CertificateDer::pem_slice_iter(chain.as_bytes()).enumerate() {
        let certificate = certificate.map_err(|error| unreadable(&error))?;
        if crosses.contains(&certificate) {
            continue;
        }
        let validity = Validity::of(&certificate).map_err(|error| unreadable(&error))?;
        let of = if index == 0 { Owner::Node } else { Owner::Ca };
        shown.push(Certificate {
            of,
            fingerprint: Fingerprint::of(&certificate).to_string(),
            from: validity.from,
            until: validity.until,
            renewed_at: (of == Owner::Node).then(|| validity.renewal()),
        });
    }
    Ok(shown)
}

async fn rotate(Call { server, caller, .. }: Call, RotateCa { keep_ms }: RotateCa) -> Answer<RotatedCa> {
    let keep = keep_ms.map_or(server.timings.ca_kept, Duration::from_millis);
    if keep > server.timings.certificate_life {
        let most = server.timings.certificate_life.as_secs() / 86_400;
        return Err(ApiError::new(Code::BadRequest, "the previous CA can't be trusted for that long")
            .because(format!("it is trusted for at most {most} days"))
            .hint("tokens can be given the new fingerprint in that time: `mill login`"));
    }
    let until = server.now().after(keep);
    let command = server.backend.next_ca(until).await?;
    let certificate = match &command {
        Command::RotateCa { certificate, .. } => certificate.clone(),
        Command::RotateKeys(KeyRotation { ca: Some(ca), .. }) => ca.certificate.clone(),
        _ => return Err(unreadable(&"there is no new CA")),
    };
    let fingerprint = match Trust::from_pem(&certificate) {
        Ok(Trust::Certificate(ca)) => Fingerprint::of(&ca),
        Ok(Trust::Pinned(_)) | Err(_) => return Err(unreadable(&"the new CA's certificate is invalid")),
    };
    let rotated = RotatedCa { fingerprint: fingerprint.to_string(), previous_until: until };
    let caller = caller.answering(&rotated);
    server.write(&caller, command, |cluster, _| cluster.ca_certificate == certificate).await?;
    Ok(rotated)
}

fn unreadable(error: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(Code::Crashed, "the node's certificates can't be read")
        .because(error.to_string())
        .hint("check that the files in `keys/` of its data directory weren't modified")
}
