//! Tests the treatment of Docker's socket, and of host names for other proxies.

use super::Project;

const SOCKET: &str = "'/var/run/docker.sock:/var/run/docker.sock:ro'";
const SITE: &str =
    "labels: ['traefik.http.routers.a.rule=Host(`a.test`)', traefik.http.routers.a.entrypoints=web]";

fn traefik() -> String {
    let command = "--providers.docker --entryPoints.web.address=:80 --entryPoints.websecure.address=:443";
    format!("image: 'traefik:v3', command: '{command}', ports: ['80:80', '443:443'], volumes: [{SOCKET}]")
}

fn behind(proxy: &str, keys: &str, choice: &str) -> Project {
    let file = format!("x-mill: {{docker-socket: {choice}}}\nservices: {{proxy: {{{proxy}}}}}");
    Project::web(&format!("depends_on: [proxy]\n{keys}")).file("compose.override.yaml", file)
}

fn with_proxy(keys: &str, choice: &str) -> Project {
    behind(&traefik(), keys, choice)
}

fn is_served(project: &Project) -> bool {
    project.config().source.contains("route \"a.test\"")
}

#[test]
fn site_stays_offline_unless_all_settings_of_its_proxy_are_known() {
    let acme = "--providers.docker --certificatesresolvers.le.acme.storage=/letsencrypt/acme.json";
    let label = |text: &str| format!("labels: [{text}], image:");
    let any_host = "'traefik.http.routers.all.rule=PathPrefix(`/`)', traefik.http.routers.all.middlewares=m";
    for (changes, expected) in [
        (vec![("--providers.docker", acme), ("volumes: [", "volumes: ['./le:/letsencrypt', ")], true),
        (vec![("volumes: [", "volumes: ['./traefik.yml:/traefik.yml', ")], false),
        (vec![("--providers.docker", "--providers.docker --configFile=/a.yml")], false),
        (vec![("--providers.docker", "--providers.docker.exposedByDefault=false")], false),
        (vec![("--providers.docker ", "")], false),
        (vec![("'80:80'", "'127.0.0.1:80:80'")], false),
        (vec![("address=:80", "address=127.0.0.1:80")], false),
        (vec![("image:", "environment: {TRAEFIK_ENTRYPOINTS_WEB_HTTP_MIDDLEWARES: auth}, image:")], false),
        (vec![("image:", "env_file: proxy.env, image:")], false),
        (vec![("image:", &label(any_host))], false),
        (
            vec![(
                "image:",
                &label(&format!("{any_host}, traefik.http.middlewares.m.redirectscheme.scheme=https")),
            )],
            true,
        ),
        (
            vec![(
                "image:",
                &label("'traefik.http.routers.b.rule=Host(`a.test`)', traefik.http.routers.b.middlewares=m"),
            )],
            false,
        ),
    ] {
        let proxy = changes.iter().fold(traefik(), |proxy, (old, new)| proxy.replacen(old, new, 1));
        assert_eq!(is_served(&behind(&proxy, SITE, "drop-service")), expected, "{proxy}");
    }

    for (mount, expected) in [("certs:/etc/nginx/certs", true), ("./vhost:/etc/nginx/vhost.d", false)] {
        let proxy =
            format!("image: nginxproxy/nginx-proxy, ports: ['80:80'], volumes: [{SOCKET}, '{mount}']");
        assert_eq!(
            is_served(&behind(&proxy, "environment: {VIRTUAL_HOST: a.test}", "drop-service")),
            expected,
            "{mount}"
        );
    }
}

#[test]
fn deployed_site_stays_with_a_warning_and_another_projects_proxy_needs_a_request() {
    let mut project = behind(&traefik().replace("'80:80'", "'127.0.0.1:80:80'"), SITE, "drop-service");
    project.request.served_hosts.insert("a.test".to_owned());
    assert!(is_served(&project) && project.config().source.contains("stays open to everyone"));

    assert!(!is_served(&Project::web(SITE)));
    assert!(is_served(&Project::web(SITE).file("compose.override.yaml", "x-mill: {proxy-labels: convert}")));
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
