//! Tests that each mistake is named with its place and a way out.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use mill_config::{Code, RenderOptions, Severity};

use super::{Project, golden};

fn mistakes() -> Vec<Project> {
    let bomb: String =
        (1..12).map(|n| format!("x-{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(9))).collect();
    let doubling: String = (1..60).map(|n| format!("A{n}=$A{0}$A{0}\n", n - 1)).collect();
    vec![
        Project::new("services:\n\tweb: {}"),
        Project::new("services:\n  web:\n    image: a\n   user: b"),
        Project::new("web:\n  image: nginx\n"),
        Project::new("- a"),
        Project::new(""),
        Project::new(&format!("{}{}", "[".repeat(40), "]".repeat(40))),
        Project::new(&format!("x-0: &a0 a\n{bomb}")),
        Project::new("x-a: &a [*a]"),
        Project::new("").file("compose.yaml", b"name: caf\xe9"),
        Project::new("").file("compose.yaml", vec![b'#'; 2 << 20]),
        Project::new("include: [b.yaml]").file("b.yaml", "include: [compose.yaml]"),
        Project::new("include: ['https://example.com/c.yaml']"),
        Project::web("extends: web"),
        Project::web("extends: wbe"),
        Project::web("").file(".env", format!("A0=a\n{doubling}")),
        Project::web("").file(".env", "A=1\nmy password!=hunter2\nB=\"hunter2"),
        Project::web("env_file: none.env"),
        Project::web("build: app"),
        Project::web(
            "enviroment: []\nimage: again\nhealthcheck: {restart: always, interval: 5}\nmem_limit: lots\ntty: maybe",
        ),
        Project::web(
            "environment:\n  - A: b\n  - B=${C:?the shop needs it}\n  - D=${E\n  - F=${G}$H\ncommand: a 'b",
        ),
        Project::web(
            "ports: ['80:x', {published: 80}, '10.0.0.1:81:81']\nvolumes: ['a:b:c:d', 'data:/a', 'C:\\a:/b']\nrestart: often",
        ),
        Project::web("depends_on: [wbe, debug]\nnetworks: [none]")
            .file("compose.override.yaml", "services:\n  debug: {profiles: [dev]}"),
        Project::web(
            "pid: service:db\nnetwork_mode: container:db\nvolumes: [/var/run/docker.sock:/s, ./data:/d]\ndevices: [/dev/a:/dev/b]\nx-mill: {rout: a}",
        ),
        Project::web("secrets: [s]").file("compose.override.yaml", "secrets: {s: {file: none}}"),
        Project::web("depends_on: [web]\nworking_dir: app\nports: [4400:80]\nx-mill: {replicas: many}"),
        Project::web(
            "dns: 1.1.1.1\nprivileged: true\nenvironment: {MODE: 0440}\nlabels: ['traefik.x.rule=Host(`a.test`)']\nports: [443:443]\ncommand: a && b",
        ).file("compose.override.yaml", "x-mill: {network: mapped}"),
        Project::web("networks: [a]").file(
            "compose.override.yaml",
            "services:\n  db: {image: b, dns: a}\n  c: {image: b, dns: a}\nnetworks: {a: }\nx-mill: {network: mapped}",
        ),
    ]
}

#[test]
fn each_mistake_is_drawn_with_its_line_and_a_way_out() {
    let (mut drawn, mut codes) = (String::new(), BTreeSet::new());
    for project in mistakes() {
        let findings = project.findings();
        assert!(
            findings.diagnostics.list.iter().all(|complaint| complaint.hint.is_some()),
            "{}",
            findings.diagnostics
        );
        codes.extend(findings.diagnostics.list.iter().map(|complaint| complaint.code));
        let text_of = |file: &str| findings.texts.get(file).map_or("", String::as_str);
        let _ = writeln!(drawn, "{}────", findings.diagnostics.render_in(&text_of, RenderOptions::default()));
    }
    assert!(!drawn.contains("hunter2"), "no line of a file of variables is shown");
    golden("golden/complaints.txt", &drawn);
    let unseen: Vec<&Code> =
        Code::ALL.iter().filter(|code| **code >= Code::BadYaml && !codes.contains(code)).collect();
    assert!(unseen.is_empty(), "no mistake leads to {unseen:?}");
}

#[test]
fn harmless_keys_and_values_cause_no_complaint() {
    let keys = "privileged: false\nruntime: runc\nipc: private\ndns: []\nlogging: {driver: json-file}\nstdin_open: true\nx-note: 1\nnetworks: [default]";
    let findings = Project::web(keys)
        .file("compose.override.yaml", "version: '3'\nvolumes: {unused: {driver: other}}")
        .findings();
    assert_eq!(findings.diagnostics.list, []);
}

#[test]
fn auto_update_that_is_ambiguous_or_impossible_is_refused() {
    let pinned = format!("image: 'app:v1@sha256:{}'", "a".repeat(64));
    for (source, setting, error) in [
        ("image: app", "{notify: {}, deploy: {}}", "takes only one value"),
        (pinned.as_str(), "deploy", "can't be updated automatically"),
        ("build: .", "notify", "can't be updated automatically"),
    ] {
        let file = format!("services:\n  app: {{{source}, x-mill: {{auto-update: {setting}}}}}");
        let project =
            Project::web("").file("compose.override.yaml", &file).file("Dockerfile", "FROM scratch");
        let errors = project.findings().diagnostics.to_string();
        assert!(errors.contains(error), "{file}: {errors}");
    }
}

#[test]
fn misplaced_setting_is_sent_to_x_mill() {
    let at_the_top = Project::web("").file("compose.override.yaml", "availability: high");
    for project in [at_the_top, Project::web("auto-update: notify")] {
        let hint = project.findings().diagnostics.list.remove(0).hint.unwrap();
        assert!(hint.contains("under `x-mill:`"), "{hint}");
    }
}

#[test]
fn errors_are_bounded_and_counted() {
    let keys: String = (0..500).map(|number| format!("key{number}: 1\n")).collect();
    let complaints = Project::web(&keys).findings().diagnostics;
    let errors = complaints.list.iter().filter(|complaint| complaint.severity == Severity::Error);
    assert_eq!((errors.count(), complaints.omitted), (100, 400));
}
