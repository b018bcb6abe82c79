//! Generates the manual's table of operations from [`allows`]. `UPDATE_GOLDEN=1` rewrites the page.

use std::fmt::Write as _;
use std::fs;

use super::{Backing, Kind, Operation, Protection, Refusal, allows};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/volume-kinds.md");

const INTRODUCTION: &str = "\
# Volume kinds

<!-- Generated from src/fsm/volume_kind: UPDATE_GOLDEN=1 cargo test -p mill-fsm volume_kind. -->

The storage that holds a volume's files decides what you can do with the volume.

| Kind | Storage | How you get one |
|---|---|---|
| Directory | A directory on the node's disk. | [A volume without a size](../guides/volumes.md#add-a-volume). |
| Image | An ext4 file system in a file on the node's disk. | [A volume with a size](../guides/volumes.md#set-a-size). |
| Host path | The source directory of a bind mount. | [A bind mount that is backed up](../operate/backup.md#back-up-a-directory). |
| Cloud | A block device of the cloud provider. | [A cloud volume](../guides/cloud-volumes.md). |

An anonymous volume is a directory or an image, and supports the same operations as a named one. This page doesn't cover ephemeral
and NFS volumes, for which `mill volume` has no commands.

## Operations

A supported operation can still be refused because of the volume's state, for example while its node is down.

| Operation | Directory | Image | Host path | Cloud |
|---|---|---|---|---|
";

const NOTES: &str = "
A directory becomes an image before it gets a mirror. Deleting a host path removes only Mill's record of it, and a reset is accepted
once its files or its node are gone.

## Refusals

| Cause | What to do |
|---|---|
";

const BACKINGS: [Backing; 4] = [Backing::Directory, Backing::Image, Backing::HostPath, Backing::Cloud];
const PROTECTIONS: [Protection; 3] = [Protection::None, Protection::Standby, Protection::Mirror];

/// Defines the rows in their order. The match makes sure that no operation lacks one.
macro_rules! rows {
    ($($operation:ident => $label:literal,)*) => {
        [$(Operation::$operation),*].map(|operation| match operation {
            $(Operation::$operation => (operation, $label),)*
        })
    };
}

#[test]
fn table_of_operations_is_up_to_date() {
    let page = page();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(PAGE, &page).unwrap();
    }
    assert_eq!(fs::read_to_string(PAGE).unwrap(), page, "UPDATE_GOLDEN=1 rewrites {PAGE}");
}

fn page() -> String {
    let rows = rows! {
        BackUp => "Back up: `mill volume backup`",
        Restore => "Restore a backup: `mill volume restore`",
        Import => "Import files: `mill volume import`",
        Revert => "Undo a restore or an import: `mill volume revert`",
        Move => "Move to another node: `mill volume move`, `mill drain`",
        MoveByCopy => "Move by copying the files",
        Reattach => "Move by attaching the device: `mill volume release`",
        Resize => "Copy into another size: `--size`",
        Grow => "Grow in place: a larger `size` in the config",
        AddStandby => "Have a [standby copy](../guides/standby.md)",
        AddMirror => "Have a [mirror](../guides/mirrors.md)",
        FailOver => "Fail over to a copy: `mill volume failover`",
        Discard => "Start empty after a node's loss: `disposable`",
        Empty => "Empty: `mill volume reset`",
        Delete => "Delete: `mill volume delete`",
        Undelete => "Undo a deletion: `mill volume revert`",
        AssignToReplica => "Become an anonymous volume in `mill adopt`",
        Export => "Return to Docker in `mill adopt`",
    };

    let mut page = INTRODUCTION.to_owned();
    let mut refusals: Vec<Refusal> = vec![];
    for (operation, label) in rows {
        let answers = BACKINGS
            .map(|backing| PROTECTIONS.map(|protection| allows(operation, Kind { backing, protection })));
        writeln!(page, "| {label} | {} |", answers.map(cell).join(" | ")).unwrap();

        for refusal in answers.into_iter().flatten().filter_map(Result::err) {
            if !refusals.contains(&refusal) {
                refusals.push(refusal);
            }
        }
    }

    page.push_str(NOTES);
    refusals.sort_by_key(ToString::to_string);
    for refusal in refusals {
        writeln!(page, "| {refusal} | {} |", refusal.remedy("VOLUME")).unwrap();
    }
    page
}

/// Summarizes the answers for one backing, which are in the order of [`PROTECTIONS`].
fn cell(answers: [Result<(), Refusal>; 3]) -> &'static str {
    match answers.map(|answer| answer.is_ok()) {
        [true, true, true] => "yes",
        [false, false, false] => "no",
        [true, true, false] => "without a mirror",
        [false, true, true] => "with a standby copy or a mirror",
        other => panic!("the table has no words for {other:?}"),
    }
}
