//! Lists the credentials that expire and that Mill can't renew, and warns of each in time.
//!
//! A website's certificate has its own problem, which also covers a failed renewal (`mill_control::certificates`).

use std::collections::BTreeMap;
use std::time::Duration;

use mill_api::status::Alarm;
use mill_drivers_pki::certificates::Validity;
use mill_fsm::{Cluster, Token};
use mill_model::Timestamp;
use mill_views::warnings::Warning;

/// A month covers a holiday.
const NOTICE: Duration = Duration::from_secs(30 * 24 * 3600);

/// Viewers see these warnings too, so they name no token.
pub fn warnings(cluster: &Cluster, now: Timestamp) -> Vec<Warning> {
    let is_near = |end: Timestamp, notice| now < end && end.since(now) <= notice;
    let mut all = vec![];

    if let Ok(ca) = Validity::of_pem(&cluster.ca_certificate)
        && ca.until.since(now) <= NOTICE
    {
        all.push(Warning::new(Alarm::CaExpires, &"cluster", format!(" at {}", ca.until)));
    }

    let mut by_old_ca: BTreeMap<Timestamp, Vec<String>> = BTreeMap::new();
    let mut tokens: Vec<&Token> = cluster.tokens.values().collect();
    tokens.sort_by_key(|token| token.id);
    for token in tokens {
        if let Some(end) =
            end_of_ca(cluster, token).filter(|end| is_near(*end, NOTICE) && !token.is_expired(*end))
        {
            by_old_ca.entry(end).or_default().push(token.id.to_string());
        }
        let Some(end) = token.expires_at else { continue };
        // A token for a month or less is meant to end.
        let life = end.since(token.created_at);
        if life > NOTICE && is_near(end, NOTICE.min(life / 3)) {
            all.push(Warning::new(
                Alarm::TokenExpires,
                &token.id,
                format!(" at {end}: the one with the ID {}", token.id),
            ));
        }
    }
    for (end, ids) in by_old_ca {
        let detail = format!(
            " at {end}, with the previous CA that issued it, unless it is used from a context before then (ID {})",
            ids.join(", ")
        );
        all.push(Warning::new(Alarm::TokenExpires, &format!("CA until {end}"), detail));
    }

    let expiring = cluster.registries.iter().filter(|(_, login)| login.expires_soon(now));
    for (host, at) in expiring.filter_map(|(host, login)| Some((host, login.expires_at()?))) {
        let detail = format!(" at {at}: images of {host} can't be pulled then");
        all.push(Warning::new(Alarm::PasswordExpires, host, detail));
    }
    all
}

/// Returns the end of the CA that a token was made with. `None` if that is the current one.
pub fn end_of_ca(cluster: &Cluster, token: &Token) -> Option<Timestamp> {
    let made_at = |certificate: &str| Some(Validity::of_pem(certificate).ok()?.made_at());
    let replaced_at = made_at(&cluster.ca_certificate)?;
    if replaced_at <= token.created_at {
        return None;
    }

    let earlier = cluster.retiring_cas.iter().filter_map(|old| Some((made_at(&old.certificate)?, old.until)));
    let own = earlier.filter(|(made_at, _)| *made_at <= token.created_at).max();
    // The state has dropped a CA that had ended before the last rotation.
    Some(own.map_or(replaced_at, |(_, until)| until))
}
