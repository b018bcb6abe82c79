//! Hetzner Cloud's API v1, as `hcloud/schema` and `hcloud/volume.go` in github.com/hetznercloud/hcloud-go use it.

use mill_drivers_storage::cloud::{Change, VolumeListing};
use mill_model::cloud::{Server, ServerListing};
use serde_json::{Value, json};

use super::{Dialect, gibibytes, text};

pub(super) const DIALECT: Dialect = Dialect {
    endpoint: "https://api.hetzner.cloud/v1",
    servers: "servers",
    server_filters: &[""],
    page_size: 50,
    next_page: "/meta/pagination/next_page",
    message: "/error/message",
    statuses: ["running", "success"],
    server,
    volume,
    creation: |name, size, location| json!({ "name": name, "size": size, "location": location }),
    action,
    action_path: |_, action| format!("/actions/{action}"),
};

fn server(server: &Value) -> Option<ServerListing> {
    let networks =
        server["private_net"].as_array().into_iter().flatten().chain([&server["public_net"]["ipv4"]]);
    Some(ServerListing {
        server: Server { id: server["id"].as_u64()?, region: text(server, "/location/name")? },
        name: text(server, "/name")?,
        addresses: networks.filter_map(|network| network["ip"].as_str()?.parse().ok()).collect(),
    })
}

fn volume(volume: &Value) -> Option<VolumeListing> {
    let server = volume.get("server")?;
    Some(VolumeListing {
        id: volume["id"].as_u64()?.to_string(),
        name: text(volume, "/name")?,
        size: gibibytes(&volume["size"])?,
        region: text(volume, "/location/name")?,
        server: if server.is_null() { None } else { Some(server.as_u64()?) },
        device: text(volume, "/linux_device")?,
    })
}

fn action(volume: &VolumeListing, change: Change) -> Option<(String, Value)> {
    let (name, body) = match change {
        Change::Attach(server) => ("attach", json!({ "server": server, "automount": false })),
        Change::Detach(_) => ("detach", json!({})),
        Change::Resize(size) => ("resize", json!({ "size": size.0 >> 30 })),
        Change::Destroy => return None,
    };
    Some((format!("/volumes/{}/actions/{name}", volume.id), body))
}
