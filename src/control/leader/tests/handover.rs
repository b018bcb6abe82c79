//! Tests that replicas pass their anonymous volumes and writable layers on.

use std::collections::BTreeSet;

use mill_fsm::Alloc;
use mill_model::spec::{AnonymousVolume, MountAccess, NodeMount, Place, UpdateOrder, VolumeKind};
use mill_model::{RunAction, ServiceSpec};

use super::volumes::{mounting, three_nodes};
use super::*;

fn with_layer(image: &str, replicas: u32) -> ServiceSpec {
    let mut spec = service("db", image, replicas, &[]);
    spec.container.options.keep_writes = true;
    spec
}

fn with_volume(image: &str, replicas: u32) -> ServiceSpec {
    let mut spec = with_layer(image, replicas);
    spec.container.options.anonymous_volumes =
        vec![AnonymousVolume { path: "/data".to_owned(), copy: true, size: None }];
    spec
}

/// Returns the lowest number of healthy replicas during the deploy.
fn deploy(world: &mut World, spec: ServiceSpec) -> usize {
    world.begin(&project("shop", vec![spec], vec![]), DeployKind::Deploy);
    world.settle("shop/db")
}

fn replicas(world: &World) -> Vec<Alloc> {
    world.healthy("shop/db").iter().map(|id| world.cluster.allocs[id].as_ref().clone()).collect()
}

fn volumes(world: &World) -> BTreeSet<String> {
    replicas(world).iter().map(|alloc| alloc.anonymous_volumes[0].name.to_string()).collect()
}

#[test]
fn replicas_keep_their_volumes_through_updates_rollbacks_and_stops() {
    for count in [1, 2, 4] {
        let mut world = three_nodes();
        world.fails.push(("broken", Failure::Exited { code: 1 }));
        deploy(&mut world, with_volume("v1", count));
        let first = volumes(&world);
        assert_eq!(first.len(), count as usize);
        for image in ["v2", "broken"] {
            assert_eq!(deploy(&mut world, with_volume(image, count)), first.len() - 1);
            assert_eq!(volumes(&world), first, "{count} of {image}");
        }
        deploy(&mut world, with_volume("v2", 0));
        assert!(world.apply(Command::DeleteVolume("shop/anon-db-data-1".parse().unwrap())).is_err());
        deploy(&mut world, with_volume("v3", count));
        assert_eq!(volumes(&world), first);
        assert_eq!(world.cluster.volumes.len(), first.len());
    }
}

#[test]
fn one_of_several_replicas_fails_over_and_a_single_one_waits() {
    for (count, healthy, stored) in [(1, 0, 1), (2, 2, 3)] {
        let mut world = three_nodes();
        deploy(&mut world, with_volume("v1", count));
        world.down.insert(replicas(&world)[0].node);
        world.settle("shop/db");
        assert_eq!(replicas(&world).len(), healthy);

        world.down.clear();
        world.settle("shop/db");
        let current = volumes(&world);
        deploy(&mut world, with_volume("v2", count));
        assert_eq!(volumes(&world), current, "an update doesn't return to outdated data");
        assert_eq!(world.cluster.volumes.len(), stored);
    }
}

#[test]
fn one_of_several_replicas_waits_for_room_beside_its_volume() {
    let mut world = three_nodes();
    deploy(&mut world, with_volume("v1", 2));
    let (first, home) = (volumes(&world), replicas(&world)[0].node);
    deploy(&mut world, with_volume("v1", 0));

    let node = &world.cluster.nodes[&home];
    let mut filler = service("filler", "filler", 1, &[]);
    filler.place = vec![Place::Node { name: node.facts.name.clone() }];
    filler.container.resources.memory = node.free().memory;
    world.begin(&project("other", vec![filler], vec![]), DeployKind::Deploy);
    world.settle("other/filler");
    deploy(&mut world, with_volume("v1", 2));
    assert_eq!(world.cluster.volumes.len(), 2, "no replica starts empty");
    let workload = Workload { project: "shop".parse().unwrap(), name: "db".parse().unwrap() };
    let refused = explain(&world.cluster, &world.down, &workload).unwrap();
    assert!(refused.waits_for_volume().is_some(), "{refused:?}");

    world.begin(&project("other", vec![], vec![]), DeployKind::Undeploy);
    world.settle("shop/db");
    assert_eq!(volumes(&world), first);
}

#[test]
fn rival_leaves_the_volumes_of_stopped_replicas_alone() {
    let mut world = three_nodes();
    let mut deploy_with_web = |image, action| {
        let place = vec![Place::ApartFrom { service: "db".parse().unwrap() }];
        let web = ServiceSpec { place, ..service("web", image, 2, &["db"]) };
        let kind = DeployKind::Up { actions: [("db".parse().unwrap(), action)].into() };
        world.begin(&project("shop", vec![with_volume("v1", 2), web], vec![]), kind);
        world.settle("shop/web");
        (world.spread("shop/web").len(), replicas(&world).len(), world.cluster.volumes.len())
    };
    assert_eq!(deploy_with_web("w1", RunAction::Start), (1, 2, 2));
    assert_eq!(deploy_with_web("w1", RunAction::Stop), (1, 0, 2));
    assert_eq!(deploy_with_web("w2", RunAction::Stop), (1, 0, 2));
    assert_eq!(deploy_with_web("w2", RunAction::Start), (1, 2, 2));
}

#[test]
fn new_rule_of_a_rival_gives_no_replica_an_empty_volume() {
    let mut world = World::new();
    let shop = |image, place| {
        let web = ServiceSpec { place, ..service("web", "web", 1, &["db"]) };
        project("shop", vec![with_volume(image, 2), web], vec![])
    };
    world.begin(&shop("v1", vec![]), DeployKind::Deploy);
    world.settle("shop/db");
    let first = volumes(&world);
    world.join(2, 1024, &[]);
    world.join(3, 1024, &[]);

    let id = world
        .begin(&shop("v2", vec![Place::ApartFrom { service: "db".parse().unwrap() }]), DeployKind::Deploy);
    world.settle("shop/db");
    assert_eq!((world.outcome(id), volumes(&world)), (Outcome::Succeeded, first));
    assert!(!world.spread("shop/web").contains_key(&1));
}

#[test]
fn each_new_rule_that_leaves_a_volume_behind_is_reported() {
    let mut world = World::new();
    let both = |db| project("shop", vec![db, service("web", "web", 1, &[])], vec![]);
    world.begin(&both(with_volume("v1", 2)), DeployKind::Deploy);
    world.settle("shop/db");

    for (rule, is_reported) in [
        (Place::MaxPerNode { replicas: 1 }, true),
        (Place::MaxPerNode { replicas: 2 }, false),
        (Place::ApartFrom { service: "db".parse().unwrap() }, true),
        (Place::ApartFrom { service: "web".parse().unwrap() }, true),
        (Place::Beside { service: "web".parse().unwrap() }, false),
        (Place::Beside { service: "new".parse().unwrap() }, true),
    ] {
        let db = ServiceSpec { place: vec![rule], ..with_volume("v1", 2) };
        let excluded = excluded_replica_volume(&world.cluster, &both(db.clone()), &db);
        assert_eq!(excluded.is_some(), is_reported, "{:?}", db.place);
    }
}

#[test]
fn layer_outlives_restarts_and_a_long_stop_but_no_update() {
    let layers = |world: &World| -> BTreeSet<_> {
        replicas(world).iter().map(|alloc| (alloc.node, alloc.layer_owner().clone())).collect()
    };
    let mut world = three_nodes();
    deploy(&mut world, with_layer("v1", 2));
    let first = layers(&world);
    for _ in 0..4 {
        let restart = DeployKind::Restart { service: "db".parse().unwrap() };
        world.begin(&project("shop", vec![with_layer("v1", 2)], vec![]), restart);
        assert_eq!(world.settle("shop/db"), 1);
    }
    deploy(&mut world, with_layer("v1", 0));
    world.pass(Timings::default().ended_kept * 2);
    world.settle("shop/db");
    deploy(&mut world, with_layer("v1", 2));
    assert_eq!(layers(&world), first);
    assert!(first.iter().all(|(_, owner)| world.cluster.needs_layer(&world.cluster.allocs[owner])));

    assert_eq!(deploy(&mut world, with_layer("v2", 2)), 2);
    assert!(layers(&world).is_disjoint(&first));
    assert!(world.cluster.ended_allocs().all(|alloc| !world.cluster.needs_layer(alloc)));
}

#[test]
fn layer_outlives_a_restart_with_other_files_and_its_rollback() {
    let mut world = three_nodes();
    world.fails.push(("broken", Failure::Exited { code: 1 }));
    deploy(&mut world, with_layer("v1", 1));
    let first = replicas(&world).remove(0);
    for image in ["v2", "broken"] {
        let restart = DeployKind::Restart { service: first.workload.name.clone() };
        world.begin(&project("shop", vec![with_layer(image, 1)], vec![]), restart);
        world.settle("shop/db");
        let current = replicas(&world).remove(0);
        assert_eq!((current.layer_owner(), current.node), (&first.id, first.node), "{image}");
        assert_ne!(current.version.hash, first.version.hash);
    }
}

#[test]
fn new_volume_is_seeded_again_after_a_failed_update() {
    let mut world = three_nodes();
    world.fails.push(("broken", Failure::Exited { code: 1 }));
    deploy(&mut world, with_layer("v1", 1));
    let first = replicas(&world).remove(0);
    deploy(&mut world, with_volume("broken", 1));
    let restored = replicas(&world).remove(0);
    assert_eq!(restored.layer_of, Some(first.id));

    deploy(&mut world, with_volume("v2", 1));
    assert_eq!(replicas(&world)[0].seeded_from, Some(restored.id));
    assert_eq!(volumes(&world), ["anon-db-data-2".to_owned()].into());
}

#[test]
fn bind_mount_has_one_writer_when_it_passes_to_another_service() {
    let writer = |name: &str| {
        let mut spec = service(name, name, 1, &[]);
        let access = MountAccess::Granted { resolved: "/srv/db".to_owned() };
        spec.container.options.mounts =
            vec![NodeMount { access, ..NodeMount::new("/srv/db", "/data", false) }];
        spec.update.order = UpdateOrder::StopFirst;
        spec
    };
    let mut world = World::new();
    world.fails.push(("broken", Failure::Exited { code: 1 }));
    for (services, last) in [
        (vec![writer("a")], "shop/a"),
        (vec![writer("b")], "shop/b"),
        (vec![writer("broken")], "shop/b"),
        (vec![service("b", "b", 1, &[]), writer("c")], "shop/c"),
    ] {
        world.begin(&project("shop", services, vec![]), DeployKind::Deploy);
        while world.decide() || world.work() {
            let live = world.cluster.allocs.values().filter(|alloc| alloc.is_live());
            let writers =
                live.filter(|alloc| world.cluster.runnables[&alloc.version.hash].container().is_stateful());
            assert!(writers.count() <= 1, "{last}");
        }
        world.settle(last);
        assert_eq!(world.healthy(last).len(), 1, "{last}");
    }
}

#[test]
fn new_shared_volume_goes_to_the_anonymous_volumes_of_its_later_user() {
    let mut world = three_nodes();
    deploy(&mut world, with_volume("v1", 1));
    let before = volumes(&world);
    let mut agent = mounting("agent", &["dumps"], true);
    agent.container.volumes[0].kind = VolumeKind::Persistent { size: Some(Bytes(1 << 30)) };
    let mut db = with_volume("v1", 1);
    db.container.volumes.clone_from(&agent.container.volumes);
    db.depends_on = vec![agent.name.clone()];
    world.begin(&project("shop", vec![agent, db], vec![]), DeployKind::Deploy);
    world.settle("shop/db");
    assert_eq!(volumes(&world), before);
    assert_eq!(world.spread("shop/agent"), world.spread("shop/db"));
}

#[test]
fn replica_keeps_running_if_the_successor_that_needs_its_files_may_not_use_its_node() {
    let mut world = three_nodes();
    let on = |node: &str| vec![Place::Node { name: node.parse().unwrap() }];
    deploy(&mut world, ServiceSpec { place: on("node-1"), ..with_layer("v1", 1) });
    assert_eq!(deploy(&mut world, ServiceSpec { place: on("node-2"), ..with_volume("v2", 1) }), 1);
}

#[test]
fn update_to_fewer_replicas_keeps_the_oldest_volume() {
    let mut world = three_nodes();
    world.fails.push(("broken", Failure::Exited { code: 1 }));
    deploy(&mut world, with_volume("v1", 1));
    let first = volumes(&world);

    deploy(&mut world, with_volume("v1", 2));
    deploy(&mut world, with_volume("v2", 1));
    assert_eq!(volumes(&world), first);
    deploy(&mut world, with_volume("broken", 3));
    assert_eq!(volumes(&world), first);
}
