//! Tests the levels that commands need.

use std::sync::Arc;

use mill_model::spec::{VolumeKind, VolumeMount};
use mill_model::{Bytes, Ceilings, TaskSpec};

use super::specs::{needs_applications, project_level, task_level};
use super::*;
use crate::{Command, DeployKind, NewDeploy};

#[test]
fn size_of_shared_memory_needs_its_level_in_deploys_and_tasks() {
    for (size, level) in [(None, OLDEST), (Some(Bytes(1 << 28)), SHM_SIZES)] {
        let mut task = TaskSpec::new("job".parse().unwrap(), "job:1".parse().unwrap());
        task.container.options.shm_size = size;
        let (project, by) = ("shop".parse::<mill_model::ProjectName>().unwrap(), String::new());
        let target = ProjectSpec { name: project.clone(), services: vec![], tasks: vec![task.clone()] };
        let deploy = Command::BeginDeploy(NewDeploy::new(DeployKind::Deploy, Arc::new(target), by.clone()));
        let spawn = Command::SpawnTask { id: "job-2222".parse().unwrap(), project, spec: Arc::new(task), by };
        assert_eq!([deploy.level(), spawn.level()], [level; 2]);
    }
}

#[test]
fn volume_needs_the_newer_level_only_for_what_earlier_nodes_would_misread() {
    let mount = |size| VolumeMount::new("data".parse().unwrap(), "/data", VolumeKind::Persistent { size });
    let sized = mount(Some(Bytes(1 << 30)));
    let (shared, empty) =
        (VolumeMount { shared: true, ..sized.clone() }, VolumeMount { copy: Some(false), ..sized.clone() });
    for (volume, level) in [
        (VolumeMount { cloud: true, ..sized.clone() }, REMOTE_VOLUMES),
        (
            VolumeMount { kind: VolumeKind::Nfs { source: "nas:/data".to_owned() }, ..sized.clone() },
            REMOTE_VOLUMES,
        ),
        (sized, VOLUMES),
        (mount(None), SHARED_VOLUMES),
        (shared, SHARED_VOLUMES),
        (empty, SHARED_VOLUMES),
    ] {
        let mut task = TaskSpec::new("job".parse().unwrap(), "job:1".parse().unwrap());
        task.container.volumes.push(volume);
        let project = ProjectSpec { name: "shop".parse().unwrap(), services: vec![], tasks: vec![task] };
        assert_eq!([project_level(&project), task_level(&project.tasks[0])], [level; 2]);
    }
}

#[test]
fn resources_that_no_config_names_are_fixed_until_all_nodes_do_without_ceilings() {
    let mut task = TaskSpec::new("job".parse().unwrap(), "job:1".parse().unwrap());
    task.container.set_resources(RESERVATION, Ceilings::default());
    let asked = ProjectSpec { name: "shop".parse().unwrap(), services: vec![], tasks: vec![task] };
    for (level, reserved) in [(SHM_SIZES, FIXED_RESOURCES), (APPLICATIONS, RESERVATION)] {
        let mut project = asked.clone();
        apply_defaults(&mut project, level);
        assert_eq!(project.tasks[0].container.resources, reserved);
        assert_eq!(needs_applications(&project), level == APPLICATIONS);
    }
}
