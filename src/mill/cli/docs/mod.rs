//! The references in docs/: cli.md, written from the same definitions that read the command line, and api.md, from the
//! table of routes, the codes, and values of each shape.

mod operations;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use mill_api::access::Access;
use mill_api::client::ClientError;
use mill_api::daemon::{Daemon, DaemonState, InitRequest};
use mill_api::deploys::{Action, DeployRequest, RollbackRequest, ScaleRequest};
use mill_api::doctor::{Check, Finding, Report};
use mill_api::join::{JoinCluster, JoinRequest, JoinedCluster};
use mill_api::nodes::{LabelRequest, NodeKnowledge, RemovedNode};
use mill_api::paths::ROUTES;
use mill_api::progress::{Outcome, Progress, Step};
use mill_api::recovery::{Backup, Restoration};
use mill_api::secrets::{Rolled, SecretSet};
use mill_api::tasks::SpawnRequest;
use mill_api::token::{Token, TokenKind};
use mill_api::tokens::CreateToken;
use mill_api::trust::Fingerprint;
use mill_api::{ApiError, Code};
use mill_model::{Labels, MeshPublicKey, NodeId, NodeName, Projects, Role, RoleName, Roles};
use serde_json::{Value, json};

use super::exit::Exit;
use super::{Cli, fixtures, golden};

/// Help texts are wrapped here, whatever the terminal of the test.
const COLUMNS: usize = 100;

fn reference() -> String {
    let mut cli = Cli::command().term_width(COLUMNS);
    cli.build();
    let mut text = String::from(
        "# The command line\n\n<!-- Written by a test from the program's own help: UPDATE_GOLDEN=1 cargo test -p mill. -->\n\n\
         Answers go to stdout, all else to stderr. `--json` makes answers JSON; an error is then an object with\n\
         `error.message`, `error.because`, `error.hint`, `error.exit_code` and, for a bad config file,\n\
         `error.complaints`. Streams (`logs`, `events -f`, a deploy's progress) are an object a line.\n\n",
    );
    write_command(&mut text, &mut cli, "mill", 2);
    text
}

fn write_command(text: &mut String, command: &mut Command, name: &str, depth: usize) {
    let help = command.render_long_help().to_string();
    let help: Vec<&str> = help.lines().map(str::trim_end).collect();
    let _ = writeln!(text, "{} {name}\n\n```text\n{}\n```\n", "#".repeat(depth), help.join("\n").trim_end());
    let visible: Vec<String> = command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
        .map(|sub| sub.get_name().to_owned())
        .collect();
    for sub in visible {
        if let Some(sub_command) = command.find_subcommand_mut(&sub) {
            write_command(text, sub_command, &format!("{name} {sub}"), (depth + 1).min(4));
        }
    }
}

#[test]
fn the_reference_is_what_the_help_says() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/cli.md"));
    golden::check_file(path, &reference());
}

/// A value of each shape that the table of routes names.
fn shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    let first = |list: Value| list.get(0).cloned().unwrap();
    let step = Step::Finished { outcome: Outcome::Succeeded, took_ms: 2700 };
    let progress = Progress { id: 9, at: fixtures::NOW, service: None, alloc: None, step };
    let deploy = DeployRequest {
        source: "service \"web\" { image \"nginx:1.27\"; port 80; }".into(),
        file: "mill.kdl".into(),
        default_project: "shop".parse().unwrap(),
        images: [("web".parse().unwrap(), "nginx:1.28".parse().unwrap())].into(),
        replace: false,
    };
    let daemon = Daemon {
        state: DaemonState::Member,
        node: "node-1".parse().unwrap(),
        version: "0.1.0".into(),
        pid: 708,
        since: fixtures::NOW,
        data_dir: "/var/lib/mill".into(),
        listen: "0.0.0.0:4400".parse().ok(),
        plane_pid: Some(709),
    };
    let report = Report {
        node: "node-1".parse().ok(),
        findings: vec![
            Finding::ok(Check::Kernel, "6.1.0-18-amd64"),
            Finding::warn(Check::Disk, "3G of 20G free at /var/lib/mill", "make room"),
        ],
    };
    let mut shapes = access_shapes();
    shapes.extend(task_shapes());
    shapes.extend(secret_shapes());
    shapes.extend(join_shapes());
    shapes.extend(route_shapes().into_iter().chain(placement_shapes()));
    shapes.extend(recovery_shapes());
    shapes.extend([
        ("DeployRequest", value(serde_json::to_value(deploy))),
        (
            "RollbackRequest",
            value(serde_json::to_value(RollbackRequest { to: Some(mill_model::DeployId(12)) })),
        ),
        ("ScaleRequest", value(serde_json::to_value(ScaleRequest { replicas: 3 }))),
        ("RestartActor", json!({ "path": "daemon/agent/images" })),
        ("SetRegistry", json!({ "host": "registry.example.com:5000", "user": "mill", "password": "…" })),
        ("InitRequest", value(serde_json::to_value(InitRequest::default()))),
        ("Top", value(serde_json::to_value(fixtures::tops().1))),
        ("Status", value(serde_json::to_value(fixtures::status()))),
        ("Node", first(value(serde_json::to_value(fixtures::nodes())))),
        ("LabelRequest", value(serde_json::to_value(label_request()))),
        ("Service", first(value(serde_json::to_value(fixtures::services())))),
        ("Alloc", first(value(serde_json::to_value(fixtures::allocs())))),
        ("Project", value(serde_json::to_value(fixtures::project()))),
        ("HistoryEntry", first(value(serde_json::to_value(fixtures::history())))),
        ("Deploy", value(serde_json::to_value(fixtures::deploy(Action::Deploy)))),
        ("Plan", value(serde_json::to_value(fixtures::plan()))),
        ("Progress", value(serde_json::to_value(progress))),
        ("Why", value(serde_json::to_value(fixtures::why()))),
        ("Inspected", value(serde_json::to_value(fixtures::inspected()))),
        ("ExecAsk", value(serde_json::to_value(fixtures::exec_asks()))),
        ("ExecTold", value(serde_json::to_value(fixtures::exec_told()))),
        ("LogLine", first(value(serde_json::to_value(fixtures::log_lines())))),
        ("Event", first(value(serde_json::to_value(fixtures::events())))),
        ("Volume", first(value(serde_json::to_value(fixtures::volumes())))),
        ("RegistryInfo", first(value(serde_json::to_value(fixtures::registries())))),
        ("Mesh", value(serde_json::to_value(fixtures::mesh()))),
        ("Actors", value(serde_json::to_value(fixtures::actors()))),
        ("Report", value(serde_json::to_value(report))),
        ("Daemon", value(serde_json::to_value(daemon))),
        ("Initialized", value(serde_json::to_value(fixtures::initialized()))),
    ]);
    shapes
}

/// `mill node label node-1 zone=a disk-`
fn label_request() -> LabelRequest {
    let set = fixtures::nodes().remove(0).labels;
    LabelRequest { set, unset: ["disk".parse().unwrap()].into() }
}

/// Those about secrets.
fn secret_shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    let first = |list: Value| list.get(0).cloned().unwrap();
    let secret_set = SecretSet { secret: fixtures::secrets().remove(0), warnings: vec![] };
    let roll = Action::Roll { secret: "shop/db.password".parse().unwrap() };
    let rolled = Rolled { deploys: vec![fixtures::deploy(roll)], refused: vec![] };
    vec![
        ("SetRequest", json!({ "value": { "text": "correct horse" } })),
        ("Secret", first(value(serde_json::to_value(fixtures::secrets())))),
        ("SecretSet", value(serde_json::to_value(secret_set))),
        ("SecretHistory", value(serde_json::to_value(fixtures::secret_history()))),
        ("Value", json!({ "text": "correct horse" })),
        ("Rolled", value(serde_json::to_value(rolled))),
    ]
}

fn placement_shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    vec![
        ("ClusterSettings", value(serde_json::to_value(mill_model::ClusterSettings::default()))),
        ("SettingsChange", json!({ "placement": "pack" })),
        ("Rebalance", value(serde_json::to_value(fixtures::rebalance()))),
    ]
}

/// Those about hosts and their certificates.
fn route_shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    vec![
        ("Issuer", value(serde_json::to_value(mill_model::Issuer::default()))),
        ("SetIssuer", json!({ "directory": mill_model::Issuer::LETS_ENCRYPT, "contact": "ops@example.com" })),
        ("ServedPort", value(serde_json::to_value(fixtures::ports().pop()))),
        (
            "AddCertificate",
            json!({ "chain": "-----BEGIN CERTIFICATE-----…", "key": "-----BEGIN PRIVATE KEY-----…" }),
        ),
        ("OwnCertificate", value(serde_json::to_value(fixtures::own_certificates().pop()))),
        ("DnsAnswer", value(serde_json::to_value(fixtures::dns_answer()))),
        ("HostRoute", value(serde_json::to_value(fixtures::routes().pop()))),
    ]
}

/// Those about machines that join.
fn recovery_shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    let backup = json!({
        "version": Backup::VERSION,
        "cluster": "c1",
        "node": "node-1",
        "made_at": fixtures::NOW,
        "ca_certificate": "-----BEGIN CERTIFICATE-----…",
        "ca_key": { "text": "-----BEGIN PRIVATE KEY-----…" },
        "cluster_key": { "text": "AGE-SECRET-KEY-…" },
        "state": { "base64": "CAcSAmMx" },
    });
    let restored = Restoration {
        node: "node-9".parse().unwrap(),
        url: "https://10.0.0.9:4400".into(),
        removed: fixtures::recovered().away,
    };
    vec![
        ("Quorum", value(serde_json::to_value(fixtures::quorum()))),
        ("Recovery", value(serde_json::to_value(fixtures::recovered()))),
        ("Backup", backup.clone()),
        ("RestoreRequest", json!({ "backup": backup, "name": "node-9" })),
        ("Restoration", value(serde_json::to_value(restored))),
    ]
}

fn join_shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    let (name, advertise) = ("node-2".parse::<NodeName>().unwrap(), "10.0.0.2".parse().unwrap());
    let request = JoinRequest {
        name: name.clone(),
        advertise,
        capacity: fixtures::nodes().remove(0).capacity,
        version: "0.1.0".into(),
        level: 3,
        roles: Roles::default(),
        labels: Labels::new(),
        mesh_key: MeshPublicKey::new([7; 32]),
        clock: fixtures::NOW,
        networks: vec!["10.0.0.0/24".parse().unwrap()],
        tls_key: Some("BHsi…".into()),
        no_mesh: None,
    };
    let asked = JoinCluster {
        at: "10.0.0.1:4400".into(),
        token: Token::new(TokenKind::Join, [2; 20], Fingerprint::of(b"ca")),
        name: Some(name.clone()),
        advertise: Some(advertise),
        roles: Roles::default(),
        labels: Labels::new(),
    };
    let joined = JoinedCluster { node: name, id: NodeId(2), url: "https://10.0.0.2:4400".into(), nodes: 2 };
    let admitted = json!({
        "node": 2,
        "name": "node-2",
        "cluster": "c1",
        "ca_certificate": "-----BEGIN CERTIFICATE-----…",
        "ca_key": { "text": "-----BEGIN PRIVATE KEY-----…" },
        "cluster_key": { "text": "AGE-SECRET-KEY-…" },
    });
    let used = vec!["shop/db.password".parse().unwrap()];
    let tokens_until = Some(fixtures::NOW);
    let knows = Some(NodeKnowledge { secrets: 12, used, replaces_keys: true, tokens_until });
    let removed = RemovedNode { node: fixtures::nodes().remove(0), knows };
    vec![
        ("Member", json!({ "number": 3, "removed": true })),
        ("RemovedNode", value(serde_json::to_value(removed))),
        ("JoinRequest", value(serde_json::to_value(request))),
        ("Admitted", admitted),
        ("JoinCluster", value(serde_json::to_value(asked))),
        ("JoinedCluster", value(serde_json::to_value(joined))),
    ]
}

/// Those about tasks.
fn task_shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    let spawn = SpawnRequest {
        project: "shop".parse().ok(),
        task: "migrate".parse().ok(),
        command: Some(vec!["--to".into(), "v2".into()]),
        env: [("PGPASSWORD".to_owned(), "${secret(db.password)}".to_owned())].into(),
        timeout: Some("10m".into()),
        ..SpawnRequest::default()
    };
    vec![
        ("SpawnRequest", value(serde_json::to_value(spawn))),
        ("SignalRequest", json!({ "signal": "HUP" })),
        ("Task", value(serde_json::to_value(fixtures::tasks().remove(1)))),
    ]
}

/// Those about who may do what.
fn access_shapes() -> Vec<(&'static str, Value)> {
    let value = |value: serde_json::Result<Value>| value.unwrap();
    let first = |list: Value| list.get(0).cloned().unwrap();
    vec![
        (
            "CreateToken",
            value(serde_json::to_value(CreateToken {
                role: RoleName::Deployer,
                projects: Some(["shop".parse().unwrap()].into()),
                name: "ci".parse().ok(),
                expires_in_ms: Some(30 * 86_400_000),
                uses: None,
            })),
        ),
        ("AuditRecord", first(value(serde_json::to_value(fixtures::audit())))),
        ("Whoami", value(serde_json::to_value(fixtures::whoami()))),
        ("TokenInfo", value(serde_json::to_value(fixtures::tokens().remove(1)))),
        ("CreatedToken", value(serde_json::to_value(fixtures::created_token()))),
        ("RotateCa", json!({ "keep_ms": 2_592_000_000_u64 })),
        ("RotatedCa", json!({ "fingerprint": "c0".repeat(32), "previous_until": fixtures::NOW })),
        ("Certificate", first(value(serde_json::to_value(fixtures::certificates())))),
    ]
}

/// The word of a shape within what a route takes or answers.
fn shape_in(text: &str) -> Option<&str> {
    text.split([' ', ';']).find(|word| word.starts_with(char::is_uppercase))
}

fn linked(text: &str) -> String {
    match shape_in(text) {
        Some(shape) => text.replacen(shape, &format!("[{shape}](#{})", shape.to_lowercase()), 1),
        None => text.to_owned(),
    }
}

/// Returns the access level as a short text.
const fn short(access: Access) -> &'static str {
    match access {
        Access::See => "see",
        Access::SeeAll => "see all",
        Access::Deploy => "deploy",
        Access::DeployAll => "deploy all",
        Access::Admin => "admin",
        Access::Join => "join",
        Access::Public => "any client",
        Access::Local => "socket only",
    }
}

const API_INTRODUCTION: &str = "# The HTTP API\n\n<!-- Written by a test from the table of routes: UPDATE_GOLDEN=1 cargo test -p mill docs. -->\n\n\
         A node serves it on its root-only socket `/run/mill/mill.sock`, without a token, and with TLS on port 4400, where\n\
         each request carries `Authorization: Bearer TOKEN`. The certificate is the cluster's own: the token carries the\n\
         fingerprint of the CA that signed it.\n\n\
         JSON throughout. Moments are RFC 3339, durations are milliseconds and say so in their name. Fields are only ever\n\
         added: ignore those that you don't know. A stream is server-sent events, one JSON document in each `data`; it goes\n\
         on where it was cut when asked with `Last-Event-ID`, over restarts of the daemon too, and ends with an event `end`: a\n\
         body that just stops was cut. An event `reset` says that what came after that id is forgotten in part, and from\n\
         where the stream goes on.\n\n\
         `/v1/logs` has the output of programs as text. With `Accept: application/vnd.mill.event-stream` it has their bytes: an\n\
         event then has a field `bytes`, and so many bytes follow the blank line that ends the event. They may hold many lines.\n\n\
         All of this as OpenAPI 3.1, with schemas and the refusals of each route: `GET /v1/openapi.json`.\n\n\
         A write with the header `Idempotency-Key: RANDOM` is done once: the same request with the same key gets the same\n\
         answer within 24 hours, over restarts of the daemon too; another request with it is a `conflict`. A refused write\n\
         may be asked for again. The cluster remembers the last 2,000. `mill` sends one with each write. Starting an actor\n\
         again, running programs in containers, sending them signals and making a cluster aren't remembered.\n\n\
         ```console\n\
         $ curl --unix-socket /run/mill/mill.sock http://mill/v1/services\n\
         $ curl --unix-socket /run/mill/mill.sock -N 'http://mill/v1/logs?name=web&follow=true'\n\
         ```\n\n## Routes\n\n| | | what it does | body or query | answer | who may |\n|---|---|---|---|---|---|\n";

fn api_reference() -> String {
    let mut text = API_INTRODUCTION.to_owned();
    for route in ROUTES {
        let _ = writeln!(
            text,
            "| {} | `{}` | {} | {} | {} | {} |",
            route.method,
            route.path,
            route.does,
            linked(route.takes),
            linked(route.answers),
            short(route.access)
        );
    }
    text.push_str(
        "\n## Roles\n\nWho comes over the socket is root on the node, and may everything. Tokens of the role \
         `join` are for machines that join.\n\n| who may | that is | join | viewer | deployer | deployer of some projects | \
         admin |\n|---|---|---|---|---|---|---|\n",
    );
    for access in Access::ALL {
        let held = Role::Deployer(Projects::Only(std::collections::BTreeSet::new()));
        let may = |role: &Role| match (access, access.admits(role, None), role == &held) {
            (_, false, _) => "no",
            (_, true, false) | (Access::Public, ..) => "yes",
            (Access::See, true, true) => "sees its projects and the nodes",
            (_, true, true) => "its projects",
        };
        let all = Role::Deployer(Projects::All);
        let [join, viewer, deployer, some, admin] =
            [&Role::Join, &Role::Viewer, &all, &held, &Role::Admin].map(may);
        let (word, who) = (short(access), access.who());
        let _ = writeln!(text, "| {word} | {who} | {join} | {viewer} | {deployer} | {some} | {admin} |");
    }
    text.push_str(
        "\n## Refusals\n\nEvery answer that isn't a success has this body: what, and as far as they are known why and what \
         to do.\n\n",
    );
    let refusal = ApiError::new(Code::Conflict, "shop is being deployed").because("#13 is at work");
    write_json(&mut text, &serde_json::to_value(refusal.hint("wait for it, or `--replace` it")).unwrap());
    text.push_str(
        "\nThe last column is how `mill` ends that was refused so.\n\n| `code` | status | | try again | exit code |\n\
         |---|---|---|---|---|\n",
    );
    for code in Code::ALL {
        let exit = Exit::of(&ClientError::Refused(Box::new(ApiError::new(code, ""))));
        let name = serde_json::to_value(code).unwrap();
        let again = if code.is_transient() { "a little later" } else { "" };
        let _ = writeln!(
            text,
            "| `{}` | {} | {} | {again} | {} |",
            name.as_str().unwrap(),
            code.status().as_u16(),
            code.meaning(),
            exit.code()
        );
    }
    text.push_str("\n## Shapes\n\nBy example: each is a value as a server sends it.\n");
    for (name, value) in shapes() {
        let _ = write!(text, "\n### {name}\n\n");
        write_json(&mut text, &value);
    }
    text
}

fn write_json(text: &mut String, value: &Value) {
    let _ = writeln!(text, "```json\n{}\n```", serde_json::to_string_pretty(value).unwrap());
}

#[test]
fn the_api_reference_is_what_is_served() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/api.md"));
    golden::check_file(path, &api_reference());
}

/// Checks that the examples here are the same as in the API's own description.
#[test]
fn the_examples_of_the_api_are_values_of_its_types() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../api/openapi/examples.json"));
    let examples: BTreeMap<&str, Value> = shapes().into_iter().collect();
    golden::check_file(path, &format!("{}\n", serde_json::to_string_pretty(&examples).unwrap()));
}

#[test]
fn every_shape_that_a_route_names_is_shown() {
    let shapes = shapes();
    let known = |shape: &str| shapes.iter().any(|(name, _)| *name == shape);
    for text in ROUTES.iter().flat_map(|route| [route.takes, route.answers]) {
        assert!(shape_in(text).is_none_or(known), "{text}");
    }
    for (name, _) in &shapes {
        let named = |text: &str| shape_in(text) == Some(name);
        assert!(
            ROUTES.iter().any(|route| named(route.takes) || named(route.answers)),
            "{name} is no route's"
        );
    }
}

#[test]
fn every_command_says_what_it_does_and_so_does_every_argument() {
    fn check(command: &Command, name: &str) {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        assert!(!about.is_empty(), "{name} doesn't say what it does");
        assert!(!about.ends_with('.'), "{name}: a heading has no full stop");
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            assert!(argument.get_help().is_some(), "{name}: {} doesn't say what it is", argument.get_id());
        }
        for sub in command.get_subcommands() {
            check(sub, &format!("{name} {}", sub.get_name()));
        }
    }
    Cli::command().debug_assert();
    check(&Cli::command(), "mill");
}

#[test]
fn all_commands_of_this_version_are_there() {
    let command = Cli::command();
    let mut names: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
    names.sort_unstable();
    assert_eq!(
        names.join(" "),
        "actors allocs backup cert clean completions context daemon deploy dev dns doctor drain events exec history init inspect join \
         kill leave login logout logs man mesh node nodes plan plane ps rebalance recover registry remove restart resume rollback routes run scale secret \
         services settings spawn status token top undeploy volume why"
    );
}
