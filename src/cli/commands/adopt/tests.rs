//! Tests the comparison of a project's files with its containers. Scenarios run adoptions against a real Docker.

use std::collections::BTreeMap;

use mill_local::docker::{Container, Image, Volume};
use serde_json::json;

use super::docker_project::RunningProject;
use super::records::{Journal, Records};
use super::storage::StoragePlan;
use super::{differences, neighbours};
use crate::connection::invocation::Invocation;

const FILE: &str = "name: shop
services:
  db:
    image: postgres
    command: serve --password tulip
    environment: {HASH: $$2a, PASSWORD: tulip}
    ports: ['127.0.0.1:5432:5432']
    volumes: ['db_data:/data', '/srv/dumps:/dumps']
  reports: {image: reports, profiles: [monthly], volumes: ['reports:/reports']}
volumes: {db_data: {}, reports: {}}
";

fn docker() -> RunningProject {
    let anonymous = "ab".repeat(32);
    let mount = |name: &str, path| json!({"Type": "volume", "Name": name, "Source": "", "Destination": path, "RW": true});
    let container: Container = serde_json::from_value(json!({
        "Id": "1", "Name": "/shop-db-1", "Image": "image", "Created": "",
        "State": {"Running": true, "Paused": false, "StartedAt": ""},
        "Config": {
            "Image": "postgres",
            "Env": ["HASH=$2a", "PASSWORD=tulip"],
            "Cmd": ["serve", "--password", "tulip"],
            "Labels": {"com.docker.compose.service": "db"},
        },
        "HostConfig": {
            "RestartPolicy": {"Name": "", "MaximumRetryCount": 0},
            "AutoRemove": false,
            "PortBindings": {"5432/tcp": [{"HostIp": "127.0.0.1", "HostPort": "5432"}]},
        },
        "Mounts": [
            mount("shop_db_data", "/data"),
            mount(&anonymous, "/wal"),
            {"Type": "bind", "Source": "/srv/dumps", "Destination": "/dumps", "RW": true},
        ],
        "NetworkSettings": {"Networks": {"shop_default": {}}},
    }))
    .unwrap();

    let mut docker = RunningProject { containers: vec![container], ..RunningProject::default() };
    docker.source.name = "shop".to_owned();
    docker.images.insert("image".to_owned(), Image::default());
    for name in ["shop_db_data", "shop_reports", "shop_old", "blog_reports", &anonymous] {
        let labels = name.split_once('_').map(
            |(project, key)| json!({"com.docker.compose.project": project, "com.docker.compose.volume": key}),
        );
        let volume: Volume = serde_json::from_value(
            json!({"Name": name, "Driver": "local", "Mountpoint": "", "Labels": labels}),
        )
        .unwrap();
        docker.volumes.insert(name.to_owned(), volume);
    }
    docker
}

/// Returns the plan for the volumes, with all obstacles.
fn compare(file: &str, docker: &RunningProject) -> StoragePlan {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("compose.yaml"), file).unwrap();
    let (_, parsed, project) =
        crate::source::ComposeFiles::here(&Invocation::in_directory(directory.path())).prepare(true).unwrap();
    let mut plan = StoragePlan::make(docker, &project, &parsed.spec, &BTreeMap::new());
    plan.obstacles.extend(differences::find(docker, &project.model, &parsed.spec));
    plan
}

#[test]
fn named_anonymous_and_idle_volumes_are_copied() {
    let plan = compare(FILE, &docker());
    assert_eq!(plan.obstacles, [""; 0]);
    let copies: Vec<String> =
        plan.copies.iter().map(|(name, copy)| format!("{:.12} {name}", copy.docker_name)).collect();
    assert_eq!(copies, ["abababababab anon-db-ababab", "shop_db_data db-data", "shop_reports reports"]);
    assert_eq!(plan.unused, ["shop_old"]);
}

#[test]
fn files_that_differ_from_the_container_are_an_obstacle() {
    for (old, new, expected) in [
        ("PASSWORD: tulip", "PASSWORD: '${UNSET:-}'", "different values of PASSWORD"),
        ("PASSWORD: tulip", "", "different values of PASSWORD"),
        ("--password tulip", "--password ${UNSET:-}", "a different `command`"),
        ("127.0.0.1:", "", "publish port 5432"),
        ("ports:", "x-ports:", "publishes port 5432"),
        ("image: postgres", "image: postgres:${TAG:-1}", "a different `image`"),
        ("command:", "x-command:", "a different `command`"),
        ("command:", "user: '70'\n    command:", "a different `user`"),
        ("command:", "labels: {traefik.enable: 'true'}\n    command:", "a different `labels`"),
        ("'db_data:/data', ", "", "mounts shop_db_data at /data"),
        ("/srv/dumps", "/root/dumps", "mounts /srv/dumps at /dumps"),
        ("'db_data:/data'", "'db_data:/data', '/etc:/host'", "the mount at /host"),
        ("  db:", "  postgres:", "its service isn't in the files"),
    ] {
        let obstacles = compare(&FILE.replace(old, new), &docker()).obstacles.join("\n");
        assert!(obstacles.contains(expected) && !obstacles.contains("tulip"), "{new}: {obstacles}");
    }
}

#[test]
fn neighbours_and_their_neighbours_must_be_named() {
    let container = |project: &str, network: &str, volume: &str, is_running| {
        let mut container = docker().containers.remove(0);
        for (label, value) in [("project", project), ("oneoff", "False")] {
            container.config.labels.0.insert(format!("com.docker.compose.{label}"), value.to_owned());
        }
        let endpoint = container.network_settings.networks.pop_first().unwrap().1;
        container.network_settings.networks.insert(network.to_owned(), endpoint);
        container.mounts.truncate(1);
        container.mounts[0].name = Some(volume.to_owned());
        container.state.running = is_running;
        container
    };
    let all = [
        container("shop", "proxy", "a", true),
        container("edge", "proxy", "static", true),
        container("blog", "own", "static", false),
        container("wiki", "other", "b", true),
    ];
    let named = |names: &str| names.split(' ').map(|name| name.parse().unwrap()).collect();

    let hint = neighbours::check(&named("shop"), &all).unwrap_err().hint.unwrap();
    assert!(hint.contains("start blog") && hint.ends_with("`mill adopt blog edge shop`"), "{hint}");
    assert!(neighbours::check(&named("blog edge shop"), &all).is_ok());
    assert!(neighbours::check(&named("wiki"), &all).is_ok());
    assert_eq!(neighbours::shared_volumes(&named("blog edge shop"), &all), ["static".to_owned()].into());
}

#[test]
fn journal_of_an_earlier_version_gives_the_way_back() {
    let journal: Journal = serde_json::from_str(include_str!("golden/journal.json")).unwrap();
    let records = Records { all: [("shop".parse().unwrap(), journal.into())].into(), ..Records::default() };
    assert_eq!(
        records.docker_commands(),
        ["docker update --restart=on-failure:3 shop-db-1", "docker start shop-db-1"]
    );
}
