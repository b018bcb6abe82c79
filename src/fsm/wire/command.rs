//! Encodes and decodes log entries.

use std::sync::Arc;

use mill_model::{AllocId, DeployId, NodeId, ProjectName, TaskSpec, TokenId};
use mill_protos::v1 as pb;
use pb::entry::Command as Kind;
use prost::Message as _;

use super::Wire;
use super::access::{author, new_token};
use super::alloc::{status, stop_reason, version, workload};
use super::deploy::{outcome, reason, step_state};
use super::once::once;
use super::read::{Malformed, each, required, text, texts, time};
use super::{certificate, keys, node, project_change, rebalance, spec};
use crate::command::{Command, Entry, NewAlloc};
use crate::level::LEVEL;
use crate::rejected::Halt;

impl Entry {
    /// The bytes that the log keeps.
    pub fn encode(&self) -> Vec<u8> {
        self.message(None)
    }

    /// The same, for a node that waits for it elsewhere and knows it again by `request`: [`request_of`].
    pub fn encode_for(&self, request: u64) -> Vec<u8> {
        self.message(Some(request))
    }

    fn message(&self, request: Option<u64>) -> Vec<u8> {
        let (author, once, command) = match &self.command {
            Command::Audited { author, once, command } => {
                (Some(author.wire()), once.as_ref().map(Wire::wire), command.as_ref())
            }
            command => (None, None, command),
        };
        let (level, command) = (self.command.level(), Some(command.wire()));
        pb::Entry { level, now_ms: self.now.0, command, author, once, request }.encode_to_vec()
    }

    /// Reads an entry of this binary's level or below.
    ///
    /// # Errors
    /// The entry is above the level, or its bytes make no sense.
    pub fn decode(bytes: &[u8]) -> Result<Self, Halt> {
        let message = pb::Entry::decode(bytes).map_err(Halt::Undecodable)?;
        if message.level > LEVEL {
            return Err(Halt::Level { needs: message.level });
        }
        let read = || {
            let command = command(required(message.command, "command")?, message.level)?;
            let command = match message.author.map(author) {
                Some(author) => {
                    let once = message.once.map(once).transpose()?;
                    Command::Audited { author, once, command: Box::new(command) }
                }
                None => command,
            };
            Ok(Self { now: time(message.now_ms), command })
        };
        read().map_err(Halt::Malformed)
    }
}

/// Returns the number by which the node that forwarded an entry recognizes it; `None` if no other node waits for the
/// entry.
pub fn request_of(entry: &[u8]) -> Option<u64> {
    /// Nothing else of an entry: what isn't named here is skipped, not read.
    #[derive(prost::Message)]
    struct Request {
        #[prost(fixed64, optional, tag = "49")]
        request: Option<u64>,
    }
    Request::decode(entry).ok()?.request
}

impl Wire for Command {
    type Message = Kind;

    #[expect(clippy::too_many_lines, reason = "a table, in which each command stands once")]
    fn wire(&self) -> Kind {
        match self {
            // Its level is the entry's.
            Command::Bootstrap { level: _, cluster_id, node, admin_token_hash, ca_certificate, networks } => {
                let (cluster_id, ca_certificate) = (cluster_id.clone(), ca_certificate.clone());
                let (node, networks) = (Some(node.wire()), Some(networks.wire()));
                let admin_token_hash = admin_token_hash.to_vec();
                Kind::Bootstrap(pb::Bootstrap {
                    cluster_id,
                    node,
                    admin_token_hash,
                    ca_certificate,
                    networks,
                })
            }
            Command::AdmitNode(new) => Kind::AdmitNode(new.wire()),
            Command::LabelNode { node, set, unset } => Kind::LabelNode(node::label_wire(*node, set, unset)),
            Command::DrainNode { node, drains } => {
                Kind::DrainNode(pb::DrainNode { node: node.0, drains: *drains, keeps_volumes: false })
            }
            Command::DrainStateless(node) => {
                Kind::DrainNode(pb::DrainNode { node: node.0, drains: true, keeps_volumes: true })
            }
            Command::DrainNodes(nodes) => {
                Kind::DrainNodes(pb::DrainNodes { nodes: nodes.iter().map(|node| node.0).collect() })
            }
            Command::ReportRoundTrips(id, times) => Kind::ReportRoundTrips(pb::ReportRoundTrips {
                times: Some(node::round_trips_to_message(*id, times)),
            }),
            Command::RemoveNode(node) => Kind::RemoveNode(pb::RemoveNode { node: node.0 }),
            Command::RaiseLevel(level) => Kind::RaiseLevel(pb::RaiseLevel { level: *level }),
            Command::RegisterNode(facts) => Kind::RegisterNode(pb::RegisterNode { node: Some(facts.wire()) }),
            Command::BeginDeploy(deploy) => Kind::BeginDeploy(deploy.wire()),
            Command::ApplyProject(change) => Kind::ApplyProject(change.wire()),
            Command::AdvanceTrial(deploy, change) => {
                Kind::AdvanceTrial(super::trial::message(*deploy, change))
            }
            Command::CancelDeploy { deploy, outcome } => {
                Kind::CancelDeploy(pb::CancelDeploy { deploy: deploy.0, outcome: outcome.wire().into() })
            }
            Command::AdvanceStep { deploy, name, state, reason } => {
                let (name, state, reason) =
                    (name.to_string(), state.wire().into(), reason.as_ref().map(Wire::wire));
                Kind::AdvanceStep(pb::AdvanceStep { deploy: deploy.0, name, state, reason })
            }
            Command::EndDeploy(deploy) => Kind::EndDeploy(pb::EndDeploy { deploy: deploy.0 }),
            Command::PlaceAllocs(allocs) => {
                Kind::PlaceAllocs(pb::PlaceAllocs { allocs: allocs.iter().map(Wire::wire).collect() })
            }
            Command::StopAllocs { allocs, reason } => {
                Kind::StopAllocs(pb::StopAllocs { allocs: ids(allocs), reason: reason.wire().into() })
            }
            Command::ReportAllocs { node, statuses } => {
                let statuses = statuses.iter().map(Wire::wire).collect();
                Kind::ReportAllocs(pb::ReportAllocs { node: node.0, statuses })
            }
            Command::ForgetProject(project) => {
                Kind::ForgetProject(pb::ForgetProject { project: project.to_string() })
            }
            Command::SetSecret { secret, sealed, by } => {
                let (secret, by) = (secret.to_string(), by.clone());
                Kind::SetSecret(pb::SetSecret { secret, sealed: sealed.clone(), by, if_version: None })
            }
            Command::UpdateSecret { secret, sealed, by, if_version } => {
                let (secret, sealed, by) = (secret.to_string(), sealed.clone(), by.clone());
                Kind::SetSecret(pb::SetSecret { secret, sealed, by, if_version: Some(*if_version) })
            }
            Command::DeleteSecret { secret, by } => {
                Kind::DeleteSecret(pb::DeleteSecret { secret: secret.to_string(), by: by.clone() })
            }
            Command::StartAllocs(allocs) => Kind::StartAllocs(pb::StartAllocs { allocs: ids(allocs) }),
            Command::ForgetAllocs(allocs) => Kind::ForgetAllocs(pb::ForgetAllocs { allocs: ids(allocs) }),
            Command::CreateToken(new) => Kind::CreateToken(new.wire()),
            Command::RevokeToken { token, even_last_admin } => {
                Kind::RevokeToken(pb::RevokeToken { token: token.0, even_last_admin: *even_last_admin })
            }
            Command::SetRegistry { host, user, sealed, by } => {
                let (host, user) = (host.to_string(), user.clone());
                Kind::SetRegistry(pb::SetRegistry { host, user, sealed: sealed.clone(), by: by.clone() })
            }
            Command::DeleteRegistry { host } => {
                Kind::DeleteRegistry(pb::DeleteRegistry { host: host.to_string() })
            }
            Command::RotateCa { certificate, cross, until, sealed_key } => {
                let (certificate, cross) = (certificate.clone(), cross.clone());
                let (until_ms, sealed_key) = (until.0, sealed_key.clone());
                Kind::RotateCa(pb::RotateCa { certificate, cross, until_ms, sealed_key })
            }
            Command::DeleteVolume(id) => Kind::DeleteVolume(pb::DeleteVolume { id: id.to_string() }),
            Command::ForgetVolume(id) => Kind::ForgetVolume(pb::ForgetVolume { id: id.to_string() }),
            Command::ResetVolume(id) => Kind::ResetVolume(pb::ResetVolume { id: id.to_string() }),
            Command::AdoptVolume { id, node } => {
                Kind::AdoptVolume(pb::AdoptVolume { id: id.to_string(), node: node.0 })
            }
            Command::Data(command) => Kind::Data(command.wire()),
            Command::SetAdoptions(changes) => Kind::SetAdoptions(pb::SetAdoptions {
                projects: changes
                    .iter()
                    .map(|(project, it)| super::adoption::to_message(project, it.as_ref()))
                    .collect(),
            }),
            Command::RecordImageCheck(project, tag, check) => {
                Kind::RecordImageCheck(super::image_update::record_to_message(project, tag, check))
            }
            Command::DeployNewerImage(project, tags, backups) => {
                Kind::DeployNewerImage(super::image_update::deploy_to_message(project, tags, backups))
            }
            Command::RecordPulls(project, images) => {
                Kind::RecordPulls(super::origin::pulls_to_message(project, images))
            }
            Command::SetOrigin(project, origin) => {
                Kind::SetOrigin(pb::SetOrigin { origin: Some(super::origin::to_message((project, origin))) })
            }
            Command::PurgeProject { project, by, keeps_secrets } => Kind::PurgeProject(pb::PurgeProject {
                project: project.to_string(),
                by: by.clone(),
                keeps_secrets: *keeps_secrets,
            }),
            Command::SetMaintenance(project, maintenance) => Kind::SetMaintenance(pb::SetMaintenance {
                project: project.to_string(),
                maintenance: maintenance.as_deref().map(Wire::wire),
            }),
            Command::ExpireProject(project) => {
                Kind::ExpireProject(pb::ExpireProject { project: project.to_string() })
            }
            Command::SetShipping(new) => {
                Kind::SetShipping(pb::SetShipping { shipping: new.as_ref().map(Wire::wire) })
            }
            Command::Notify(command) => Kind::Notify(command.wire()),
            Command::EndRevocation { host } => Kind::EndRevocation(pb::EndRevocation { host: host.clone() }),
            Command::AddImage(new) => Kind::AddImage(super::image::addition(new)),
            Command::HoldImage { id, node, is_held } => {
                Kind::HoldImage(pb::HoldImage { id: id.to_string(), node: node.0, is_held: *is_held })
            }
            Command::HoldRegistryImage { image, node, is_held } => {
                Kind::HoldRegistryImage(pb::HoldRegistryImage {
                    image: image.to_string(),
                    node: node.0,
                    is_held: *is_held,
                })
            }
            Command::Rehearse(project, step) => {
                Kind::Rehearse(super::rehearsal::step_to_message(project, step))
            }
            Command::Observe(observation) => {
                Kind::Observe(super::timeline::observation_to_message(observation))
            }
            Command::ChangeDomain(name, change) => {
                Kind::ChangeDomain(super::domain::change_to_message(name, change))
            }
            Command::DeleteImage(id) => Kind::DeleteImage(pb::DeleteImage { id: id.to_string() }),
            Command::SetIssuer { issuer, external_key, dns_key } => {
                Kind::SetIssuer(certificate::issuer_message(issuer, external_key.as_ref(), dns_key.as_ref()))
            }
            Command::AddCertificate(own) => Kind::AddCertificate(own.wire()),
            Command::RemoveCertificate { host } => {
                Kind::RemoveCertificate(pb::RemoveCertificate { host: host.clone() })
            }
            Command::ScheduleRenewal { host, until, at } => Kind::ScheduleRenewal(pb::ScheduleRenewal {
                host: host.clone(),
                until_ms: until.0,
                at_ms: at.0,
            }),
            Command::SetAcmeAccount { directory, account } => {
                let (directory, account) = (directory.clone(), Some(account.wire()));
                Kind::SetAcmeAccount(pb::SetAcmeAccount { directory, account })
            }
            Command::FinishOrder(order) => Kind::FinishOrder(order.wire()),
            Command::RotateKeys(new) => Kind::RotateKeys(new.wire()),
            Command::ResealValues(new) => Kind::ResealValues(new.wire()),
            Command::ChangeSettings(change) => Kind::ChangeSettings(change.wire()),
            Command::BeginRebalance { after_return } => {
                Kind::BeginRebalance(pb::BeginRebalance { after_return: *after_return })
            }
            Command::MoveReplica(id) => Kind::MoveReplica(pb::MoveReplica { alloc: id.to_string() }),
            Command::EndRebalance(end) => Kind::EndRebalance(pb::EndRebalance { end: Some(end.wire()) }),
            Command::AuditOnly => Kind::Witness(pb::Witness {}),
            Command::SpawnTask { id, project, spec, by } => {
                Kind::SpawnTask(spawn_task(id, project, spec, by))
            }
            Command::KillTask(id) => Kind::KillTask(pb::KillTask { id: id.to_string() }),
            // Its author stands beside it in the entry.
            Command::Audited { command, .. } => command.wire(),
        }
    }
}

fn ids<'a>(allocs: impl IntoIterator<Item = &'a AllocId>) -> Vec<String> {
    allocs.into_iter().map(ToString::to_string).collect()
}

fn spawn_task(id: &AllocId, project: &ProjectName, spec: &TaskSpec, by: &str) -> pb::SpawnTask {
    let (id, project) = (id.to_string(), project.to_string());
    pb::SpawnTask { id, project, spec: Some(spec.wire()), by: by.to_owned() }
}

#[expect(clippy::too_many_lines, reason = "a table, in which each command stands once")]
fn command(kind: Kind, level: u32) -> Result<Command, Malformed> {
    Ok(match kind {
        Kind::Bootstrap(message) => bootstrap(message, level)?,
        Kind::RegisterNode(message) => Command::RegisterNode(node::facts(required(message.node, "node")?)?),
        Kind::AdmitNode(message) => Command::AdmitNode(node::admission(message)?),
        Kind::LabelNode(message) => node::label_node(&message)?,
        Kind::DrainNode(message) => drain(message),
        Kind::DrainNodes(message) => Command::DrainNodes(message.nodes.into_iter().map(NodeId).collect()),
        Kind::ReportRoundTrips(message) => {
            let (id, times) = node::read_round_trips(message.times.ok_or("round trips")?);
            Command::ReportRoundTrips(id, times)
        }
        Kind::RemoveNode(message) => Command::RemoveNode(NodeId(message.node)),
        Kind::RaiseLevel(message) => Command::RaiseLevel(message.level),
        Kind::BeginDeploy(message) => Command::BeginDeploy(project_change::deploy(message)?),
        Kind::ApplyProject(message) => Command::ApplyProject(Box::new(project_change::read(message)?)),
        Kind::CancelDeploy(message) => cancel_deploy(message)?,
        Kind::AdvanceTrial(message) => super::trial::command(message)?,
        Kind::AdvanceStep(message) => advance_step(message)?,
        Kind::EndDeploy(message) => Command::EndDeploy(DeployId(message.deploy)),
        Kind::PlaceAllocs(message) => Command::PlaceAllocs(each(message.allocs, new_alloc)?),
        Kind::StopAllocs(message) => Command::StopAllocs {
            reason: stop_reason(message.reason())?,
            allocs: texts(&message.allocs, "alloc id")?,
        },
        Kind::ReportAllocs(message) => {
            Command::ReportAllocs { node: NodeId(message.node), statuses: each(message.statuses, status)? }
        }
        Kind::ForgetProject(message) => Command::ForgetProject(text(&message.project, "project name")?),
        Kind::SetSecret(pb::SetSecret { secret, sealed, by, if_version: None }) => {
            Command::SetSecret { secret: text(&secret, "secret")?, sealed, by }
        }
        Kind::SetSecret(pb::SetSecret { secret, sealed, by, if_version: Some(if_version) }) => {
            Command::UpdateSecret { secret: text(&secret, "secret")?, sealed, by, if_version }
        }
        Kind::DeleteSecret(message) => {
            Command::DeleteSecret { secret: text(&message.secret, "secret")?, by: message.by }
        }
        Kind::StartAllocs(message) => Command::StartAllocs(texts(&message.allocs, "alloc id")?),
        Kind::ForgetAllocs(message) => Command::ForgetAllocs(texts(&message.allocs, "alloc id")?),
        Kind::CreateToken(message) => Command::CreateToken(new_token(message)?),
        Kind::RevokeToken(message) => {
            Command::RevokeToken { token: TokenId(message.token), even_last_admin: message.even_last_admin }
        }
        Kind::SetRegistry(pb::SetRegistry { host, user, sealed, by }) => {
            Command::SetRegistry { host: text(&host, "registry")?, user, sealed, by }
        }
        Kind::RotateKeys(message) => Command::RotateKeys(keys::rotation(message)?),
        Kind::ResealValues(message) => Command::ResealValues(keys::resealed(message)?),
        Kind::DeleteVolume(message) => Command::DeleteVolume(text(&message.id, "volume")?),
        Kind::ResetVolume(message) => Command::ResetVolume(text(&message.id, "volume")?),
        Kind::AdoptVolume(message) => super::volume::read_adoption(&message)?,
        Kind::SetAdoptions(message) => {
            Command::SetAdoptions(each(message.projects, super::adoption::read_change)?.into_iter().collect())
        }
        Kind::RecordPulls(message) => super::origin::read_pulls(&message)
            .map(|(project, images)| Command::RecordPulls(project, images))?,
        Kind::RecordImageCheck(message) => super::image_update::read_record(message)?,
        Kind::DeployNewerImage(message) => super::image_update::read_deploy(message)?,
        Kind::SetOrigin(message) => super::origin::read_command(message)?,
        Kind::SetMaintenance(message) => super::maintenance::read_command(message)?,
        Kind::PurgeProject(message) => super::origin::read_purge(message)?,
        Kind::ExpireProject(message) => Command::ExpireProject(text(&message.project, "project name")?),
        Kind::SetShipping(message) => Command::SetShipping(message.shipping.map(super::shipping::read)),
        Kind::Notify(message) => Command::Notify(super::notify::command(message)?),
        Kind::Data(message) => Command::Data(super::transfer::command(message)?),
        Kind::EndRevocation(message) => Command::EndRevocation { host: message.host },
        Kind::AddImage(message) => Command::AddImage(super::image::read_addition(message)?),
        Kind::HoldImage(message) => super::image::read_holding(&message)?,
        Kind::HoldRegistryImage(pb::HoldRegistryImage { image, node, is_held }) => {
            Command::HoldRegistryImage { image: text(&image, "image")?, node: NodeId(node), is_held }
        }
        Kind::Rehearse(message) => super::rehearsal::read_step(message)?,
        Kind::Observe(message) => Command::Observe(super::timeline::read_observation(message)?),
        Kind::ChangeDomain(message) => super::domain::read_change(message)?,
        Kind::DeleteImage(message) => Command::DeleteImage(text(&message.id, "image")?),
        Kind::ForgetVolume(message) => Command::ForgetVolume(text(&message.id, "volume")?),
        Kind::SetIssuer(message) => certificate::set_issuer(message)?,
        Kind::AddCertificate(message) => Command::AddCertificate(certificate::own(message)),
        Kind::RemoveCertificate(message) => Command::RemoveCertificate { host: message.host },
        Kind::ScheduleRenewal(message) => certificate::schedule_renewal(message),
        Kind::SetAcmeAccount(message) => certificate::set_account(message)?,
        Kind::FinishOrder(message) => Command::FinishOrder(certificate::finished(message)?),
        Kind::ChangeSettings(message) => Command::ChangeSettings(rebalance::settings_change(message)?),
        Kind::BeginRebalance(pb::BeginRebalance { after_return }) => Command::BeginRebalance { after_return },
        Kind::MoveReplica(message) => Command::MoveReplica(text(&message.alloc, "alloc id")?),
        Kind::EndRebalance(message) => {
            Command::EndRebalance(rebalance::rebalance_end(required(message.end, "end")?)?)
        }
        Kind::Witness(pb::Witness {}) => Command::AuditOnly,
        Kind::SpawnTask(message) => spawned(message)?,
        Kind::KillTask(message) => Command::KillTask(text(&message.id, "alloc id")?),
        Kind::RotateCa(pb::RotateCa { certificate, cross, until_ms, sealed_key }) => {
            Command::RotateCa { certificate, cross, until: time(until_ms), sealed_key }
        }
        Kind::DeleteRegistry(message) => Command::DeleteRegistry { host: text(&message.host, "registry")? },
    })
}

fn cancel_deploy(message: pb::CancelDeploy) -> Result<Command, Malformed> {
    Ok(Command::CancelDeploy { deploy: DeployId(message.deploy), outcome: outcome(message.outcome())? })
}

fn advance_step(message: pb::AdvanceStep) -> Result<Command, Malformed> {
    Ok(Command::AdvanceStep {
        deploy: DeployId(message.deploy),
        name: text(&message.name, "step name")?,
        state: step_state(message.state())?,
        reason: message.reason.map(reason).transpose()?,
    })
}

fn spawned(message: pb::SpawnTask) -> Result<Command, Malformed> {
    Ok(Command::SpawnTask {
        id: text(&message.id, "alloc id")?,
        project: text(&message.project, "project name")?,
        spec: Arc::new(spec::task(required(message.spec, "task")?)?),
        by: message.by,
    })
}

fn bootstrap(message: pb::Bootstrap, level: u32) -> Result<Command, Malformed> {
    Ok(Command::Bootstrap {
        level,
        cluster_id: message.cluster_id,
        node: node::facts(required(message.node, "node")?)?,
        admin_token_hash: message.admin_token_hash.as_slice().try_into().map_err(|_| "token hash")?,
        ca_certificate: message.ca_certificate,
        networks: node::networks(message.networks)?,
    })
}

impl Wire for NewAlloc {
    type Message = pb::NewAlloc;

    fn wire(&self) -> pb::NewAlloc {
        pb::NewAlloc {
            id: self.id.to_string(),
            workload: Some(self.workload.wire()),
            index: self.index,
            version: Some(self.version.wire()),
            node: self.node.0,
            deploy: self.deploy.0,
        }
    }
}

fn new_alloc(message: pb::NewAlloc) -> Result<NewAlloc, Malformed> {
    Ok(NewAlloc {
        id: text(&message.id, "alloc id")?,
        workload: workload(&required(message.workload, "workload")?)?,
        index: message.index,
        version: version(&required(message.version, "version")?)?,
        node: NodeId(message.node),
        deploy: DeployId(message.deploy),
    })
}

const fn drain(message: pb::DrainNode) -> Command {
    let pb::DrainNode { node, drains, keeps_volumes } = message;
    if keeps_volumes {
        Command::DrainStateless(NodeId(node))
    } else {
        Command::DrainNode { node: NodeId(node), drains }
    }
}
