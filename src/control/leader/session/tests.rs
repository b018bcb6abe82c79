use std::collections::BTreeSet;

use mill_fsm::DeployKind;
use mill_model::spec::{VolumeKind, VolumeMount};
use mill_model::{DeployId, Timestamp};

use super::super::tests::{World, project, service};
use super::*;
use crate::node::AgentCore;

/// Says all that is due to `node` until nothing is; the orders, in words.
fn talk(world: &mut World, session: &mut Session, node: &mut AgentCore) -> Vec<String> {
    let mut said = vec![];
    for _ in 0..20 {
        let dispatch = session.next(&world.cluster, &PrefetchPlan::new());
        if dispatch.orders.is_empty() && dispatch.command.is_none() {
            return said;
        }
        if let Some(command) = dispatch.command {
            world.apply(command).unwrap();
        }
        for order in dispatch.orders {
            said.push(word(&order).to_owned());
            let (ack, _) = node.order(order, &BTreeSet::new(), Timestamp(1));
            session.acked(&ack);
        }
    }
    panic!("never silent: {said:?}");
}

fn word(order: &Order) -> &'static str {
    match order {
        Order::Run { .. } => "run",
        Order::Stop { .. } => "stop",
        Order::Retry { .. } => "retry",
        Order::Forget { .. } => "forget",
        Order::Fetch { .. } => "fetch",
    }
}

fn deployed(replicas: u32) -> World {
    let mut world = World::new();
    world.begin(&project("shop", vec![service("web", "web1", replicas, &[])], vec![]), DeployKind::Deploy);
    world.decide();
    world.decide();
    world
}

#[test]
fn rehearsal_mounts_nfs_volumes_read_only() {
    let mut world = World::new();
    let mut web = service("web", "web1", 1, &[]);
    let kind = VolumeKind::Nfs { source: "nas:/data".to_owned() };
    web.container.volumes = vec![VolumeMount::new("data".parse().unwrap(), "/data", kind)];
    world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
    world.settle("shop/web");
    for is_rehearsal in [false, true] {
        world.cluster.is_rehearsal = is_rehearsal;
        let assigned = assignment(&world.cluster, world.cluster.allocs.values().next().unwrap()).unwrap();
        assert_eq!(assigned.container.volumes[0].read_only, is_rehearsal);
    }
}

#[test]
fn each_thing_is_said_once_and_again_in_the_next_session_only_if_it_got_lost() {
    let (mut world, mut node) = (deployed(2), AgentCore::new(20_000));
    let mut session = Session::open(NodeId(1), Term(1), &node.open(Term(1)).unwrap());
    assert_eq!(talk(&mut world, &mut session, &mut node), ["run", "run"]);

    let mut next = Session::open(NodeId(1), Term(2), &node.open(Term(2)).unwrap());
    assert_eq!(talk(&mut world, &mut next, &mut node), Vec::<String>::new());

    let mut wiped = AgentCore::new(20_000);
    let mut after = Session::open(NodeId(1), Term(3), &wiped.open(Term(3)).unwrap());
    assert_eq!(talk(&mut world, &mut after, &mut wiped), ["run", "run"]);
}

#[test]
fn node_is_told_once_of_an_alloc_that_counts_as_lost_after_its_inventory() {
    let (mut world, mut node) = (deployed(1), AgentCore::new(20_000));
    let mut session = Session::open(NodeId(1), Term(1), &node.open(Term(1)).unwrap());
    assert_eq!(talk(&mut world, &mut session, &mut node), ["run"]);

    world.down.insert(NodeId(1));
    world.decide();
    assert_eq!(talk(&mut world, &mut session, &mut node), ["run"]);
}

#[test]
fn one_round_is_under_way_at_a_time_and_the_first_ends_when_the_node_knows_that_it_has_all() {
    let (world, mut node) = (deployed(1), AgentCore::new(20_000));
    let mut session = Session::open(NodeId(1), Term(1), &node.open(Term(1)).unwrap());
    let round = |session: &mut Session, cluster: &Cluster| {
        session.next_round(cluster, &PrefetchPlan::new()).orders.map(|orders| orders.len())
    };
    assert_eq!(round(&mut session, &world.cluster), Some(1));
    assert_eq!(round(&mut session, &Cluster::default()), None, "the first isn't answered");
    assert!(session.answered(&[]));
    assert_eq!(round(&mut session, &Cluster::default()), None, "the node doesn't know that it has all");
    session.caught_up();
    assert_eq!(round(&mut session, &Cluster::default()), Some(1), "it has stopped meanwhile");
    assert!(!session.answered(&[]));
    assert_eq!(round(&mut session, &Cluster::default()), None, "there is nothing to say");
}

#[test]
fn images_are_asked_for_when_they_change_and_in_a_new_session_only_if_the_node_forgot() {
    let (world, mut node) = (World::new(), AgentCore::new(20_000));
    let image = |name: &str| format!("r.test/{name}").parse().unwrap();
    let one = PrefetchPlan::from([(image("web1"), DeployId(1))]);
    let two = PrefetchPlan::from([(image("web1"), DeployId(2))]);
    let speak = |session: &mut Session, node: &mut AgentCore, fetches: &PrefetchPlan| {
        let orders = session.next(&world.cluster, fetches).orders;
        for order in orders.clone() {
            session.acked(&node.order(order, &BTreeSet::new(), Timestamp(1)).0);
        }
        let asked = |order: Order| match order {
            Order::Fetch { images, .. } => images,
            other => panic!("{other:?}"),
        };
        orders.into_iter().map(asked).collect::<Vec<_>>()
    };
    let mut session = Session::open(NodeId(1), Term(1), &node.open(Term(1)).unwrap());
    for (fetches, asked) in [
        (PrefetchPlan::new(), vec![]),
        (one.clone(), vec![one.clone()]),
        (one, vec![]),
        (two.clone(), vec![two.clone()]),
    ] {
        assert_eq!(speak(&mut session, &mut node, &fetches), asked);
    }
    let mut next = Session::open(NodeId(1), Term(2), &node.open(Term(2)).unwrap());
    assert_eq!(speak(&mut next, &mut node, &two), []);
    let mut wiped = AgentCore::new(20_000);
    let mut after = Session::open(NodeId(1), Term(3), &wiped.open(Term(3)).unwrap());
    assert_eq!(speak(&mut after, &mut wiped, &two), [two]);
    let mut last = Session::open(NodeId(1), Term(4), &wiped.open(Term(4)).unwrap());
    assert_eq!(speak(&mut last, &mut wiped, &PrefetchPlan::new()), [PrefetchPlan::new()], "it is let go");
}

#[test]
fn an_alloc_that_its_node_never_began_ends_without_it() {
    let (mut world, mut node) = (deployed(1), AgentCore::new(20_000));
    world.begin(&project("shop", vec![], vec![]), DeployKind::Undeploy);
    let deploy = world.cluster.deploys.values().next().unwrap().id;
    let cancel = Command::CancelDeploy { deploy, outcome: mill_fsm::Outcome::Cancelled };
    world.apply(cancel).unwrap();
    world.decide();
    world.decide();
    let mut session = Session::open(NodeId(1), Term(1), &node.open(Term(1)).unwrap());
    assert_eq!(talk(&mut world, &mut session, &mut node), Vec::<String>::new());
    assert!(world.cluster.allocs.values().all(|alloc| alloc.status.phase == Phase::Stopped));
}

/// Returns the node's inventory for the only alloc, if its record has this `revision`.
fn says(world: &World, phase: Phase, revision: u64) -> Inventory {
    let alloc = world.cluster.allocs.values().next().unwrap();
    let status = AllocStatus { phase, revision, ailment: None, ..alloc.status.clone() };
    let (workload, hash) = (alloc.workload.clone(), alloc.version.hash);
    let held = crate::dispatch::InventoryEntry {
        workload,
        hash,
        deploy: alloc.deploy,
        status,
        stopping: alloc.stop.is_some(),
    };
    Inventory { allocs: vec![held], ..Inventory::default() }
}

fn report(world: &mut World, phase: Phase, revision: u64) {
    let status = says(world, phase, revision).allocs.remove(0).status;
    world.apply(Command::ReportAllocs { node: NodeId(1), statuses: vec![status] }).unwrap();
}

#[test]
fn a_node_whose_record_is_older_than_its_report_is_told_what_was_heard() {
    for (phase, revision, orders) in
        [(Phase::Running, 3, 1), (Phase::Waiting, 4, 1), (Phase::Healthy, 4, 0), (Phase::Waiting, 5, 0)]
    {
        let mut world = deployed(1);
        report(&mut world, Phase::Healthy, 4);
        let mut session = Session::open(NodeId(1), Term(1), &says(&world, phase, revision));
        let told = session.next(&world.cluster, &PrefetchPlan::new()).orders;
        assert_eq!(told.len(), orders, "{phase} {revision}: {told:?}");
        let four = |order: &Order| matches!(order, Order::Run { heard, .. } if heard.revision == 4);
        assert!(told.iter().all(four), "{told:?}");
        assert_eq!(session.next(&world.cluster, &PrefetchPlan::new()).orders, [], "once in a session");
    }
    // Later, and yet of an earlier run: it wouldn't be believed either.
    let mut world = deployed(1);
    let mut status = says(&world, Phase::Waiting, 4).allocs.remove(0).status;
    status.incarnation = mill_model::Incarnation(2);
    world.apply(Command::ReportAllocs { node: NodeId(1), statuses: vec![status] }).unwrap();
    let mut inventory = says(&world, Phase::Stopped, 9);
    inventory.allocs[0].status.incarnation = mill_model::Incarnation(1);
    let mut session = Session::open(NodeId(1), Term(1), &inventory);
    assert_eq!(session.next(&world.cluster, &PrefetchPlan::new()).orders.len(), 1);
}

#[test]
fn what_its_node_has_lost_ends_only_when_the_node_says_so() {
    let mut world = deployed(1);
    report(&mut world, Phase::Healthy, 4);
    let id = world.cluster.allocs.keys().next().unwrap().clone();
    let reason = mill_fsm::StopReason::Removed;
    world.apply(Command::StopAllocs { allocs: vec![id.clone()], reason }).unwrap();
    let mut node = AgentCore::new(20_000);
    let mut session = Session::open(NodeId(1), Term(1), &node.open(Term(1)).unwrap());
    assert_eq!(talk(&mut world, &mut session, &mut node), ["run", "stop"]);
    assert_eq!(world.cluster.allocs[&id].status.phase, Phase::Healthy);
    let held = node.statuses().next().unwrap();
    assert_eq!((held.revision, held.ports.len()), (4, 0));
}

#[test]
fn what_counts_as_ended_and_runs_again_is_stopped() {
    let mut world = deployed(1);
    report(&mut world, Phase::Stopped, 4);
    let mut session = Session::open(NodeId(1), Term(1), &says(&world, Phase::Waiting, 3));
    let told = session.next(&world.cluster, &PrefetchPlan::new()).orders;
    assert!(matches!(told.as_slice(), [Order::Stop { .. }]), "{told:?}");
    let mut session = Session::open(NodeId(1), Term(1), &says(&world, Phase::Stopped, 3));
    assert_eq!(session.next(&world.cluster, &PrefetchPlan::new()).orders, []);
}

#[test]
fn an_alloc_without_a_port_is_tried_again_when_another_has_ended() {
    let world = deployed(2);
    let mut session = Session::open(NodeId(1), Term(1), &Inventory::default());
    let ids: Vec<AllocId> = world.cluster.allocs.keys().cloned().collect();
    let orders = |session: &mut Session| session.next(&world.cluster, &PrefetchPlan::new()).orders.len();
    assert_eq!(orders(&mut session), 2);
    let exhausted = mill_alloc::ports::PortPoolExhausted { held: 1, size: 1 };
    let outcome = Outcome::Refused(Refusal::NoPorts(exhausted));
    session.acked(&Ack { alloc: Some(ids[1].clone()), outcome });
    assert_eq!(orders(&mut session), 0, "there is none yet");
    let status = |phase| AllocStatus { phase, ..world.cluster.allocs[&ids[0]].status.clone() };
    for (phase, due) in [(Phase::Running, 0), (Phase::Stopped, 1)] {
        let _ = session.reported(&Batch { sequence: 1, statuses: vec![status(phase)] });
        assert_eq!(orders(&mut session), due, "{phase}");
    }
}

#[test]
fn what_its_node_never_began_is_said_once_and_not_all_in_one_command() {
    let many = u32::try_from(REPORTS_PER_BATCH_MAX).unwrap() + 1;
    let mut world = World::new();
    let mut web = service("web", "web1", many, &[]);
    web.container.resources = mill_model::Resources::default();
    world.begin(&project("shop", vec![web], vec![]), DeployKind::Deploy);
    while world.cluster.allocs.len() < REPORTS_PER_BATCH_MAX + 1 && world.decide() {}
    let allocs: Vec<AllocId> = world.cluster.allocs.keys().cloned().collect();
    let reason = mill_fsm::StopReason::Removed;
    world.apply(Command::StopAllocs { allocs, reason }).unwrap();
    let mut session = Session::open(NodeId(1), Term(1), &Inventory::default());
    for said in [REPORTS_PER_BATCH_MAX, 1, 0] {
        let command = session.next(&world.cluster, &PrefetchPlan::new()).command;
        let statuses = command.map_or(0, |command| match command {
            Command::ReportAllocs { statuses, .. } => statuses.len(),
            other => panic!("{other:?}"),
        });
        assert_eq!(statuses, said);
    }
}

#[test]
fn what_nobody_agreed_on_is_stopped() {
    let (mut world, mut node) = (deployed(1), AgentCore::new(20_000));
    let mut session = Session::open(NodeId(1), Term(1), &node.open(Term(1)).unwrap());
    talk(&mut world, &mut session, &mut node);
    let mut empty = World::new();
    let mut other = Session::open(NodeId(1), Term(2), &node.open(Term(2)).unwrap());
    assert_eq!(talk(&mut empty, &mut other, &mut node), ["stop"]);
}
