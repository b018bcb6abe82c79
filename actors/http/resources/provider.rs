//! Sets and shows the provider of cloud volumes, and gives such a volume to another node.

use std::collections::BTreeSet;

use mill_actors::credentials::account;
use mill_actors::raft::ProposeError;
use mill_api::endpoint::EmptyAnswer;
use mill_api::provider::{self, Provider, ProviderNode, ProviderRequest};
use mill_api::volumes::{self, ReleaseRequest, Volume};
use mill_api::{ApiError, Code};
use mill_control::leader::disks::{is_away, match_servers, next_node};
use mill_drivers_storage::cloud::{Account, CloudError, is_safe_endpoint};
use mill_drivers_system::error_chain;
use mill_fsm::cloud::{self as stored, CloudCommand, DiskStep};
use mill_fsm::level::REMOTE_VOLUMES;
use mill_fsm::volume_kind::Operation;
use mill_fsm::{Cluster, Command, DataRefusal};
use mill_model::limits::PATH_BYTES_MAX;
use mill_model::{SecretBox, VolumeId};
use tokio::time::timeout;

use super::transfers::refused;
use super::volumes::describe;
use crate::lookup;
use crate::refusal::not_proposed;
use crate::router::{Answer, Call, Router};
use crate::server::Server;

pub(crate) fn serve(router: &mut Router) {
    router
        .serve(provider::GET, get)
        .serve(provider::SET, set)
        .serve(provider::REMOVE, remove)
        .serve(volumes::RELEASE, release);
}

async fn get(Call { server, cluster, .. }: Call) -> Answer<Provider> {
    show(&server, &cluster).await
}

async fn show(server: &Server, cluster: &Cluster) -> Answer<Provider> {
    let known = cluster
        .provider
        .as_ref()
        .ok_or_else(|| ApiError { code: Code::NotFound, ..refused(&DataRefusal::NoProvider) })?;
    let list = async {
        let account =
            account(cluster, &*server.backend.drivers().seal).map_err(|error| error_chain(&error))?;
        in_time(server, server.backend.drivers().cloud.volumes(&account, None))
            .await
            .map_err(|error| error_chain(&error))
    };
    let own: BTreeSet<String> =
        cluster.disks().map(|(id, volume, _)| cluster.disk_name(id, volume)).collect();
    let listed = list.await;
    let names = listed.iter().flatten().map(|volume| volume.name.clone());
    let node = |node: &mill_fsm::Node| {
        let (server, region) = known.servers.get(&node.facts.id).map(|it| (it.id, it.region.clone())).unzip();
        ProviderNode { node: node.facts.name.clone(), server, region }
    };
    Ok(Provider {
        name: known.name,
        endpoint: known.endpoint.clone(),
        nodes: cluster.nodes.values().map(node).collect(),
        other_volumes: names.filter(|name| name.starts_with("mill-") && !own.contains(name)).collect(),
        trouble: listed.err(),
    })
}

async fn set(Call { server, caller, cluster, .. }: Call, request: ProviderRequest) -> Answer<Provider> {
    if cluster.level < REMOTE_VOLUMES {
        return Err(not_proposed(ProposeError::Level { needs: REMOTE_VOLUMES, level: cluster.level }));
    }
    let account = read(request)?;
    let listed =
        in_time(&server, server.backend.drivers().cloud.servers(&account)).await.map_err(|error| {
            let hint = match error.is_about_token() {
                true => "the token must be allowed to read servers, and to read and change volumes",
                false => "every primary node must reach the provider's API",
            };
            ApiError::new(Code::Conflict, format!("the servers at {} can't be listed", account.provider))
                .because(error_chain(&error))
                .hint(hint)
        })?;
    let (token, before) =
        (SecretBox::new(account.token.expose().clone().into_bytes()), cluster.provider.as_ref());
    let command = || {
        let sealed =
            server.backend.drivers().seal.seal(stored::Provider::LABEL, &token).map_err(|error| {
                ApiError::new(Code::Crashed, "the token can't be encrypted").because(error_chain(&error))
            })?;
        let (name, endpoint, servers) =
            (account.provider, account.endpoint.clone(), match_servers(&cluster, &listed));
        let provider =
            stored::Provider { name, endpoint, sealed: sealed.into(), has_old_key: false, servers };
        Ok(CloudCommand::SetProvider(Some(provider)).into())
    };
    server.propose_sealed(&caller.doing(account.provider.as_str()), command).await?;
    show(&server, &*server.reaches(|cluster| cluster.provider.as_ref() != before).await).await
}

fn read(ProviderRequest { name, token, endpoint }: ProviderRequest) -> Answer<Account> {
    let wrong = |why: &str, hint: &str| {
        ApiError::new(Code::BadRequest, "the provider can't be used").because(why).hint(hint)
    };
    let token = token.bytes().expose().trim_ascii();
    if token.is_empty() || token.len() > PATH_BYTES_MAX || !token.iter().all(u8::is_ascii_graphic) {
        return Err(wrong(
            "a token is one word of letters, digits and signs",
            "copy it again from the provider's console",
        ));
    }
    if endpoint.as_deref().is_some_and(|url| url.len() > PATH_BYTES_MAX || !is_safe_endpoint(url)) {
        return Err(wrong(
            "the token goes only to an `https://` URL, or to a private IPv4 address",
            "leave the endpoint out",
        ));
    }
    Ok(Account {
        provider: name,
        endpoint,
        token: SecretBox::new(String::from_utf8_lossy(token).into_owned()),
    })
}

async fn in_time<T>(
    server: &Server,
    work: impl Future<Output = Result<T, CloudError>>,
) -> Result<T, CloudError> {
    let limit = server.timings.store_question_deadline;
    timeout(limit, work).await.unwrap_or(Err(CloudError::ActionPending { seconds: limit.as_secs() }))
}

async fn remove(Call { server, caller, .. }: Call) -> Answer<EmptyAnswer> {
    let command = CloudCommand::SetProvider(None).into();
    server
        .write(&caller.answering(&EmptyAnswer {}), command, |cluster, _| cluster.provider.is_none())
        .await?;
    Ok(EmptyAnswer {})
}

async fn release(Call { server, caller, .. }: Call, id: VolumeId, request: ReleaseRequest) -> Answer<Volume> {
    let cluster = server.cluster();
    let told = describe(&server.view(&cluster), &id)?;
    let Some(command) = release_command(&server, &cluster, &id, &request)? else { return Ok(told) };
    server.propose(&if request.force { caller.doing("by force") } else { caller }, command).await?;
    let since = |cluster: &Cluster| cluster.disk(&id).map(|(_, disk)| disk.since);
    let after = server.reaches(|after| since(after) != since(&cluster)).await;
    Ok(describe(&server.view(&after), &id).unwrap_or(told))
}

/// `None` if the volume is where it should be, or on its way there.
fn release_command(
    server: &Server,
    cluster: &Cluster,
    id: &VolumeId,
    request: &ReleaseRequest,
) -> Answer<Option<Command>> {
    let conflict = |message: String, hint: String| ApiError::new(Code::Conflict, message).hint(hint);
    cluster.check_operation(id, Operation::Reattach).map_err(|refusal| refused(&refusal))?;
    let (volume, disk) = cluster.disk(id).ok_or_else(|| refused(&DataRefusal::Overtaken))?;
    if volume.is_deleted {
        return match request.force {
            true => Ok(Some(Command::ForgetVolume(id.clone()))),
            false => Err(conflict(
                format!("`{id}` is being deleted"),
                "`--force` forgets it, and leaves it at the provider".to_owned(),
            )),
        };
    }
    cluster.provider.as_ref().ok_or_else(|| refused(&DataRefusal::NoProvider))?;
    let asked =
        request.node.as_ref().map(|name| lookup::node(cluster, name)).transpose()?.map(|node| node.facts.id);
    let (down, node) = (server.down(), &volume.node_name);
    let (has_gone, (group, to)) =
        (is_away(cluster, &down, volume.node), next_node(cluster, &down, id, asked.or(disk.next_node())));
    if asked == Some(volume.node) {
        return Ok(disk.next_node().map(|_| cluster.disk_step(group, DiskStep::Stay)));
    }
    let to = to.map_err(|reasons| {
        ApiError::new(Code::Unplaceable, format!("no node is available for `{id}`"))
            .because(reasons)
            .hint("`mill nodes` shows what is free, `mill provider show` the regions")
    })?;
    let user = group
        .iter()
        .flat_map(|id| cluster.volume_users(id))
        .map(|(user, _)| user)
        .max_by_key(|user| user.is_task);
    let step = match (user.filter(|_| !has_gone), request.force) {
        (Some(user), _) if user.is_task => {
            return Err(conflict(
                format!("the task {} runs with `{id}`", user.id),
                format!("wait for it to finish, or `mill kill {}`", user.id),
            ));
        }
        (Some(user), true) => {
            return Err(conflict(
                format!("{} runs with `{id}` on {node}, which is up", user.id),
                "leave `--force` out: then it is stopped first".to_owned(),
            ));
        }
        (None, true) => DiskStep::HandOver(to),
        _ if disk.next_node() == Some(to) => return Ok(None),
        _ if has_gone => DiskStep::Fence(to),
        _ => DiskStep::Leave(to),
    };
    Ok(Some(cluster.disk_step(group, step)))
}
