//! Checks the devices and capabilities in a config against the deployer's permissions.
//!
//! # Why
//! - **A privilege mostly makes a program root on its node**, and so gives it control over every project. So an admin
//!   must deploy it, or allow it to every deployer in the settings of all nodes on which the workload may be placed.
//! - **A workload keeps its privileges.** A user who may deploy a project may run programs in its containers (`mill
//!   exec`), and so has their privileges already. A new image of a service that an admin has deployed needs no admin.
//!   This holds only for the same `place`. Otherwise a deployer could get a privilege on a node that allows it, and
//!   take it to all other nodes.

use std::collections::BTreeSet;

use mill_api::{ApiError, Code};
use mill_control::leader::meets_constraints;
use mill_fsm::{Cluster, Node};
use mill_model::spec::{Place, VolumeMount};
use mill_model::{Privileges, ProjectSpec, Projects, Role, WorkloadName};

/// Refuses a config that asks for more of the nodes than `role` may use.
pub(crate) fn check(cluster: &Cluster, role: &Role, target: &ProjectSpec) -> Result<(), ApiError> {
    if *role == Role::Admin {
        return Ok(());
    }
    super::mount_access::check(cluster, role, target)?;
    let present = cluster.projects.get(&target.name).map(mill_fsm::Project::spec);
    check_exports(present.as_ref(), target)?;
    if matches!(role, Role::Deployer(Projects::Only(_))) {
        check_shared_networks(present.as_ref(), target)?;
    }
    let services = target.services.iter().map(|spec| (&spec.name, &spec.container, &spec.place));
    let tasks = target.tasks.iter().map(|spec| (&spec.name, &spec.container, &spec.place));
    for (name, container, place) in services.chain(tasks) {
        let asked = Privileges::of(container).without(&current(cluster, target, name, place));
        if asked.is_empty() {
            continue;
        }
        let mut nodes = cluster.nodes.values().filter(|node| may_run(node, place)).peekable();
        if nodes.peek().is_none() {
            return Err(forbidden(
                target,
                name,
                &asked,
                "no node that matches its `place` allows it to deployers",
            ));
        }
        for node in nodes {
            let refused = asked.without(&node.facts.allowed);
            if !refused.is_empty() {
                let why = format!("{} doesn't allow it to deployers", node.facts.name);
                return Err(forbidden(target, name, &refused, &why));
            }
        }
    }
    Ok(())
}

/// An NFS server trusts the node, not the project. So only an admin gives a project an export, or the right to write to it.
fn check_exports(present: Option<&ProjectSpec>, target: &ProjectSpec) -> Result<(), ApiError> {
    let granted: Vec<_> =
        present.into_iter().flat_map(ProjectSpec::containers).flat_map(|it| &it.volumes).collect();
    let is_new = |mount: &&VolumeMount| {
        !granted.iter().any(|it| it.kind == mount.kind && (mount.read_only || !it.read_only))
    };
    match target.containers().flat_map(|it| &it.volumes).filter(is_new).find_map(VolumeMount::export) {
        None => Ok(()),
        Some(export) => Err(ApiError::new(
            Code::Forbidden,
            format!("only an admin may give {} the export {export}", target.name),
        )
        .because("a file server trusts the node, and so would let every project in")
        .hint("have an admin deploy it once: later deploys keep it")),
    }
}

/// A shared network leads to the services of other projects.
fn check_shared_networks(present: Option<&ProjectSpec>, target: &ProjectSpec) -> Result<(), ApiError> {
    let shared = |project: &ProjectSpec| -> BTreeSet<String> {
        let joined = project.containers().flat_map(|container| &container.options.network.joins);
        joined.filter(|network| network.shared).map(|network| network.name.clone()).collect()
    };
    match shared(target).difference(&present.map(shared).unwrap_or_default()).next() {
        None => Ok(()),
        Some(name) => Err(ApiError::new(
            Code::Forbidden,
            format!("this token can't add {} to the shared network `{name}`", target.name),
        )
        .because("it is limited to some projects, and the network may have services of others")
        .hint("have an admin deploy it once: later deploys keep it")),
    }
}

/// The privileges of the workload as it is deployed, if it may be placed on the same nodes.
fn current(cluster: &Cluster, target: &ProjectSpec, name: &WorkloadName, place: &[Place]) -> Privileges {
    let Some(project) = cluster.projects.get(&target.name) else { return Privileges::default() };
    let service = project.services.get(name).map(|service| (&service.spec.container, &service.spec.place));
    let deployed =
        service.or_else(|| project.tasks.get(name).map(|task| (&task.spec.container, &task.spec.place)));
    let same_place = deployed.filter(|(_, deployed)| deployed.as_slice() == place);
    same_place.map(|(container, _)| Privileges::of(container)).unwrap_or_default()
}

pub(super) fn may_run(node: &Node, place: &[Place]) -> bool {
    node.facts.roles.is_worker() && meets_constraints(node, place)
}

fn forbidden(target: &ProjectSpec, name: &WorkloadName, refused: &Privileges, why: &str) -> ApiError {
    let project = &target.name;
    ApiError::new(Code::Forbidden, format!("only an admin may give {project}/{name} the {refused}"))
        .because(format!("with that it could take over its node, and {why}"))
        .hint(match refused.options.is_empty() {
            true => "have an admin deploy it once: later deploys keep it; or allow it to every deployer by `allow-devices` and \
             `allow-capabilities` in /etc/mill/node.kdl of each node",
            false => "have an admin deploy it once: later deploys keep it",
        })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mill_fsm::{Project, Service, Version, service_hash};
    use mill_model::{Networks, NodeId, ServiceSpec};

    use super::*;
    use crate::examples;

    fn target(devices: &[&str], cap_add: &[&str], place: Vec<Place>) -> ProjectSpec {
        let texts = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect();
        let mut service = ServiceSpec::new("vpn".parse().unwrap(), "r.test/vpn:v1".parse().unwrap());
        (service.container.options.devices, service.container.options.cap_add) =
            (texts(devices), texts(cap_add));
        service.place = place;
        ProjectSpec { name: "shop".parse().unwrap(), services: vec![service], tasks: vec![] }
    }

    fn allow(cluster: &mut Cluster, node: u64, devices: &[&str]) {
        let node = cluster.nodes.get_mut(&NodeId(node)).unwrap();
        node.facts.allowed.devices = devices.iter().map(|&path| path.to_owned()).collect();
    }

    #[test]
    fn deployer_gets_privileges_only_where_every_possible_node_allows_them() {
        let mut cluster = examples::cluster(2, Networks::default());
        let deployer = Role::Deployer(Projects::All);
        let tun = target(&["/dev/net/tun"], &["CHOWN"], vec![]);
        let on_two =
            target(&["/dev/net/tun"], &[], vec![Place::Label { label: "vpn".into(), is: "yes".into() }]);
        assert_eq!(check(&cluster, &Role::Admin, &tun), Ok(()));
        assert_eq!(check(&cluster, &deployer, &target(&[], &["CHOWN"], vec![])), Ok(()));
        let error = check(&cluster, &deployer, &tun).unwrap_err();
        assert_eq!(error.code, Code::Forbidden);
        assert_eq!(error.message, "only an admin may give shop/vpn the device /dev/net/tun");

        allow(&mut cluster, 2, &["/dev/net/tun"]);
        let labels = &mut cluster.nodes.get_mut(&NodeId(2)).unwrap().labels;
        labels.insert("vpn".parse().unwrap(), "yes".parse().unwrap());
        assert_eq!(check(&cluster, &deployer, &on_two), Ok(()));
        assert!(check(&cluster, &deployer, &tun).is_err(), "node 1 doesn't allow it");
        allow(&mut cluster, 1, &["/dev/net/tun", "/dev/fuse"]);
        assert_eq!(check(&cluster, &deployer, &tun), Ok(()));
        assert!(check(&cluster, &deployer, &target(&[], &["SYS_ADMIN"], vec![])).is_err());
    }

    /// Has a config deployed that was let through.
    fn deploy(cluster: &mut Cluster, admins: &ProjectSpec) {
        let spec = Arc::new(admins.services[0].clone());
        let version = Version { hash: service_hash(&spec), restarts: 0 };
        let project = Project {
            maintenance: None,
            image_checks: Default::default(),
            name: admins.name.clone(),
            services: [(spec.name.clone(), Service { spec, version, is_stopped: false })]
                .into_iter()
                .collect(),
            tasks: Default::default(),
            history: Default::default(),
            changed_at: cluster.time,
        };
        cluster.projects.insert(project.name.clone(), project);
    }

    #[test]
    fn deployed_workload_keeps_its_privileges_and_gets_no_further_ones() {
        let mut cluster = examples::cluster(1, Networks::default());
        let deployer = Role::Deployer(Projects::All);
        let with = |caps: &[&str]| target(&[], caps, vec![]);
        deploy(&mut cluster, &with(&["NET_ADMIN"]));
        assert_eq!(check(&cluster, &deployer, &with(&["NET_ADMIN"])), Ok(()));
        assert!(check(&cluster, &deployer, &with(&["NET_ADMIN", "SYS_ADMIN"])).is_err());
    }

    #[test]
    fn privilege_that_was_allowed_on_some_nodes_is_not_taken_to_others() {
        let mut cluster = examples::cluster(2, Networks::default());
        let deployer = Role::Deployer(Projects::All);
        let on = |is: &str| vec![Place::Label { label: "vpn".into(), is: is.into() }];
        let tun = |place| target(&["/dev/net/tun"], &[], place);
        assert!(check(&cluster, &deployer, &tun(on("nowhere"))).is_err(), "no node fits, so none allows it");
        allow(&mut cluster, 2, &["/dev/net/tun"]);
        let labels = &mut cluster.nodes.get_mut(&NodeId(2)).unwrap().labels;
        labels.insert("vpn".parse().unwrap(), "yes".parse().unwrap());
        assert_eq!(check(&cluster, &deployer, &tun(on("yes"))), Ok(()));
        deploy(&mut cluster, &tun(on("yes")));
        assert!(check(&cluster, &deployer, &tun(vec![])).is_err(), "node 1 doesn't allow it");
    }

    #[test]
    fn scoped_deployer_keeps_a_shared_network_and_joins_no_other() {
        let on = |name: &str| {
            let mut project = target(&[], &[], vec![]);
            let network = mill_model::spec::NetworkMembership {
                name: name.to_owned(),
                shared: true,
                internal: false,
                aliases: vec![],
            };
            project.services[0].container.options.network.joins.push(network);
            project
        };
        let mut cluster = examples::cluster(1, Networks::default());
        let scoped = Role::Deployer(Projects::Only(["shop".parse().unwrap()].into()));
        assert_eq!(check(&cluster, &scoped, &on("proxy")).unwrap_err().code, Code::Forbidden);
        assert_eq!(check(&cluster, &Role::Deployer(Projects::All), &on("proxy")), Ok(()));
        deploy(&mut cluster, &on("proxy"));
        assert_eq!(check(&cluster, &scoped, &on("proxy")), Ok(()));
        assert!(check(&cluster, &scoped, &on("blog_default")).is_err());
    }

    #[test]
    fn deployer_keeps_the_exports_of_its_project_and_gains_none() {
        let spec = |fields: &str| {
            let text = format!("service \"web\" {{ image \"x\"; volume \"v\" path=\"/v\" {fields}; }}");
            mill_config::parse(&mill_config::Source { file: "", text: &text, default_project: Some("shop") })
                .unwrap()
                .spec
        };
        let (writes, reads) = (r#"nfs="nas:/a""#, r#"nfs="nas:/a" read-only=#true"#);
        for (present, target, may) in [
            (writes, reads, true),
            (reads, writes, false),
            (writes, r#"nfs="nas:/""#, false),
            ("", reads, false),
        ] {
            assert_eq!(
                check_exports(Some(&spec(present)), &spec(target)).is_ok(),
                may,
                "{present} to {target}"
            );
        }
    }
}
