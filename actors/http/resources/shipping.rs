//! Sets, shows and removes the collector of logs and traces.

use std::sync::Arc;

use mill_actors::monitor::shipping_warning;
use mill_actors::raft::ProposeError;
use mill_api::endpoint::EmptyAnswer;
use mill_api::secrets::Value;
use mill_api::shipping::{self, NodeShipping, Shipping, ShippingRequest};
use mill_api::{ApiError, Code};
use mill_drivers_system::error_chain;
use mill_drivers_telemetry::logs::{Chunk, Stream};
use mill_drivers_telemetry::ship::{Batch, Collector, ServiceOutput};
use mill_fsm::level::SHIPPING;
use mill_fsm::{Cluster, Command, shipping as stored};
use mill_model::limits::PATH_BYTES_MAX;
use mill_model::names::NameError;
use mill_model::{Incarnation, SecretBox, Workload};

use crate::caller::Caller;
use crate::refusal::not_proposed;
use crate::router::{Answer, Call, Router};
use crate::server::Server;
use crate::transport::auth;

pub(crate) fn serve(router: &mut Router) {
    router.serve(shipping::GET, get).serve(shipping::SET, set).serve(shipping::REMOVE, remove);
}

/// Returns a warning for each node whose logs the collector doesn't take.
pub(super) async fn warnings(server: &Server, cluster: &Cluster, caller: &Caller) -> Vec<String> {
    if cluster.shipping.is_none() || caller.is_passed_on || caller.role.only().is_some() {
        return vec![];
    }
    let nodes = nodes(server, cluster, &auth::root("status".to_owned())).await;
    nodes.iter().filter_map(shipping_warning).map(|warning| warning.to_string()).collect()
}

async fn nodes(server: &Server, cluster: &Cluster, caller: &Caller) -> Vec<NodeShipping> {
    let others =
        server.ask_others(cluster, caller, |api, _| async move { api.call(shipping::GET, &(), &()).await });
    let mut nodes: Vec<NodeShipping> = others.await.into_iter().flat_map(|other| other.nodes).collect();
    nodes.push(server.records.shipped.of(server.node_name()));
    nodes.sort_by(|a, b| a.node.cmp(&b.node));
    nodes
}

async fn get(Call { server, caller, cluster, .. }: Call) -> Answer<Shipping> {
    show(&cluster, nodes(&server, &cluster, &caller).await)
}

fn show(cluster: &Cluster, nodes: Vec<NodeShipping>) -> Answer<Shipping> {
    let stored::Shipping { description, since, traced_per_million, .. } =
        cluster.shipping.clone().ok_or_else(|| {
            ApiError::new(Code::NotFound, "no logs are shipped").hint("`mill ship set URL` names a collector")
        })?;
    Ok(Shipping { description, since, traced_per_million, nodes })
}

async fn set(Call { server, caller, cluster, .. }: Call, request: ShippingRequest) -> Answer<Shipping> {
    if cluster.level < SHIPPING {
        return Err(not_proposed(ProposeError::Level { needs: SHIPPING, level: cluster.level }));
    }
    let (collector, plain) = read(&request)?;
    if !request.skip_test {
        test(&server, &collector).await.map_err(|reason| {
            let hint = match collector {
                Collector::Otlp { .. } => {
                    "check the headers, and that this is the port for HTTP (4318) and not for gRPC (4317)"
                }
                Collector::Syslog { .. } => {
                    "check the port, and that the machine trusts the collector's certificate"
                }
            };
            ApiError::new(Code::Conflict, format!("{} didn't accept a test line", collector.description()))
                .because(format!("from {}: {reason}", server.node_name()))
                .hint(format!("{hint}; `--no-test` sets it anyway"))
        })?;
    }
    let command = || {
        let sealed =
            server.backend.drivers().seal.seal(stored::Shipping::LABEL, &plain).map_err(|error| {
                ApiError::new(Code::Crashed, "the address can't be encrypted").because(error_chain(&error))
            })?;
        Ok(Command::SetShipping(Some(stored::Shipping {
            description: collector.description(),
            sealed: sealed.into(),
            traced_per_million: request.traced_per_million,
            ..Default::default()
        })))
    };
    server.propose_sealed(&caller.doing(&collector.description()), command).await?;
    show(&server.cluster(), vec![])
}

async fn remove(Call { server, caller, cluster, .. }: Call) -> Answer<EmptyAnswer> {
    show(&cluster, vec![])?;
    server.propose(&caller, Command::SetShipping(None)).await?;
    Ok(EmptyAnswer {})
}

/// Returns the collector, and the form in which it is stored.
fn read(request: &ShippingRequest) -> Answer<(Collector, SecretBox<Vec<u8>>)> {
    let wrong = |why: String| {
        ApiError::new(Code::BadRequest, "the collector can't be used")
            .because(why)
            .hint("`mill ship set --help` has examples")
    };
    let text = |value: &Value| String::from_utf8_lossy(value.bytes().expose()).into_owned();
    let collector =
        Collector::parse(&text(&request.url), &request.headers.as_ref().map(text).unwrap_or_default());
    let collector = collector.map_err(|error| wrong(error.to_string()))?;
    let plain = serde_json::to_vec(&collector).map_err(|error| wrong(error.to_string()))?;
    match (request.traced_per_million, &collector) {
        _ if plain.len() > PATH_BYTES_MAX => {
            Err(wrong(format!("address and headers have more than {PATH_BYTES_MAX} bytes")))
        }
        (1_000_001.., _) => Err(wrong("the trace sample rate can't exceed 100%".to_owned())),
        (1.., Collector::Syslog { .. }) => Err(wrong("syslog doesn't support traces".to_owned())),
        _ => Ok((collector, SecretBox::new(plain))),
    }
}

async fn test(server: &Server, collector: &Collector) -> Result<(), String> {
    let line = || {
        let chunk = Chunk {
            at: server.now(),
            alloc: "test-2222".parse()?,
            incarnation: Incarnation(1),
            stream: Stream::Stdout,
            bytes: "This is a test. The output of containers will come the same way.\n".into(),
            missing: None,
        };
        Ok(ServiceOutput { service: Workload { project: "mill".parse()?, name: "test".parse()? }, chunk })
    };
    let batch = Batch::Output(vec![line().map_err(|error: NameError| error.to_string())?]);
    let node = server.node_name();
    server
        .backend
        .drivers()
        .shipper
        .ship(collector, &node, Arc::new(batch))
        .await
        .map_err(|error| error_chain(&error))
}
