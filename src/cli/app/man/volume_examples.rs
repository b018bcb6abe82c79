//! Lists the examples of the `mill volume` commands.

use super::Example;

pub(super) const EXAMPLES: &[(&str, &[Example])] = &[
    ("volume", &[("mill volume list", "List persistent volumes and their nodes.")]),
    ("volume list", &[("mill volume list", "List persistent volumes and their nodes.")]),
    (
        "volume reset",
        &[("mill volume reset shop/db-data", "Start with an empty volume after losing its node.")],
    ),
    (
        "volume move",
        &[("mill volume move shop/db-data node-2", "Move the volume and its database to node-2.")],
    ),
    (
        "volume create",
        &[("mill volume create shop/db-data", "Create a volume that the Compose file marks as external.")],
    ),
    (
        "volume import",
        &[(
            "mill volume import shop/db-data --docker shop_db-data",
            "Import a Docker Compose volume before the first `mill up`.",
        )],
    ),
    (
        "volume release",
        &[(
            "mill volume release shop/db-data",
            "Detach the volume from a failed node without the usual delay.",
        )],
    ),
    ("volume confirm", &[("mill volume confirm shop/db-data", "Start the database without a leader.")]),
    ("volume failover", &[("mill volume failover shop/db-data", "Start the database on its standby copy.")]),
    ("volume backup", &[("mill volume backup shop/db-data", "Back up the volume now.")]),
    ("volume backups", &[("mill volume backups shop/db-data", "List the volume's backups, oldest first.")]),
    (
        "volume restore",
        &[
            ("mill volume restore shop/db-data", "Restore the latest backup."),
            ("mill volume restore --all -p shop", "Restore all volumes of a project."),
            (
                "mill volume restore --all --at 3d",
                "Return the project's volumes to their backups of three days ago.",
            ),
        ],
    ),
    (
        "volume revert",
        &[
            ("mill volume revert shop/db-data", "Undo the last import or restore."),
            ("mill volume revert --all -p shop", "Undo `mill down --volumes`."),
        ],
    ),
    ("volume replaced", &[("mill volume replaced shop/db-data", "List the data that you can revert to.")]),
    ("volume cancel", &[("mill volume cancel shop/db-data", "Cancel the running move, restore or import.")]),
    ("volume delete", &[("mill volume delete shop/db-data", "Delete the volume and all its data.")]),
];
