//! Selects the next host to get a certificate, and the time for it. Finds websites whose certificates aren't renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mill_fsm::Cluster;
use mill_fsm::certificate::{HostCertificate, IssuedCertificate, OrderFailure};
use mill_fsm::level::CERTIFICATE_SOURCES;
use mill_model::route::{ANY_HOST, Route};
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
    if host == ANY_HOST {
        return Some("a certificate needs a host name");
    }
    if host.starts_with("*.") && !issuer.can_order_wildcards() {
        return Some("a wildcard needs a DNS challenge: `mill cert issuer --dns-provider`");
    }
    let is_private = !host.contains('.') || PRIVATE.into_iter().any(is_below);
    (issuer.is_lets_encrypt() && is_private)
        .then_some("public CAs don't issue certificates for private names")
}

/// The host whose order is due first, with its time. The past means: now.
pub fn next(cluster: &Cluster) -> Option<(Timestamp, String)> {
    ordered_hosts(cluster).into_iter().map(|host| (due(cluster.certificates.hosts.get(&host)), host)).min()
}

/// The hosts and wildcards for which certificates are ordered.
fn ordered_hosts(cluster: &Cluster) -> BTreeSet<String> {
    let certificates = &cluster.certificates;
    let mut names = BTreeSet::new();
    for (service, Route { host, https_off, .. }) in cluster.routes() {
        let shown = certificates.shown(host);
        if *https_off
            || cluster.is_rehearsal
            || exemption(host, &certificates.issuer).is_some()
            || shown.is_some_and(|(_, issued)| issued.is_own)
        {
            continue;
        }

        // A host renews the certificate that it has, and gets one if the wildcard has none that is valid.
        let wildcard = cluster.shared_wildcard(&service.project, host);
        let has_failed = |name: &String| {
            certificates.hosts.get(name).is_some_and(|known| {
                known.failure.is_some()
                    && known.issued.as_ref().is_none_or(|issued| issued.until <= cluster.time)
            })
        };
        if wildcard.as_ref().is_none_or(has_failed) || shown.is_some_and(|(name, _)| name == host) {
            names.insert(host.clone());
        }
        names.extend(wildcard);
    }
    names
}

/// The certificates whose issuer is asked when it wants them replaced.
pub fn watched(cluster: &Cluster, now: Timestamp) -> Vec<(&str, &IssuedCertificate)> {
    let hosts = ordered_hosts(cluster).into_iter().filter(|_| cluster.level >= CERTIFICATE_SOURCES);
    let issued = hosts.filter_map(|host| cluster.certificates.shown(&host));
    issued.filter(|(_, issued)| !issued.is_due && now < renewed_at(issued)).collect()
}

/// Chooses a time for renewal within the window that an issuer suggests. `chance` spreads clusters over it (RFC 9773 §4.2). `None`:
/// the time that the certificate has stays. A tenth of its life is left in any case, for orders that fail.
pub fn scheduled(
    issued: &IssuedCertificate,
    (start, end): (Timestamp, Timestamp),
    chance: u16,
) -> Option<Timestamp> {
    let latest = issued.from.after(issued.until.since(issued.from) / 10 * 9);
    let (start, end) = (start.min(latest), end.min(latest));
    let is_within = issued.renew_at.is_some_and(|at| (start..=end).contains(&at));
    (start <= end && !is_within)
        .then(|| start.after(end.since(start) / u32::from(u16::MAX) * u32::from(chance)))
}

/// Returns the time at which to order a certificate.
fn due(host: Option<&HostCertificate>) -> Timestamp {
    let Some(host) = host else { return Timestamp(0) };
    let renewal = host.issued.as_ref().filter(|issued| !issued.is_due);
    let renewal = renewal.map_or(Timestamp(0), renewed_at);
    renewal.max(host.failure.as_ref().map_or(Timestamp(0), |failure| failure.retry_at))
}

/// Returns the time at which a certificate is replaced: when its issuer says, else after two thirds of its life, so that an issuer
/// may be away for weeks.
pub fn renewed_at(issued: &IssuedCertificate) -> Timestamp {
    issued.renew_at.unwrap_or_else(|| issued.from.after(issued.until.since(issued.from) * 2 / 3))
}

/// A website without a valid certificate, or with one that isn't renewed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateProblem<'a> {
    pub host: &'a str,
    /// End of the present certificate. `None`: there is none.
    pub until: Option<Timestamp>,
    pub cause: ProblemCause<'a>,
}

/// Reason why a certificate isn't replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemCause<'a> {
    /// The last order failed for this reason. `None`: it is still under way.
    Order(Option<&'a str>),
    /// The operator has added it, and has to add the next.
    Own,
    /// The operator has added it, and a node that was removed knows its key.
    OwnKeyKnown,
}

/// Returns the websites without a valid certificate, and those whose certificate should have been renewed by now.
pub fn problems<'a>(cluster: &'a Cluster, now: Timestamp, timings: &Timings) -> Vec<CertificateProblem<'a>> {
    let certificates = &cluster.certificates;
    let judge = |host: String| {
        let (host, known) = certificates.hosts.get_key_value(&host)?;
        let (issued, failure) = (known.issued.as_ref(), known.failure.as_ref());
        let is_missing = match issued {
            Some(issued) if now >= issued.until => true,
            Some(issued) => failure.is_some() && (issued.is_due || now >= renewed_at(issued)),
            None => failure.is_some(),
        };
        let cause = ProblemCause::Order(failure.map(|failure| failure.reason.as_str()));
        is_missing.then(|| CertificateProblem { host, until: issued.map(|issued| issued.until), cause })
    };
    let shown = cluster.routed_hosts().into_iter().filter_map(|host| certificates.shown(host));
    let own: BTreeMap<&str, &IssuedCertificate> = shown.filter(|(_, issued)| issued.is_own).collect();
    let own = own.into_iter().filter_map(|(host, issued)| {
        let is_ending =
            now >= renewed_at(issued) && issued.until.since(now) <= timings.own_certificate_warning;
        let cause = if issued.is_due { ProblemCause::OwnKeyKnown } else { ProblemCause::Own };
        (is_ending || issued.is_due).then_some(CertificateProblem { host, until: Some(issued.until), cause })
    });
    ordered_hosts(cluster).into_iter().filter_map(judge).chain(own).collect()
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
    use mill_fsm::certificate::{FinishedOrder, OwnCertificate};
    use mill_fsm::{Command, DeployKind};
    use mill_model::compose::{Preview, ProjectOrigin};
    use mill_model::spec::Route;

    use super::*;
    use crate::leader::tests::{World, project, service};

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn names_that_no_issuer_can_check_are_exempt() {
        let public = Issuer::default();
        let (directory, dns_hook) = ("https://ca.shop.internal/acme".to_owned(), Some("/hook".to_owned()));
        let own = Issuer { directory, dns_hook, ..Issuer::default() };
        for (host, by_public, by_own) in [
            ("shop.com", false, false),
            ("latest.com", false, false),
            ("shop.example.com", true, false),
            ("example", true, false),
            ("shop.localhost", true, false),
            ("*.shop.com", true, false),
            ("*", true, true),
        ] {
            let exempt = [&public, &own].map(|issuer| exemption(host, issuer).is_some());
            assert_eq!(exempt, [by_public, by_own], "{host}");
        }
    }

    #[test]
    fn certificates_are_renewed_at_two_thirds_and_failures_wait_longer_each_time() {
        let mut world = World::new();
        let mut web = service("web", "v1", 1, &[]);
        let route = |host: &str| Route::new(host, "/", 80.try_into().unwrap());
        web.routes = vec![Route { https_off: true, ..route("0.com") }, route("a.com"), route("b.com")];
        world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
        assert_eq!(next(&world.cluster), Some((Timestamp(0), "a.com".to_owned())));

        let timings = Timings::default();
        let now = Timestamp(1000);
        let mut pauses = vec![];
        for _ in 0..7 {
            let failure = failure(&world.cluster, "a.com", "refused".to_owned(), now, &timings);
            pauses.push(failure.retry_at.since(now).as_secs() / 60);
            finish(&mut world, "a.com", Err(failure));
            assert_eq!(
                next(&world.cluster),
                Some((Timestamp(0), "b.com".to_owned())),
                "the others don't wait for it"
            );
        }
        assert_eq!(pauses, [1, 5, 30, 120, 360, 360, 360]);

        let (from, until) = (Timestamp(0), Timestamp(0).after(90 * DAY));
        let issued = IssuedCertificate::new("".into(), [].into(), from, until);
        let missing = |world: &World, days: u32| -> Vec<(String, Option<Timestamp>)> {
            let missing = problems(&world.cluster, from.after(days * DAY), &timings);
            missing.into_iter().map(|missing| (missing.host.to_owned(), missing.until)).collect()
        };
        assert_eq!(missing(&world, 0), [("a.com".to_owned(), None)], "b.com wasn't tried yet");
        finish(&mut world, "a.com", Ok(issued.clone()));
        finish(&mut world, "b.com", Ok(IssuedCertificate { is_due: true, ..issued.clone() }));
        assert_eq!(next(&world.cluster), Some((Timestamp(0), "b.com".to_owned())));
        finish(&mut world, "b.com", Ok(issued));
        assert_eq!(next(&world.cluster), Some((from.after(60 * DAY), "a.com".to_owned())));

        let failed = failure(&world.cluster, "a.com", "refused".to_owned(), now, &timings);
        finish(&mut world, "a.com", Err(failed));
        assert_eq!(missing(&world, 59), [], "there is time left");
        assert_eq!(missing(&world, 60), [("a.com".to_owned(), Some(until))]);
        assert_eq!(missing(&world, 90).len(), 2, "both have expired");
    }

    #[test]
    fn renewal_follows_the_window_of_the_issuer_and_leaves_time_for_failures() {
        let day = |number: u32| Timestamp(0).after(number * DAY);
        let mut issued = IssuedCertificate::new("".into(), [].into(), day(0), day(100));
        assert_eq!(scheduled(&issued, (day(50), day(52)), 0), Some(day(50)));
        assert_eq!(scheduled(&issued, (day(99), day(200)), 7), Some(day(90)));
        assert_eq!(scheduled(&issued, (day(52), day(50)), 0), None);
        issued.renew_at = scheduled(&issued, (day(50), day(52)), u16::MAX / 2);
        assert!((day(50)..day(52)).contains(&renewed_at(&issued)) && renewed_at(&issued) > day(50));
        assert_eq!(scheduled(&issued, (day(50), day(52)), 0), None, "the same window moves nothing");
        assert_eq!(scheduled(&issued, (day(1), day(2)), 0), Some(day(1)), "it is about to be revoked");
    }

    #[test]
    fn certificate_of_the_operator_is_not_ordered_and_its_end_is_announced() {
        let mut world = World::new();
        let mut web = service("web", "v1", 1, &[]);
        web.routes =
            ["a.shop.com", "b.shop.com"].map(|host| Route::new(host, "/", 80.try_into().unwrap())).into();
        world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
        let (from, keys) = (Timestamp(0), [("*.shop.com".to_owned(), [].into())].into());
        let own = OwnCertificate { chain: "".into(), from, until: from.after(365 * DAY), keys };
        world.apply(Command::AddCertificate(own)).unwrap();
        assert_eq!(next(&world.cluster), None);
        let told = |days: u32| -> Vec<_> {
            let problems = problems(&world.cluster, from.after(days * DAY), &Timings::default());
            problems.iter().map(|problem| (problem.host, problem.cause)).collect()
        };
        assert_eq!(told(334), []);
        assert_eq!(told(335), [("*.shop.com", ProblemCause::Own)]);
    }

    #[test]
    fn preview_renews_a_wildcard_and_orders_its_own_only_while_that_is_missing() {
        let mut world = World::new();
        let issuer = Issuer { dns_hook: Some("/hook".to_owned()), ..Issuer::default() };
        world.apply(Command::SetIssuer { issuer, external_key: None, dns_key: None }).unwrap();
        let mut web = service("web", "v1", 1, &[]);
        web.routes = vec![Route::new("pr-1.shop.com", "/", 80.try_into().unwrap())];
        let preview = project("shop-pr-1", vec![web], vec![]);
        world.begin(&preview, DeployKind::Deploy);
        let origin = ProjectOrigin { preview: Some(Preview::default()), ..ProjectOrigin::default() };
        world.apply(Command::SetOrigin(preview.name.clone(), origin)).unwrap();
        assert_eq!(Vec::from_iter(ordered_hosts(&world.cluster)), ["*.shop.com"]);

        let from = world.cluster.time;
        let failed = failure(&world.cluster, "*.shop.com", "refused".to_owned(), from, &Timings::default());
        finish(&mut world, "*.shop.com", Err(failed));
        assert_eq!(next(&world.cluster), Some((Timestamp(0), "pr-1.shop.com".to_owned())));

        let issued = IssuedCertificate::new("".into(), [].into(), from, from.after(90 * DAY));
        finish(&mut world, "*.shop.com", Ok(issued));
        assert_eq!(next(&world.cluster), Some((from.after(60 * DAY), "*.shop.com".to_owned())));
    }

    fn finish(world: &mut World, host: &str, result: Result<IssuedCertificate, OrderFailure>) {
        let directory = Issuer::LETS_ENCRYPT.to_owned();
        let order = FinishedOrder { host: host.to_owned(), directory, result };
        world.apply(Command::FinishOrder(order)).unwrap();
    }
}
