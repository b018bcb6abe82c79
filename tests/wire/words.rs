//! Words that travel or are kept as JSON: a field that is added later needs a default.

use std::fs;
use std::sync::Arc;

use mill_alloc::ports::PortPoolExhausted;
use mill_alloc::record::{Record, StopCause};
use mill_alloc::{Assignment, Kind, LastReported};
use mill_api::join::{Admitted, JoinRequest};
use mill_api::secrets::Value as Secret;
use mill_control::dispatch::{Ack, Batch, Inventory, InventoryEntry, NodeEvent, Order, Outcome, Refusal};
use mill_control::prefetch::{PrefetchState, PrefetchStatus};
use mill_fsm::level::LEVEL;
use mill_model::ports::{MappedPort, Port, Protocol};
use mill_model::{
    AllocId, AllocStatus, DeployId, Ended, ExecError, ExecErrorKind, Failure, ImageRef, Incarnation,
    MeshPeer, MeshPublicKey, NodeId, Phase, Pin, ProjectSpec, Resources, Roles, SecretBox, SpecHash, Term,
    Timestamp, Workload,
};
use mill_scheduler::ReplicaFailure;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::golden;

/// Everything that a project can have.
fn everything() -> ProjectSpec {
    let text = include_bytes!("../../config-examples/full.kdl");
    mill_config::parse_bytes("full.kdl", text, None).unwrap().spec
}

fn alloc() -> AllocId {
    "web-7k2f".parse().unwrap()
}

fn workload() -> Workload {
    Workload { project: "full".parse().unwrap(), name: "web".parse().unwrap() }
}

fn assignments() -> [Arc<Assignment>; 2] {
    let spec = everything();
    let (service, task) = (spec.services[0].clone(), spec.tasks[0].clone());
    let assigned = |kind, mut container: mill_model::ContainerSpec| {
        container.pins = vec![Pin { secret: "full/key".parse().unwrap(), version: 3 }];
        Arc::new(Assignment {
            alloc: alloc(),
            workload: workload(),
            index: 1,
            kind,
            hash: SpecHash([7; 32]),
            container,
            deploy: DeployId(4),
            is_alone: false,
            first_request: Some(mill_alloc::FirstRequest {
                port: 80.try_into().unwrap(),
                host: Some("shop.example.com".to_owned()),
                path: "/".to_owned(),
            }),
            failures: 2,
            address: None,
            container_address: None,
            network_of: None,
            devices: Default::default(),
            may_end: false,
            stamps: [("uploads".parse().unwrap(), Timestamp(5))].into(),
            layer_of: None,
            seeded_from: None,
        })
    };
    [
        assigned(Kind::Service { health: service.health }, service.container),
        assigned(Kind::Task { timeout: task.timeout }, task.container),
    ]
}

fn failures() -> Vec<Failure> {
    let (detail, pin) = ("why".to_owned(), Pin { secret: "full/key".parse().unwrap(), version: 3 });
    vec![
        Failure::Exited { code: 1 },
        Failure::Signalled { signal: 11 },
        Failure::OutOfMemory,
        Failure::NodeOutOfMemory,
        Failure::Unhealthy { last: detail.clone() },
        Failure::TimedOut,
        Failure::NoSuchImage { detail: detail.clone() },
        Failure::PullFailed { detail: detail.clone() },
        Failure::NoSuchCommand { command: detail.clone(), reason: None },
        Failure::NoSuchCommand {
            command: detail.clone(),
            reason: Some(Box::new(ExecError { kind: ExecErrorKind::Capability, detail: detail.clone() })),
        },
        Failure::NoSuchUser { user: detail.clone() },
        Failure::PortTaken { port: 80, holder: detail.clone() },
        Failure::SecretUnavailable { secret: Box::new(pin), detail: detail.clone() },
        Failure::Runtime { detail },
        Failure::Vanished,
        Failure::NodeRemoved,
        Failure::NodeDown,
    ]
}

fn status(phase: Phase, failure: Option<Failure>) -> AllocStatus {
    let declared =
        Port { name: "http".parse().ok(), number: 80.try_into().unwrap(), protocol: Protocol::Tcp };
    let seen = "[::1]:80".parse().ok();
    AllocStatus {
        id: alloc(),
        incarnation: Incarnation(2),
        revision: 9,
        phase,
        since: Timestamp(5),
        failures: 1,
        given_back: true,
        ports: vec![MappedPort { seen, ..MappedPort::new(declared, 20_000.try_into().unwrap()) }],
        last_end: Some(Ended {
            incarnation: Incarnation(1),
            failure: failure.clone(),
            at: Timestamp(4),
            code: Some(1),
            overdue: true,
        }),
        ailment: failure,
    }
}

fn orders() -> Vec<Order> {
    let (term, heard) = (Term(3), LastReported { incarnation: Incarnation(1), revision: 2 });
    let run = |assignment| Order::Run { term, assignment, heard };
    let image: ImageRef = "r.test/app:v1".parse().unwrap();
    let rest = [
        Order::Stop { term, alloc: alloc(), grace: None },
        Order::Retry { term, alloc: alloc() },
        Order::Forget { term, alloc: alloc() },
        Order::Fetch { term, images: [(image, DeployId(4))].into() },
    ];
    assignments().map(run).into_iter().chain(rest).collect()
}

fn acks() -> Vec<Ack> {
    let refused = [
        Refusal::StaleTerm { given: Term(1), seen: Term(2) },
        Refusal::OtherSpec { runs: SpecHash([1; 32]) },
        Refusal::NoPorts(PortPoolExhausted { held: 5, size: 5 }),
        Refusal::NotEnded,
    ];
    let outcomes = [Outcome::Accepted, Outcome::Already, Outcome::Unknown];
    let outcomes = outcomes.into_iter().chain(refused.map(Outcome::Refused));
    outcomes.map(|outcome| Ack { alloc: Some(alloc()), outcome }).collect()
}

fn inventory() -> Inventory {
    let (hash, deploy) = (SpecHash([7; 32]), DeployId(4));
    let held = InventoryEntry {
        workload: workload(),
        hash,
        deploy,
        status: status(Phase::Healthy, None),
        stopping: true,
    };
    Inventory { allocs: vec![held], fetches: [("r.test/app:v1".parse().unwrap(), deploy)].into() }
}

fn news() -> Vec<NodeEvent> {
    let phases = Phase::EVERY.iter().map(|phase| status(*phase, None));
    let ends = failures().into_iter().map(|failure| status(Phase::Failed, Some(failure)));
    let failing = ReplicaFailure { failures: 2, last: Failure::Vanished };
    let states = [PrefetchState::UnderWay, PrefetchState::Here, PrefetchState::Failing(failing)];
    let images = states.into_iter().enumerate().map(|(number, state)| {
        (
            format!("r.test/app:v{number}").parse().unwrap(),
            PrefetchStatus { deploy: DeployId(4), state, shortages: vec![] },
        )
    });
    let statuses = phases.chain(ends).collect();
    vec![NodeEvent::Statuses(Batch { sequence: 8, statuses }), NodeEvent::Images(images.collect())]
}

fn records() -> Vec<Record> {
    let endings = [StopCause::Ordered, StopCause::Restart, StopCause::Failed { failure: Failure::TimedOut }];
    let record = |ending| Record {
        assignment: assignments()[1].clone(),
        status: status(Phase::Stopping, None),
        loopback: Some(mill_model::ports::Loopback(7.try_into().unwrap())),
        ending: Some(ending),
        signalled: true,
        grace: None,
        launched: true,
        boot: "first".to_owned(),
        started_at: Some(Timestamp(3)),
        deadline: Some(Timestamp(9)),
        last_phase: Some(Phase::Failed),
        overdue: true,
        oom_kills: 2,
        marked: false,
    };
    endings.map(record).into()
}

fn joins() -> (JoinRequest, Admitted) {
    let (key, endpoint) = (MeshPublicKey::new([3; 32]), [10, 0, 0, 1].into());
    let request = JoinRequest {
        name: "node-2".parse().unwrap(),
        advertise: endpoint,
        capacity: Resources { cpu: mill_model::Millicores(2000), memory: mill_model::Bytes(1 << 30) },
        version: "0.1.0".to_owned(),
        level: 4,
        roles: Roles::Both,
        labels: [("zone".parse().unwrap(), "a".parse().unwrap())].into(),
        mesh_key: key,
        clock: Timestamp(5),
        networks: vec!["10.0.0.0/24".parse().unwrap()],
        tls_key: Some("BA==".to_owned()),
        no_mesh: Some("why".to_owned()),
    };
    let peer = MeshPeer { node: NodeId(1), key, endpoint, address: [10, 99, 0, 1].into() };
    let admitted = Admitted {
        node: NodeId(2),
        name: "node-2".parse().unwrap(),
        cluster: "c".to_owned(),
        mesh: Some("10.99.0.2/16".to_owned()),
        peers: vec![peer],
        ca_certificate: "pem".to_owned(),
        ca_key: Some(Secret::new(SecretBox::new(b"key".to_vec()))),
        certificate: Some("pem".to_owned()),
        cluster_key: Secret::new(SecretBox::new(b"key".to_vec())),
    };
    (request, admitted)
}

fn said<T: Serialize>(kind: &str, words: impl IntoIterator<Item = T>) -> String {
    words.into_iter().map(|word| format!("{kind} {}\n", serde_json::to_string(&word).unwrap())).collect()
}

fn now() -> String {
    let (request, admitted) = joins();
    let records = records().into_iter().map(|record| {
        let bytes = record.encode().unwrap();
        serde_json::from_slice::<Value>(&bytes).unwrap()
    });
    [
        said("order", orders()),
        said("ack", acks()),
        said("inventory", [inventory()]),
        said("news", news()),
        said("record", records),
        said("join", [request]),
        said("admitted", [admitted]),
    ]
    .concat()
}

/// Returns true if `now` contains everything that `then` contained. It may contain more.
fn says(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            then.iter().all(|(name, then)| now.get(name).map_or(then.is_null(), |now| says(now, then)))
        }
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(now, then)| says(now, then))
        }
        _ => now == then,
    }
}

fn means_the_same<T: Serialize + DeserializeOwned>(text: &str) -> bool {
    let read: T = serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}:\n{text}"));
    says(&serde_json::to_value(&read).unwrap(), &serde_json::from_str(text).unwrap())
}

#[test]
fn words_of_every_level_are_understood() {
    let file = |level: u32| golden(&format!("words-{level}.txt"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() && !file(LEVEL).exists() {
        fs::write(file(LEVEL), now()).unwrap();
    }
    assert!(file(LEVEL).exists(), "UPDATE_GOLDEN=1 writes the words of level {LEVEL}");
    for level in (1..=LEVEL).filter(|level| file(*level).exists()) {
        for (number, line) in fs::read_to_string(file(level)).unwrap().lines().enumerate() {
            let (kind, text) = line.split_once(' ').unwrap();
            let same = match kind {
                "order" => means_the_same::<Order>(text),
                "ack" => means_the_same::<Ack>(text),
                "inventory" => means_the_same::<Inventory>(text),
                "news" => means_the_same::<NodeEvent>(text),
                "join" => means_the_same::<JoinRequest>(text),
                "admitted" => means_the_same::<Admitted>(text),
                "record" => {
                    let again = Record::decode(text.as_bytes()).unwrap().encode().unwrap();
                    says(&serde_json::from_slice(&again).unwrap(), &serde_json::from_str(text).unwrap())
                }
                other => panic!("no such word: {other}"),
            };
            assert!(same, "words-{level}.txt, line {}, means something else now", number + 1);
        }
    }
}

#[test]
fn a_word_may_say_more_than_before_but_nothing_else() {
    let then = serde_json::json!({"a": [1, {"b": 2}], "c": null});
    for (now, same) in [
        (serde_json::json!({"a": [1, {"b": 2, "new": 3}], "new": 4}), true),
        (serde_json::json!({"a": [1, {"b": 3}]}), false),
        (serde_json::json!({"a": [1]}), false),
        (serde_json::json!({"c": 5, "a": [1, {"b": 2}]}), false),
    ] {
        assert_eq!(says(&now, &then), same, "{now}");
    }
}
