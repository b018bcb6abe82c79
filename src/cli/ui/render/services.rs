//! Prints the table of services, and its summary for `mill status`.

use mill_api::allocs::WorkloadKind;
use mill_api::services::{Service, ServiceState};

use crate::ui::{Align, Colour, Table, Terminal, age, cores, image, memory};

pub(crate) fn colour(state: ServiceState) -> Colour {
    match state {
        ServiceState::Healthy | ServiceState::Done => Colour::Green,
        ServiceState::Deploying | ServiceState::Running => Colour::Cyan,
        ServiceState::Degraded | ServiceState::Waiting => Colour::Yellow,
        ServiceState::Down | ServiceState::Failed => Colour::Red,
        ServiceState::Stopped => Colour::Grey,
    }
}

pub(crate) fn render(services: &[Service], terminal: &Terminal) -> String {
    if services.is_empty() {
        return String::new();
    }
    let mut table = Table::new([
        ("SERVICE", Align::Left),
        ("STATE", Align::Left),
        ("HEALTHY", Align::Right),
        ("RESTARTS", Align::Right),
        ("CPU", Align::Right),
        ("MEMORY", Align::Right),
        ("ADDRESS", Align::Left),
        ("IMAGE", Align::Left),
        ("DEPLOY", Align::Right),
        ("AGE", Align::Left),
        ("REACHED AT", Align::Left),
    ])
    .spare(&["DEPLOY", "ADDRESS", "CPU", "MEMORY", "AGE", "RESTARTS"]);
    for service in services {
        let endpoints = service.endpoints.iter().map(|at| format!("{} → {}", at.port, at.address));
        let routes = service.routes.iter().map(|route| route.trim_end_matches('/').to_owned());
        let reached: Vec<String> = routes.chain(endpoints).collect();
        table
            .row()
            .cell(service.workload.to_string())
            .painted(colour(service.state), service.state.as_str())
            .cell(replicas(service))
            .cell(service.restarts.to_string())
            .cell(service.used.map(|used| cores(used.cpu)).unwrap_or_default())
            .cell(service.used.map(|used| memory(used.memory)).unwrap_or_default())
            .cell(service.address.map(|address| address.to_string()).unwrap_or_default())
            .cell(image(&service.image))
            .cell(format!("#{}", service.deploy))
            .cell(age(service.deployed_at, terminal.now))
            .cell(reached.join(", "));
    }
    table.render(terminal) + &problems(services, terminal)
}

/// The shorter table of `mill status` on a terminal.
pub(crate) fn render_summary(services: &[Service], terminal: &Terminal) -> String {
    let mut table = Table::new([
        ("SERVICE", Align::Left),
        ("STATE", Align::Left),
        ("HEALTHY", Align::Right),
        ("RESTARTS", Align::Right),
        ("MEMORY", Align::Right),
        ("COMMIT", Align::Left),
        ("DEPLOYED", Align::Left),
        ("URL", Align::Left),
    ])
    .spare(&["MEMORY", "RESTARTS", "DEPLOYED"]);
    for service in services {
        // Nodes before Mill 0.3 send no URLs.
        let urls = if service.urls.is_empty() { &service.routes } else { &service.urls };
        let url = match urls.as_slice() {
            [] => String::new(),
            [only] => only.clone(),
            [first, others @ ..] => format!("{first} +{}", others.len()),
        };
        table
            .row()
            .cell(service.workload.to_string())
            .painted(colour(service.state), service.state.as_str())
            .cell(replicas(service))
            .cell(service.restarts.to_string())
            .cell(service.used.map(|used| memory(used.memory)).unwrap_or_default())
            .cell(service.commit.as_ref().map(ToString::to_string).unwrap_or_default())
            .cell(age(service.deployed_at, terminal.now))
            .cell(url);
    }
    table.render(terminal) + &problems(services, terminal)
}

fn replicas(service: &Service) -> String {
    match service.kind {
        WorkloadKind::Service => format!("{} of {}", service.healthy, service.wanted),
        WorkloadKind::Task => "task".to_owned(),
    }
}

fn problems(services: &[Service], terminal: &Terminal) -> String {
    let mut text = String::new();
    for service in services {
        if let Some(problem) = &service.problem {
            let name = service.workload.to_string();
            let line = format!("{name}: {problem} (`mill why {name}`)");
            text.push_str(&terminal.paint(colour(service.state), &line));
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fixtures, golden};

    #[test]
    fn services_show_where_they_are_reached_and_what_ails_them() {
        golden::check("services", &render(&fixtures::services(), &fixtures::terminal()));
        assert_eq!(render(&[], &fixtures::terminal()), "");
    }
}
