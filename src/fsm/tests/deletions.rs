//! Tests what returns with the data of a deleted volume or a purged project, and to whom.

use mill_model::choices::DeployChoices;
use mill_model::compose::ProjectOrigin;
use mill_model::{ProjectName, TransferId, VolumeId};

use super::*;
use crate::anonymous::VolumeOwner;
use crate::data_origin::DataOrigin;
use crate::presence::Presence;
use crate::transfer::{Transfer, TransferKind, TransferState};
use crate::volume::Volume;

/// The time at which the transfers begin.
const BEGUN_AT: u64 = 15;

fn shop() -> ProjectName {
    "shop".parse().unwrap()
}

fn id(name: &str) -> VolumeId {
    format!("shop/{name}").parse().unwrap()
}

fn owner(path: &str, used_at: u64) -> VolumeOwner {
    VolumeOwner { service: name(1), slot: 0, path: path.to_owned(), used_at: Timestamp(used_at) }
}

fn volume(owner: Option<VolumeOwner>) -> Volume {
    Volume {
        node: NodeId(1),
        node_name: "one".parse().unwrap(),
        size: None,
        created_at: Timestamp(1),
        is_deleted: false,
        is_stamped: true,
        awaits_mirror: false,
        written_until: None,
        copied_at: None,
        clean_task: None,
        copied_from: None,
        data_created_at: None,
        backups: Default::default(),
        disk: None,
        owner,
        directory: None,
        standby: None,
        presence: Presence::Present,
        fingerprint: None,
    }
}

fn restore() -> TransferKind {
    TransferKind::Restore { backup: "f688".to_owned() }
}

/// Brings back the data that these anonymous volumes had.
fn transfer(kind: TransferKind, returning: &[(&str, VolumeOwner)]) -> Transfer {
    let origin = |(name, owner): &(&str, VolumeOwner)| {
        let owner = Some(owner.clone());
        (id(name).name, DataOrigin { created_at: None, copied_from: None, clean_task: None, owner })
    };
    Transfer {
        id: TransferId(BEGUN_AT),
        project: shop(),
        volumes: returning.iter().map(|(name, _)| (id(name).name, None)).collect(),
        to: NodeId(1),
        kind,
        state: TransferState::Copied,
        bytes: Bytes(0),
        standby: None,
        is_switch: false,
        clean_task: None,
        origins: returning.iter().map(origin).collect(),
    }
}

#[test]
fn returning_anonymous_volume_displaces_its_successor_only_on_request_or_if_it_is_newer() {
    for (kind, used_at, is_listed, displaces) in [
        (restore(), 10, false, false),
        (restore(), 20, false, true),
        (restore(), 30, false, true),
        (restore(), BEGUN_AT, false, true),
        (TransferKind::Import, 10, false, true),
        (restore(), 30, true, false),
        (TransferKind::Import, 10, true, true),
    ] {
        let mut cluster = bootstrapped();
        cluster.volumes.insert(id("logs"), volume(Some(owner("/logs", 20))));
        cluster.volumes.insert(id("new"), volume(Some(owner("/data", 20))));
        if is_listed {
            cluster.volumes.insert(id("old"), volume(Some(owner("", 10))));
        }
        let transfer = transfer(kind.clone(), &[("old", owner("/data", used_at))]);
        let returned = cluster.reclaim_place(&id("old"), &transfer).unwrap().unwrap();

        let path_of = |name| cluster.volumes[&id(name)].owner.as_ref().unwrap().path.as_str();
        let expected = if displaces { ["/data", "", "/logs"] } else { ["", "/data", "/logs"] };
        let paths = [returned.path.as_str(), path_of("new"), path_of("logs")];
        assert_eq!(paths, expected, "{kind:?}, used at {used_at}, listed: {is_listed}");
    }
}

#[test]
fn anonymous_volume_keeps_its_present_path_unless_other_data_returns_to_that() {
    for (present, of_other, expected) in
        [("/v2", "/logs", "/v2"), ("/v2", "/v2", "/v1"), ("", "/logs", "/v1")]
    {
        let mut cluster = bootstrapped();
        cluster.volumes.insert(id("data"), volume(Some(owner(present, 20))));
        let returning = [("data", owner("/v1", 10)), ("other", owner(of_other, 10))];
        let returned = cluster.reclaim_place(&id("data"), &transfer(TransferKind::Import, &returning));
        assert_eq!(returned.unwrap().unwrap().path, expected, "{present}, {of_other}");
    }
}

#[test]
fn deletions_belong_together_until_their_own_project_is_deployed() {
    let mut cluster = bootstrapped();
    // Deletes a volume of `shop`, lists its last deletions, and then deploys a project.
    let mut last_after = |deleted, deployed| {
        cluster.volumes.insert(id(deleted), volume(None));
        apply(&mut cluster, 3, Command::DeleteVolume(id(deleted))).unwrap();
        let last: String = cluster.last_deletions(&shop()).map(|(id, _)| id.name.to_string()).collect();
        apply(&mut cluster, 3, begin(&target(deployed, 0))).unwrap();
        last
    };
    assert_eq!(last_after("a", "blog"), "a");
    assert_eq!(last_after("b", "shop"), "ab");
    assert_eq!(last_after("c", "shop"), "c");
}

#[test]
fn closed_port_and_skipped_files_return_after_two_purges() {
    let with = |choices| ProjectOrigin { choices: Some(choices), ..ProjectOrigin::default() };
    let first = DeployChoices {
        closed_ports: ["db:5432".parse().unwrap()].into(),
        open_ports: [].into(),
        skips_override: true,
        skips_env_file: true,
    };
    let second = DeployChoices { open_ports: first.closed_ports.clone(), ..DeployChoices::default() };

    let mut cluster = bootstrapped();
    for choices in [first.clone(), second] {
        cluster.origins.insert(shop(), with(choices));
        cluster.purge_settings(&shop());
    }
    assert!(cluster.origins.is_empty());
    cluster.restore_settings(&shop());
    assert_eq!(cluster.choices(&shop()), first);
}

#[test]
fn token_between_two_purges_stays_behind_the_first() {
    let mut cluster = bootstrapped();
    let purge = || Command::PurgeProject { project: shop(), by: String::new(), keeps_secrets: false };
    apply(&mut cluster, 10, purge()).unwrap();
    let between = cluster.next_token;
    let token = NewToken {
        name: "tenant".parse().unwrap(),
        role: role_of("shop"),
        grant: Default::default(),
        hash: [9; 32],
        expires_at: None,
        uses: None,
        by: String::new(),
    };
    apply(&mut cluster, 20, Command::CreateToken(token)).unwrap();
    // No other token keeps the first purge on record.
    cluster.tokens = cluster.tokens.clone().into_iter().filter(|(_, it)| it.id == between).collect();
    apply(&mut cluster, 30, purge()).unwrap();
    assert_eq!(cluster.purge_before(&shop(), between), Some(Timestamp(10)));
}
