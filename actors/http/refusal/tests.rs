//! Tests the code and the hint of each refusal.

use std::time::Duration;

use mill_actors::kit::ActorPath;
use mill_fsm::{InvariantViolation, StepState};
use mill_model::{NodeId, Pin, TokenId};

use super::*;

fn every_rejection() -> Vec<(Rejected, Code)> {
    let alloc = || "web-7k2f".parse().unwrap();
    let job = || mill_model::Workload { project: "shop".parse().unwrap(), name: "web".parse().unwrap() };
    let (deploy, node) = (DeployId(7), || "n".parse().unwrap());
    let secret = || "shop/db.password".parse().unwrap();
    let volume = || "shop/db-data".parse().unwrap();
    vec![
        (Rejected::AlreadyBootstrapped, Code::Conflict),
        (Rejected::NotBootstrapped, Code::Unavailable),
        (Rejected::NoSuchNode(NodeId(1)), Code::NotFound),
        (Rejected::NameTaken(NodeId(1)), Code::Conflict),
        (Rejected::AddressTaken { address: [10, 0, 0, 1].into(), node: node() }, Code::Conflict),
        (Rejected::TooManyNodes, Code::Conflict),
        (Rejected::MeshFull { mesh: mill_model::networks::MESH }, Code::Conflict),
        (Rejected::LastManager("n".parse().unwrap()), Code::Conflict),
        (Rejected::TooManyLabels, Code::Conflict),
        (Rejected::NoSuchProject("shop".parse().unwrap()), Code::NotFound),
        (Rejected::NoSuchWorkload("web".parse().unwrap()), Code::NotFound),
        (Rejected::NoSuchDeploy(deploy), Code::NotFound),
        (Rejected::DeployEnded(deploy), Code::Conflict),
        (Rejected::NoTrial(deploy), Code::Conflict),
        (Rejected::DeployUnfinished(deploy), Code::Conflict),
        (Rejected::DeployUnderWay(deploy), Code::Conflict),
        (Rejected::TooManyDeploys, Code::Overloaded),
        (Rejected::StepBackwards { from: StepState::Done, to: StepState::Waiting }, Code::Conflict),
        (Rejected::AllocExists(alloc()), Code::Conflict),
        (Rejected::VersionUnknown(alloc()), Code::Conflict),
        (Rejected::TooManyTasks { project: "shop".parse().unwrap() }, Code::Overloaded),
        (Rejected::TasksFull, Code::Overloaded),
        (Rejected::NotATask(job()), Code::Conflict),
        (Rejected::Replica(alloc()), Code::BadRequest),
        (Rejected::NoSuchTask(alloc()), Code::NotFound),
        (Rejected::ProjectChanged(job().project), Code::Outdated),
        (Rejected::NoCapacity { node: NodeId(1), alloc: alloc() }, Code::Unplaceable),
        (Rejected::ProjectInUse("shop".parse().unwrap()), Code::Conflict),
        (Rejected::KindChanged("web".parse().unwrap()), Code::Conflict),
        (Rejected::WrongProject, Code::Conflict),
        (Rejected::NoSuchSecret(secret()), Code::NotFound),
        (Rejected::SecretGone(Pin { secret: secret(), version: 2 }), Code::Conflict),
        (Rejected::SecretOfAnother(secret()), Code::Conflict),
        (Rejected::SecretUsed { secret: secret(), users: vec![SecretUser::Deploy(deploy)] }, Code::Conflict),
        (Rejected::SecretSize { length: 1 << 20 }, Code::TooLarge),
        (Rejected::TooManySecrets, Code::Conflict),
        (Rejected::SecretsFull, Code::Conflict),
        (Rejected::NoSuchVolume(volume()), Code::NotFound),
        (Rejected::VolumeUsed { volume: volume(), by: job() }, Code::Conflict),
        (Rejected::VolumeElsewhere { volume: volume(), node: node() }, Code::Conflict),
        (Rejected::VolumeReplicas { service: "db".parse().unwrap(), volume: volume() }, Code::Conflict),
        (Rejected::VolumesApart { first: volume(), other: volume() }, Code::Conflict),
        (Rejected::TooManyVolumes, Code::Conflict),
        (Rejected::ServicesFull { network: mill_model::networks::SERVICES }, Code::Conflict),
        (Rejected::RouteTaken { route: "shop.test/".to_owned(), by: job() }, Code::Conflict),
        (Rejected::HostTaken { host: "shop.test".to_owned(), by: job() }, Code::Forbidden),
        (Rejected::TokenNameTaken("ci".parse().unwrap()), Code::Conflict),
        (Rejected::TokenExists, Code::Conflict),
        (Rejected::TooManyTokens, Code::Conflict),
        (Rejected::NoSuchToken(TokenId(1)), Code::NotFound),
        (Rejected::JoinTokenUsedUp("join".parse().unwrap()), Code::Conflict),
        (Rejected::LastAdmin("init".parse().unwrap()), Code::Conflict),
        (Rejected::CaRetiring(mill_model::Timestamp(1)), Code::Conflict),
        (Rejected::TooManyRegistries, Code::Conflict),
        (Rejected::NoSuchRegistry("r.test".parse().unwrap()), Code::NotFound),
        (Rejected::KeyReused, Code::Conflict),
        (Rejected::KeyReplaced, Code::Unavailable),
        (Rejected::IssuerReplaced, Code::Unavailable),
        (Rejected::KeysChanged, Code::Unavailable),
        (Rejected::Invariant(InvariantViolation::Index), Code::Crashed),
    ]
}

#[test]
fn every_rejection_has_a_code_a_sentence_and_a_hint() {
    for (rejected, code) in every_rejection() {
        let error = not_proposed(ProposeError::Rejected(rejected.clone()));
        assert_eq!(error.code, code, "{rejected:?}");
        assert!(!error.message.is_empty() && error.hint.is_some(), "{rejected:?}");
    }
}

#[test]
fn every_lost_write_says_whether_it_may_have_been_done() {
    let path = || ActorPath::from("daemon/raft".to_owned());
    let unreachable = mill_actors::kit::ActorUnavailable { path: path() };
    for (error, code, done) in [
        (unanswered(&AskError::Unreachable(unreachable)), Code::Unavailable, false),
        (unanswered(&AskError::Full { path: path(), waiting: 9 }), Code::Overloaded, false),
        (
            unanswered(&AskError::Deadline { path: path(), deadline: Duration::from_secs(1) }),
            Code::Deadline,
            true,
        ),
        (unanswered(&AskError::Dropped { path: path() }), Code::Crashed, true),
        (not_proposed(ProposeError::Uncertain), Code::Deadline, true),
        (not_proposed(ProposeError::Overloaded), Code::Overloaded, false),
        (not_proposed(ProposeError::Lost), Code::Unavailable, false),
        (not_proposed(ProposeError::Level { needs: 4, level: 3 }), Code::Conflict, false),
        (not_proposed(ProposeError::NotLeader { leader: None }), Code::Unavailable, false),
        (not_proposed(ProposeError::NotLeader { leader: Some(NodeId(2)) }), Code::Unavailable, false),
        (not_proposed(ProposeError::TooLong { length: 9, limit: 8 }), Code::TooLarge, false),
        (not_proposed(ProposeError::Halted), Code::Unavailable, false),
    ] {
        assert_eq!(error.code, code);
        assert!(error.reason.is_some(), "{error:?}");
        let says = error.hint.as_ref().is_some_and(|hint| hint.contains("whether it was done"));
        assert_eq!(says, done, "{error:?}");
    }
}
#[test]
fn only_who_lacks_a_token_is_told_which_kind_to_send() {
    for (code, told) in [(Code::Unauthorized, true), (Code::Forbidden, false)] {
        let answer = response(&ApiError::new(code, "no"));
        let scheme = answer.headers().get(WWW_AUTHENTICATE);
        assert_eq!(scheme.is_some_and(|scheme| scheme.as_bytes().starts_with(b"Bearer ")), told);
    }
}
