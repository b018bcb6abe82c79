//! Tests the routes that `--domain` adds.

use serde_json::json;

use super::Project;
use crate::{Conversion, DomainRequest};

/// `services` are names with their keys, in YAML's flow style.
fn project(services: &[(&str, &str)], domains: Option<&[&str]>) -> Project {
    let service = |(name, keys): &(&str, &str)| format!("  {name}: {{image: app, {keys}}}\n");
    let mut project =
        Project::new(&format!("services:\n{}", services.iter().map(service).collect::<String>()));
    project.request.domains = domains.map(|all| all.iter().map(|domain| domain.parse().unwrap()).collect());
    project
}

fn deployed_with_domain(project: Project) -> Project {
    let domains = json!([{"host": "a.test", "service": "web"}]);
    let origin = json!({"name": "shop", "directory": "/", "services": [], "volumes": {}, "domains": domains});
    project.deployed(&json!({"origin": origin}))
}

fn exposure(conversion: &Conversion) -> Vec<&str> {
    let lines = conversion.source.lines().map(|line| line.trim().trim_end_matches(" websocket=#true"));
    lines.filter(|line| line.starts_with("route") || line.starts_with("listen")).collect()
}

#[test]
fn domain_goes_to_the_web_service() {
    let db = ("db", "ports: ['5432:5432']");
    for (services, domain, service, port) in [
        (vec![db, ("site", "ports: ['8080:3000']")], "A.test.", "site", 3000),
        (
            vec![("web", "expose: [3000]"), ("proxy", "ports: ['443:443', '80:8080']")],
            "a.test",
            "proxy",
            8080,
        ),
        (vec![("adminer", "ports: ['8080:8080']"), ("web", "expose: [9000/tcp]")], "a.test", "web", 9000),
        (vec![("site", "ports: ['2222:22', '8443:8443', '3000:3000']")], "a.test", "site", 3000),
        (vec![("web", "expose: [80]"), ("my_api", "")], "my_api:81=a.test", "my-api", 81),
    ] {
        let conversion = project(&services, Some(&[domain])).config();
        assert_eq!(conversion.domains[0].service.as_str(), service);
        assert_eq!(exposure(&conversion).last().unwrap(), &format!("route \"a.test\" port={port}"));
    }
}

#[test]
fn route_takes_the_place_of_ports_80_and_443() {
    let conversion = project(&[("web", "ports: ['80:3000', '443:3443']")], Some(&["a.test"])).config();
    assert_eq!(exposure(&conversion), ["route \"a.test\" port=3000"]);
}

#[test]
fn later_deploys_keep_the_domain_until_it_is_replaced_or_removed() {
    for (keys, domains, routes) in [
        ("expose: [81]", None, vec!["route \"a.test\" port=81"]),
        ("expose: [81]", Some(&["b.test"][..]), vec!["route \"b.test\" port=81"]),
        ("expose: [81]", Some(&[]), vec![]),
        ("expose: [81], x-mill: {route: a.test}", None, vec!["route \"a.test\""]),
    ] {
        assert_eq!(exposure(&deployed_with_domain(project(&[("web", keys)], domains)).config()), routes);
    }
    let mut partial = deployed_with_domain(project(&[("web", "expose: [81]"), ("db", "")], None));
    partial.request.services = vec!["db".to_owned()];
    assert_eq!(partial.config().domains.len(), 1);
}

#[test]
fn domain_without_a_clear_service_is_refused() {
    let two = [("one", "expose: [81]"), ("two", "expose: [82]")];
    let mut partial = project(&[("web", "expose: [81]"), ("worker", "")], Some(&["a.test"]));
    partial.request.services = vec!["worker".to_owned()];
    for (project, message) in [
        (project(&two, Some(&["a.test"])), "unclear which service"),
        (partial, "unclear which service"),
        (project(&two, Some(&["three=a.test"])), "isn't a service of this deploy"),
        (deployed_with_domain(project(&two, None)), "no longer in the file"),
    ] {
        let findings = project.findings();
        assert!(findings.has_errors() && findings.diagnostics.to_string().contains(message), "{message}");
    }
    for wrong in
        ["", "https://a.test", "a.test/x", "a.test:80", "10.0.0.1", "=a.test", "web:0=a.test", "bü.test"]
    {
        assert!(wrong.parse::<DomainRequest>().is_err(), "{wrong}");
    }
}
