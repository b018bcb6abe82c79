//! Lists routes and published ports.

use mill_api::Code;
use mill_api::client::ClientError;
use mill_api::routes::{HostCertificate, HostRoute, RouteTraffic, ServedPort};
use mill_model::traffic::DURATIONS_MS;

use crate::ui::{Align, Colour, Table, Terminal, ahead};

/// A node of an earlier version doesn't know the list, and has nothing for it.
pub(crate) fn or_none<T>(listed: Result<Vec<T>, ClientError>) -> Result<Vec<T>, ClientError> {
    match listed {
        Err(ClientError::Refused(error)) if error.code == Code::NotFound => Ok(vec![]),
        listed => listed,
    }
}

pub(crate) fn list(all: &[HostRoute], terminal: &Terminal) -> String {
    let (left, right) = (|head| (head, Align::Left), |head| (head, Align::Right));
    let mut table = Table::new([
        left("ROUTE"),
        left("SERVICE"),
        right("HEALTHY"),
        left("CERTIFICATE"),
        right("REQ/S"),
        right("ERRORS"),
        right("P99"),
    ]);
    for route in all {
        let row = table.row().cell(format!("{}{}", route.host, route.path));
        match &route.redirect {
            Some(to) => row.cell(format!("to {to}")).cell("-"),
            None if route.in_maintenance => healthy(
                row.painted(Colour::Yellow, format!("{} (maintenance)", route.service)),
                route.healthy,
            ),
            None => healthy(row.cell(route.service.to_string()), route.healthy),
        };
        traffic(row.cell(certificate(&route.certificate, terminal)), &route.last_minute);
    }
    table.render(terminal)
}

pub(crate) fn list_ports(all: &[ServedPort], terminal: &Terminal) -> String {
    let mut table = Table::new([
        ("PORT", Align::Left),
        ("SERVICE", Align::Left),
        ("HEALTHY", Align::Right),
        ("OPEN TO", Align::Left),
    ]);
    for ServedPort { listen, service, healthy: count } in all {
        let networks: Vec<String> = listen.allow_networks.iter().map(ToString::to_string).collect();
        let open = match (listen.only_at(), networks.is_empty()) {
            (Some(address), _) if listen.loopback => address,
            (Some(addresses), true) => format!("all, at {addresses}"),
            (Some(addresses), false) => format!("{}, at {addresses}", networks.join(", ")),
            (None, true) => "all".to_owned(),
            (None, false) => networks.join(", "),
        };
        healthy(table.row().cell(listen.label()).cell(format!("{service}:{}", listen.port)), *count)
            .cell(open);
    }
    table.render(terminal)
}

fn healthy(row: &mut Table, replicas: u32) -> &mut Table {
    match replicas {
        0 => row.painted(Colour::Red, "0"),
        _ => row.cell(replicas.to_string()),
    }
}

/// Rates are rounded up, so that a single request or error shows.
fn traffic(row: &mut Table, minute: &RouteTraffic) {
    if minute.requests == 0 {
        row.cell("0").cell("-").cell("-");
        return;
    }
    let tenths = |tenths: u64| format!("{}.{}", tenths / 10, tenths % 10);
    row.cell(tenths((minute.requests * 10).div_ceil(60)));
    match (minute.errors * 1000).div_ceil(minute.requests) {
        0 => row.cell("0"),
        errors => row.painted(Colour::Red, format!("{}%", tenths(errors))),
    };
    let [.., longest] = DURATIONS_MS;
    row.cell(minute.p99_ms().map_or_else(|| format!(">{longest}ms"), |ms| format!("<{ms}ms")));
}

/// A certificate in a few words: `mill cert list` says more.
fn certificate(certificate: &HostCertificate, terminal: &Terminal) -> String {
    match certificate {
        HostCertificate { until: Some(until), .. } if *until > terminal.now => {
            format!("ends {}", ahead(*until, terminal.now))
        }
        HostCertificate { is_own: true, .. } => "has ended".to_owned(),
        HostCertificate { exemption: Some(_), .. } => "self-signed".to_owned(),
        HostCertificate { failure: Some(_), .. } => "self-signed; the order failed".to_owned(),
        _ => "being ordered".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn routes_are_listed_with_their_services() {
        let terminal = fixtures::terminal();
        let text = list(&fixtures::routes(), &terminal) + &list_ports(&fixtures::ports(), &terminal);
        golden::check("routes", &text);
    }
}
