//! Tests the treatment of Docker's socket, and of host names for other proxies.

use super::Project;

fn with_proxy(keys: &str, choice: &str) -> Project {
    let proxy = "{image: 'traefik:v3', volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']}";
    let file = format!("x-mill: {{docker-socket: {choice}}}\nservices: {{proxy: {proxy}}}");
    Project::web(&format!("depends_on: [proxy]\n{keys}")).file("compose.override.yaml", file)
}

#[test]
fn service_with_the_socket_runs_without_it_or_is_left_out() {
    for (choice, runs) in [("drop-mount", true), ("drop-service", false)] {
        let source = with_proxy("", choice).config().source;
        assert_eq!((source.contains("\"proxy\""), source.contains("docker.sock")), (runs, false), "{source}");
    }
    assert!(with_proxy("", "keep").findings().has_errors());
}

#[test]
fn simple_host_names_become_routes_and_guarded_ones_do_not() {
    let router = |settings: &[&str]| {
        let labels: Vec<String> = settings.iter().map(|it| format!("'traefik.http.{it}'")).collect();
        format!("labels: [{}]", labels.join(", "))
    };
    let host = "routers.a.rule=Host(`a.test`)";
    let plain = "route \"a.test\" websocket=#true https=\"off\"";
    for (keys, expected) in [
        (router(&[host]), vec![plain]),
        (
            router(&[
                "routers.a.rule=Host(`a.test`) && PathPrefix(`/api`)",
                "routers.a.tls=true",
                "services.a.loadbalancer.server.port=81",
            ]),
            vec!["route \"a.test\" path=\"/api\" port=81 websocket=#true"],
        ),
        (
            router(&[
                host,
                "routers.a.middlewares=redirect",
                "routers.b.rule=Host(`a.test`)",
                "routers.b.entrypoints=websecure",
            ]),
            vec!["route \"a.test\" websocket=#true"],
        ),
        (router(&[host, "routers.a.middlewares=auth"]), vec![]),
        (
            router(&[
                host,
                "routers.b.rule=Host(`a.test`) && PathPrefix(`/admin`)",
                "routers.b.middlewares=auth",
            ]),
            vec![],
        ),
        (router(&["routers.a.rule=Host(`a.test`) && ClientIP(`10.0.0.0/8`)"]), vec![]),
        (router(&["routers.a.rule=ClientIP(`10.0.0.0/8`) && (Host(`b.test`) || Host(`a.test`))"]), vec![]),
        (
            router(&[
                "routers.a.rule=(Host(`b.test`) || Host(`a.test`) || Host(`c.test`)) && ClientIP(`10.0.0.1`)",
            ]),
            vec![],
        ),
        ("environment: {VIRTUAL_HOST: a.test}".to_owned(), vec![plain]),
        ("environment: {VIRTUAL_HOST: a.test, NETWORK_ACCESS: internal}".to_owned(), vec![]),
    ] {
        let conversion = with_proxy(&keys, "drop-service").config();
        let routes: Vec<&str> =
            conversion.source.lines().map(str::trim).filter(|line| line.starts_with("route")).collect();
        assert_eq!(routes, expected, "{keys}");
        assert_eq!(conversion.source.contains("isn't served"), expected.is_empty(), "{keys}");
    }
}
