//! DigitalOcean's API v2, as `specification/resources/volumes` in github.com/digitalocean/openapi describes it. The path of a device
//! is that of `driver/node.go` in its CSI driver.

use mill_drivers_storage::cloud::{Change, VolumeListing};
use mill_model::cloud::{Server, ServerListing};
use serde_json::{Value, json};

use super::{Dialect, gibibytes, text};

pub(super) const DIALECT: Dialect = Dialect {
    endpoint: "https://api.digitalocean.com/v2",
    servers: "droplets",
    // The default list leaves GPU Droplets out.
    server_filters: &["", "&type=gpus"],
    page_size: 200,
    next_page: "/links/pages/next",
    message: "/message",
    statuses: ["in-progress", "completed"],
    server,
    volume,
    // A volume that the provider formats would also be mounted by it.
    creation: |name, size, region| json!({ "name": name, "size_gigabytes": size, "region": region }),
    action,
    action_path: |volume, action| format!("/volumes/{}/actions/{action}", volume.id),
};

fn server(droplet: &Value) -> Option<ServerListing> {
    let networks =
        ["v4", "v6"].into_iter().filter_map(|family| droplet["networks"][family].as_array()).flatten();
    Some(ServerListing {
        server: Server { id: droplet["id"].as_u64()?, region: text(droplet, "/region/slug")? },
        name: text(droplet, "/name")?,
        addresses: networks.filter_map(|network| network["ip_address"].as_str()?.parse().ok()).collect(),
    })
}

fn volume(volume: &Value) -> Option<VolumeListing> {
    let (name, droplets) = (text(volume, "/name")?, volume.get("droplet_ids")?);
    Some(VolumeListing {
        id: text(volume, "/id")?,
        size: gibibytes(&volume["size_gigabytes"])?,
        region: text(volume, "/region/slug")?,
        server: if droplets[0].is_null() { None } else { Some(droplets[0].as_u64()?) },
        device: format!("/dev/disk/by-id/scsi-0DO_Volume_{name}"),
        name,
    })
}

fn action(volume: &VolumeListing, change: Change) -> Option<(String, Value)> {
    let region = &volume.region;
    let body = match change {
        Change::Attach(droplet) => json!({ "type": "attach", "droplet_id": droplet, "region": region }),
        Change::Detach(droplet) => json!({ "type": "detach", "droplet_id": droplet, "region": region }),
        Change::Resize(size) => json!({ "type": "resize", "size_gigabytes": size.0 >> 30, "region": region }),
        Change::Destroy => return None,
    };
    Some((format!("/volumes/{}/actions", volume.id), body))
}
