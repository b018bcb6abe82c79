//! One function per command. Each checks everything first and changes the state last.

mod absences;
mod access;
mod addresses;
mod adoptions;
mod allocs;
mod backups;
mod certificates;
mod cloud;
mod container_network;
mod deploys;
mod directories;
mod disposable;
mod due_tasks;
mod images;
mod join_uses;
mod kept_services;
mod keys;
mod maintenance;
mod mirror_changes;
mod mirror_switches;
mod mirrors;
mod nodes;
mod origins;
mod pins;
mod presence;
mod project_changes;
mod pulls;
mod purge;
mod rebalance;
mod replacements;
mod secrets;
mod spawns;
mod standbys;
mod steps;
mod stranded_names;
mod stranded_routes;
mod timeline;
mod transfers;
mod trials;
mod volumes;

use std::collections::BTreeSet;

use mill_model::limits;

use self::nodes::InitialCluster;
use crate::access::{Author, RegistryLogin};
use crate::cluster::Cluster;
use crate::command::{ApplyResult, Command, CommandOutput, Entry};
use crate::event::{Event, EventKind};
use crate::invariants::ChangedState;
use crate::rejected::{Halt, Rejected};

impl Cluster {
    /// Applies one log entry.
    ///
    /// A rejected command changes nothing but the time.
    ///
    /// # Errors
    /// [`Halt`]: the entry can't be understood, and nothing after it may be applied.
    pub fn apply(&mut self, entry: &[u8]) -> Result<ApplyResult, Halt> {
        let entry = Entry::decode(entry)?;
        self.time = self.time.max(entry.now);
        let mut next = self.clone();
        let mut touched = ChangedState::default();
        let (author, once, command) = match entry.command {
            Command::Audited { author, once, command } => (Some(author), once, *command),
            command => (None, None, command),
        };
        if let Some(told) = self.repeated(once.as_ref()) {
            return Ok(told);
        }
        let quota = self.quota_for(author.as_ref(), &command);
        let result = next.run(command, &mut touched).and_then(|done| {
            quota.check(self, &next)?;
            if let Some(author) = author {
                next.audit(author, &done);
            }
            if let Some(once) = once {
                next.keep_once(once, done.clone());
            }
            next.check_touched(&touched).map_err(Rejected::Invariant)?;
            Ok(done)
        });
        if result.is_ok() {
            *self = next;
        }
        Ok(result)
    }

    /// Returns the result that a command would have now, and changes nothing.
    ///
    /// # Errors
    /// The command would be refused.
    pub fn dry_run(&self, author: &Author, command: Command) -> ApplyResult {
        let quota = self.quota_for(Some(author), &command);
        let mut next = self.clone();
        let output = next.run(command, &mut ChangedState::default())?;
        quota.check(self, &next)?;
        Ok(output)
    }

    #[expect(clippy::too_many_lines, reason = "a table, in which each command stands once")]
    fn run(&mut self, command: Command, touched: &mut ChangedState) -> ApplyResult {
        if !self.is_bootstrapped() && !matches!(command, Command::Bootstrap { .. }) {
            return Err(Rejected::NotBootstrapped);
        }
        match command {
            Command::Bootstrap { level, cluster_id, node, admin_token_hash, ca_certificate, networks } => {
                self.bootstrap(InitialCluster {
                    level,
                    cluster_id,
                    node,
                    admin_token_hash,
                    ca_certificate,
                    networks,
                })
            }
            Command::AdmitNode(new) => self.admit_node(new, touched),
            Command::RegisterNode(facts) => self.register_node(facts),
            Command::LabelNode { node, set, unset } => self.label_node(node, &set, &unset),
            Command::DrainNode { node, drains } => self.drain_node(node, drains, false),
            Command::DrainStateless(node) => self.drain_node(node, true, true),
            Command::DrainNodes(nodes) => self.drain_nodes(&nodes),
            Command::ReportRoundTrips(node, times) => self.report_round_trips(node, times),
            Command::RemoveNode(node) => self.remove_node(node, touched),
            Command::RaiseLevel(level) => self.raise_level(level),
            Command::BeginDeploy(deploy) => self.begin_deploy(deploy, BTreeSet::new()),
            Command::ApplyProject(change) => self.apply_project(*change, touched),
            Command::AdvanceTrial(deploy, change) => self.advance_trial(deploy, change),
            Command::CancelDeploy { deploy, outcome } => self.cancel_deploy(deploy, outcome),
            Command::AdvanceStep { deploy, name, state, reason } => {
                self.advance_step(deploy, &name, state, reason)
            }
            Command::EndDeploy(deploy) => self.end_deploy(deploy),
            Command::PlaceAllocs(allocs) => self.place_allocs(allocs, touched),
            Command::StopAllocs { allocs, reason } => self.stop_allocs(&allocs, reason),
            Command::ReportAllocs { node, statuses } => self.report_allocs(node, statuses, touched),
            Command::StartAllocs(allocs) => Ok(self.start_allocs(&allocs)),
            Command::ForgetAllocs(allocs) => self.forget_allocs(&allocs),
            Command::ForgetProject(project) => self.forget_project(&project),
            Command::SetSecret { secret, sealed, by } => self.set_secret(secret, sealed, by, touched),
            Command::UpdateSecret { secret, sealed, by, if_version } => {
                self.check_secret_version(&secret, if_version)?;
                self.set_secret(secret, sealed, by, touched)
            }
            Command::DeleteSecret { secret, by } => self.delete_secret(&secret, by, touched),
            Command::CreateToken(new) => self.create_token(new),
            Command::RevokeToken { token, even_last_admin } => self.revoke_token(token, even_last_admin),
            Command::SetRegistry { host, user, sealed, by } => {
                let login = RegistryLogin { user, sealed, set_at: self.time, set_by: by, has_old_key: false };
                self.set_registry(host, login)
            }
            Command::DeleteRegistry { host } => self.delete_registry(&host),
            Command::RotateCa { certificate, cross, until, sealed_key } => {
                self.rotate_ca(access::NewCa { certificate, cross, until, sealed_key })
            }
            Command::RotateKeys(new) => self.rotate_keys(new),
            Command::ResealValues(new) => self.reseal_values(new),
            Command::SpawnTask { id, project, spec, by } => {
                self.spawn_task(id, spawns::SpawnInput { project, spec, by }, touched)
            }
            Command::KillTask(id) => self.kill_task(&id),
            Command::DeleteVolume(volume) => self.delete_volume(&volume),
            Command::ForgetVolume(volume) => self.forget_volume(&volume),
            Command::ResetVolume(volume) => self.reset_volume(&volume),
            Command::AdoptVolume { id, node } => self.adopt_volume(&id, node),
            Command::Data(command) => self.run_data_command(command),
            Command::SetOrigin(project, origin) => self.set_origin(project, origin),
            Command::SetAdoptions(changes) => Ok(self.set_adoptions(changes)),
            Command::RecordPulls(project, images) => Ok(self.record_pulls(project, images)),
            Command::RecordImageCheck(project, tag, check) => self.record_image_check(&project, tag, *check),
            Command::DeployNewerImage(project, tags, backups) => {
                self.deploy_newer_images(&project, &tags, backups)
            }
            Command::PurgeProject { project, by, keeps_secrets } => {
                let mut data = self.project_data(&project);
                if keeps_secrets {
                    data.secrets.clear();
                }
                self.purge_project(&project, &data, &by, touched)
            }
            Command::ExpireProject(project) => self.expire_project(&project, touched),
            Command::Rehearse(project, step) => self.advance_rehearsal(&project, step, touched),
            Command::SetMaintenance(project, maintenance) => self.set_maintenance(project, maintenance),
            Command::SetShipping(new) => self.set_shipping(new),
            Command::Notify(command) => self.run_notify_command(command),
            Command::EndRevocation { host } => self.end_revocation(&host),
            Command::AddImage(new) => self.add_image(new),
            Command::HoldImage { id, node, is_held } => self.hold_image(&id, node, is_held),
            Command::HoldRegistryImage { image, node, is_held } => {
                Ok(self.hold_registry_image(&image, node, is_held))
            }
            Command::DeleteImage(id) => self.delete_image(&id),
            Command::SetIssuer { issuer, external_key, dns_key } => {
                self.set_issuer(issuer, external_key, dns_key)
            }
            Command::AddCertificate(own) => self.add_certificate(own),
            Command::RemoveCertificate { host } => self.remove_certificate(host),
            Command::ScheduleRenewal { host, until, at } => self.schedule_renewal(&host, until, at),
            Command::SetAcmeAccount { directory, account } => self.set_acme_account(&directory, account),
            Command::FinishOrder(order) => self.finish_order(order),
            Command::ChangeDomain(name, change) => self.change_domain(name, change),
            Command::Observe(observation) => self.observe(observation),
            Command::ChangeSettings(change) => self.change_settings(&change),
            Command::BeginRebalance { after_return } => self.begin_rebalance(after_return),
            Command::MoveReplica(alloc) => self.move_replica(alloc),
            Command::EndRebalance(end) => self.end_rebalance(end),
            Command::AuditOnly => Ok(CommandOutput::Plain),
            // An entry has one author: `apply` took it off.
            Command::Audited { command, .. } => self.run(*command, touched),
        }
    }

    fn record(&mut self, kind: EventKind) {
        self.events.push_back(Event { id: self.next_event, at: self.time, kind });
        self.next_event += 1;
        while self.events.len() > limits::EVENTS_KEPT {
            self.events.pop_front();
        }
    }
}
