//! Chooses the address ranges of a new cluster, and checks if this machine can take part in its mesh.

use std::net::{IpAddr, Ipv4Addr};

use mill_actors::kit::Crash;
use mill_api::daemon::{InitRequest, MeshKind};
use mill_api::{ApiError, Code};
use mill_drivers_network::mesh::{Mesh, MeshError};
use mill_drivers_system::host::InterfaceAddress;
use mill_model::networks::{is_reachable, overlap, usual};
use mill_model::{Ipv4Net, Networks};

/// The networks that are asked for, or the usual ones.
///
/// # Errors
/// This machine uses them already, or can have no mesh.
pub(super) async fn choose(
    mesh: &dyn Mesh,
    request: &InitRequest,
    advertise: IpAddr,
) -> Result<Networks, ApiError> {
    let is_reachable = is_reachable(&advertise);
    let wanted = request.mesh.unwrap_or(if is_reachable { MeshKind::Wireguard } else { MeshKind::None });
    let bad = |message: String, hint: &str| Err(ApiError::new(Code::BadRequest, message).hint(hint));
    let has_mesh = wanted == MeshKind::Wireguard;
    if has_mesh && !is_reachable {
        return bad(
            format!("no other machine can reach {advertise}"),
            "set an address that other nodes can reach with `--advertise`, or disable the mesh",
        );
    }
    if !has_mesh && request.mesh_cidr.is_some() {
        return bad(
            "a mesh network can't be set without a mesh".to_owned(),
            "leave out `--mesh-cidr`, or `--mesh none`",
        );
    }
    if has_mesh && let Some(why) = problem(mesh).await {
        return Err(no_mesh(&why));
    }
    let used = mesh.networks().await.map_err(|error| unseen(&error))?;
    let usual = usual(has_mesh, &used);
    let networks = Networks {
        mesh: request.mesh_cidr.map(|network| network.trunc()).or(usual.mesh),
        services: request.service_cidr.map_or(usual.services, |network| network.trunc()),
    };
    if networks.mesh.is_some_and(|mesh| overlap(&mesh, &networks.services)) {
        return bad(
            "nodes and services can't have the same addresses".to_owned(),
            "`--mesh-cidr` and `--service-cidr` mustn't overlap",
        );
    }
    match networks.clash(&used) {
        None => Ok(networks),
        Some(clash) => Err(ApiError::new(Code::Conflict, "the cluster's networks are in use here")
            .because(clash.to_string())
            .hint(format!(
                "use `--{}-cidr` to choose a range that no machine of the cluster uses",
                clash.of.trim_end_matches('s')
            ))),
    }
}

/// Returns the reason that this machine can't take part in any mesh. `None` if it can.
pub(super) async fn problem(mesh: &dyn Mesh) -> Option<String> {
    mesh.kind().await.err().map(|error| Crash::from(error).to_string())
}

fn no_mesh(why: &str) -> ApiError {
    ApiError::new(Code::Unavailable, "this machine can't have an encrypted mesh")
        .because(why)
        .hint("try `modprobe tun`; on a trusted network, `--mesh none` disables the mesh")
}

/// This machine doesn't say which networks it uses.
pub(super) fn unseen(error: &MeshError) -> ApiError {
    ApiError::new(Code::Unavailable, "failed to list this machine's networks").because(error.to_string())
}

/// An address with its network's prefix.
pub(super) fn place(network: &Ipv4Net, address: Ipv4Addr) -> Option<InterfaceAddress> {
    network
        .contains(&address)
        .then_some(InterfaceAddress { address: address.into(), prefix: network.prefix_len() })
}

/// The network of such an address.
pub(super) fn of(net: InterfaceAddress) -> Option<Ipv4Net> {
    match net.address {
        IpAddr::V4(address) => Ipv4Net::new(address, net.prefix).ok().map(|network| network.trunc()),
        IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use mill_drivers_network::mesh::FakeMesh;

    use super::*;

    #[tokio::test]
    async fn what_is_asked_for_is_had_or_refused_in_words() {
        let there = "10.0.0.1".parse().unwrap();
        let cidr = |text: &str| Some(text.parse::<Ipv4Net>().unwrap());
        let mesh = FakeMesh::default();
        mesh.uses(&["10.0.0.0/24", "10.99.0.0/16"]);
        let choose = async |request: InitRequest, advertise: IpAddr| {
            choose(&mesh, &request, advertise).await.map_err(|error| format!("{error:?}"))
        };
        let usual = choose(InitRequest::default(), there).await.unwrap();
        assert!(usual.mesh.is_some_and(|mesh| mesh != mill_model::networks::MESH), "that is in use");
        assert_eq!(choose(InitRequest::default(), [127, 0, 0, 1].into()).await.unwrap().mesh, None);
        let own = InitRequest { mesh_cidr: cidr("10.5.1.7/16"), ..InitRequest::default() };
        assert_eq!(choose(own, there).await.unwrap().mesh, cidr("10.5.0.0/16"));
        let none = Some(MeshKind::None);
        for (request, said) in [
            (InitRequest { mesh_cidr: cidr("10.99.0.0/16"), ..InitRequest::default() }, "--mesh-cidr"),
            (InitRequest { service_cidr: cidr("10.0.0.0/16"), ..InitRequest::default() }, "--service-cidr"),
            (
                InitRequest { mesh: none, mesh_cidr: cidr("10.5.0.0/16"), ..InitRequest::default() },
                "leave out",
            ),
            (
                InitRequest {
                    mesh_cidr: cidr("10.5.0.0/16"),
                    service_cidr: cidr("10.5.1.0/24"),
                    ..InitRequest::default()
                },
                "mustn't overlap",
            ),
        ] {
            let refused = choose(request, there).await.unwrap_err();
            assert!(refused.contains(said), "{refused}");
        }
        let wireguard = InitRequest { mesh: Some(MeshKind::Wireguard), ..InitRequest::default() };
        assert!(choose(wireguard.clone(), [127, 0, 0, 1].into()).await.unwrap_err().contains("--advertise"));
        mesh.be_broken(true);
        assert!(choose(wireguard, there).await.unwrap_err().contains("--mesh none"));
    }
}
