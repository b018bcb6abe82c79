//! Selects the next host to get a certificate, and the time for it. Finds websites whose certificates aren't renewed.

use std::collections::BTreeSet;
use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::certificate::{HostCertificate, OrderFailure};
use mill_model::{Issuer, Timestamp, Timings};

/// Endings of names that no public issuer knows (RFC 6761, RFC 8375, and `.internal` by ICANN's resolution 2024.07.29.06).
const PRIVATE: [&str; 11] = [
    "alt",
    "arpa",
    "example",
    "example.com",
    "example.net",
    "example.org",
    "internal",
    "invalid",
    "local",
    "localhost",
    "test",
];

/// Returns the reason for ordering no certificate for a host. `None` if one is ordered.
pub fn exemption(host: &str, issuer: &Issuer) -> Option<&'static str> {
    let is_below =
        |end: &str| host.strip_suffix(end).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if host.starts_with("*.") {
        return Some("a wildcard can't prove itself by HTTP-01");
    }
    let is_private = !host.contains('.') || PRIVATE.into_iter().any(is_below);
    (issuer.is_lets_encrypt() && is_private).then_some("public issuers don't know such names")
}

/// The host whose order is due first, with its time. The past means: now.
pub fn next(cluster: &Cluster) -> Option<(Timestamp, &str)> {
    let certificates = &cluster.certificates;
    ordered_hosts(cluster).into_iter().map(|host| (due(certificates.hosts.get(host)), host)).min()
}

/// The hosts for which certificates are ordered.
fn ordered_hosts(cluster: &Cluster) -> BTreeSet<&str> {
    let routes = cluster.routes().into_iter().filter(|(_, route)| !route.https_off);
    let hosts = routes.map(|(_, route)| route.host.as_str());
    hosts.filter(|host| exemption(host, &cluster.certificates.issuer).is_none()).collect()
}

/// Returns the time at which to order a certificate.
fn due(host: Option<&HostCertificate>) -> Timestamp {
    let Some(host) = host else { return Timestamp(0) };
    let renewal = host.issued.as_ref().filter(|issued| !issued.is_due);
    let renewal = renewal.map_or(Timestamp(0), |issued| renewed_at(issued.from, issued.until));
    renewal.max(host.failure.as_ref().map_or(Timestamp(0), |failure| failure.retry_at))
}

/// Returns the time at which a certificate is replaced: after two thirds of its life, so that an issuer may be away
/// for weeks.
pub fn renewed_at(from: Timestamp, until: Timestamp) -> Timestamp {
    from.after(until.since(from) * 2 / 3)
}

/// A website without a valid certificate, or with one that isn't renewed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateProblem<'a> {
    pub host: &'a str,
    /// End of the present certificate. `None`: there is none.
    pub until: Option<Timestamp>,
    /// Reason for the last failed order.
    pub reason: Option<&'a str>,
}

/// Returns the websites without a valid certificate, and those whose certificate should have been renewed by now.
pub fn problems(cluster: &Cluster, now: Timestamp) -> Vec<CertificateProblem<'_>> {
    let certificates = &cluster.certificates;
    let judge = |host| {
        let known = certificates.hosts.get(host)?;
        let (issued, failure) = (known.issued.as_ref(), known.failure.as_ref());
        let is_missing = match issued {
            Some(issued) if now >= issued.until => true,
            Some(issued) => {
                failure.is_some() && (issued.is_due || now >= renewed_at(issued.from, issued.until))
            }
            None => failure.is_some(),
        };
        let reason = failure.map(|failure| failure.reason.as_str());
        is_missing.then(|| CertificateProblem { host, until: issued.map(|issued| issued.until), reason })
    };
    ordered_hosts(cluster).into_iter().filter_map(judge).collect()
}

/// Returns the record of a failed order.
pub fn failure(
    cluster: &Cluster,
    host: &str,
    reason: String,
    now: Timestamp,
    timings: &Timings,
) -> OrderFailure {
    let before = cluster.certificates.hosts.get(host).and_then(|host| host.failure.as_ref());
    let attempts = before.map_or(0, |failure| failure.attempts).saturating_add(1);
    OrderFailure { reason, attempts, retry_at: now.after(pause(attempts, timings)) }
}

fn pause(attempts: u32, timings: &Timings) -> Duration {
    let at = usize::try_from(attempts).unwrap_or(usize::MAX).saturating_sub(1);
    let [.., longest] = timings.certificate_retries;
    timings.certificate_retries.get(at).copied().unwrap_or(longest)
}

#[cfg(test)]
mod tests {
    use mill_fsm::certificate::{FinishedOrder, IssuedCertificate};
    use mill_fsm::{Command, DeployKind};
    use mill_model::spec::Route;

    use super::*;
    use crate::leader::tests::{World, project, service};

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn names_that_no_issuer_can_check_are_exempt() {
        let public = Issuer::default();
        let own = Issuer { directory: "https://ca.shop.internal/acme".to_owned(), ..Issuer::default() };
        for (host, by_public, by_own) in [
            ("shop.com", false, false),
            ("latest.com", false, false),
            ("shop.example.com", true, false),
            ("example", true, false),
            ("shop.localhost", true, false),
            ("*.shop.com", true, true),
        ] {
            let exempt = [&public, &own].map(|issuer| exemption(host, issuer).is_some());
            assert_eq!(exempt, [by_public, by_own], "{host}");
        }
    }

    #[test]
    fn certificates_are_renewed_at_two_thirds_and_failures_wait_longer_each_time() {
        let mut world = World::new();
        let mut web = service("web", "v1", 1, &[]);
        let route = |host: &str| Route {
            host: host.to_owned(),
            path: "/".to_owned(),
            websocket: false,
            h2c: false,
            https_off: false,
            port: 80.try_into().unwrap(),
        };
        web.routes = vec![Route { https_off: true, ..route("0.com") }, route("a.com"), route("b.com")];
        world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
        assert_eq!(next(&world.cluster), Some((Timestamp(0), "a.com")));

        let timings = Timings::default();
        let now = Timestamp(1000);
        let mut pauses = vec![];
        for _ in 0..7 {
            let failure = failure(&world.cluster, "a.com", "refused".to_owned(), now, &timings);
            pauses.push(failure.retry_at.since(now).as_secs() / 60);
            finish(&mut world, "a.com", Err(failure));
            assert_eq!(next(&world.cluster), Some((Timestamp(0), "b.com")), "the others don't wait for it");
        }
        assert_eq!(pauses, [1, 5, 30, 120, 360, 360, 360]);

        let (from, until) = (Timestamp(0), Timestamp(0).after(90 * DAY));
        let issued = IssuedCertificate {
            chain: "".into(),
            sealed_key: [].into(),
            from,
            until,
            is_due: false,
            has_old_key: false,
        };
        let missing = |world: &World, days: u32| -> Vec<(String, Option<Timestamp>)> {
            let missing = problems(&world.cluster, from.after(days * DAY));
            missing.into_iter().map(|missing| (missing.host.to_owned(), missing.until)).collect()
        };
        assert_eq!(missing(&world, 0), [("a.com".to_owned(), None)], "b.com wasn't tried yet");
        finish(&mut world, "a.com", Ok(issued.clone()));
        finish(&mut world, "b.com", Ok(IssuedCertificate { is_due: true, ..issued.clone() }));
        assert_eq!(next(&world.cluster), Some((Timestamp(0), "b.com")));
        finish(&mut world, "b.com", Ok(issued));
        assert_eq!(next(&world.cluster), Some((from.after(60 * DAY), "a.com")));

        let failed = failure(&world.cluster, "a.com", "refused".to_owned(), now, &timings);
        finish(&mut world, "a.com", Err(failed));
        assert_eq!(missing(&world, 59), [], "there is time left");
        assert_eq!(missing(&world, 60), [("a.com".to_owned(), Some(until))]);
        assert_eq!(missing(&world, 90).len(), 2, "both have expired");
    }

    fn finish(world: &mut World, host: &str, result: Result<IssuedCertificate, OrderFailure>) {
        let directory = Issuer::LETS_ENCRYPT.to_owned();
        let order = FinishedOrder { host: host.to_owned(), directory, result };
        world.apply(Command::FinishOrder(order)).unwrap();
    }
}
