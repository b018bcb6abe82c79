//! Holds the handlers of the API, one file for each resource. `serve` in each connects them with their routes.

mod actors;
pub(crate) mod adoption;
mod backup_schedule;
mod backup_secrets;
pub(crate) mod backups;
mod builders;
mod certs;

mod daemon;
pub(crate) mod data_origins;
mod deploys;
mod dns;
pub(super) mod domains;
mod failover;
mod host_certs;
mod images;
mod inspect;
mod join;
pub(super) mod layers;
mod load;
mod maintenance;
mod mesh;
mod metrics;
mod nodes;
pub(super) mod notify;
mod ports;
pub(super) mod problems;
mod projects;
mod provider;
mod rebalance;
mod recovery;
mod refused_calls;
mod registries;
mod registry_images;
mod replaced_budget;
pub(crate) mod replaced_data;
mod routes;
mod seal;
mod secrets;
mod services;
mod settings;
pub(super) mod shipping;
mod signals;
mod status;
pub(super) mod tasks;
mod tokens;
pub(super) mod top;
pub(super) mod transfers;
mod volumes;

use super::router::Router;
use super::streams;

pub(super) fn router() -> Router {
    let resources = [
        actors::serve,
        backup_schedule::serve,
        backup_secrets::serve,
        backups::serve,
        deploys::rehearsals::serve,
        failover::serve,
        certs::serve,
        daemon::serve,
        deploys::begin::serve,
        deploys::pull::serve,
        deploys::reload::serve,
        deploys::submit::serve,
        signals::serve,
        dns::serve,
        host_certs::serve,
        images::serve,
        layers::serve,
        builders::serve,
        inspect::serve,
        join::serve,
        load::serve,
        maintenance::serve,
        mesh::serve,
        metrics::serve,
        nodes::serve,
        notify::serve,
        domains::serve,
        shipping::serve,
        ports::serve,
        problems::serve,
        projects::serve,
        provider::serve,
        rebalance::serve,
        recovery::serve,
        registries::serve,
        registry_images::serve,
        routes::serve,
        seal::serve,
        secrets::serve,
        services::serve,
        settings::serve,
        status::serve,
        tasks::serve,
        tokens::serve,
        top::serve,
        replaced_data::serve,
        transfers::serve,
        volumes::serve,
        streams::archives::serve,
        streams::exports::serve,
        streams::imports::serve,
        adoption::serve,
        streams::events::serve,
        streams::exec::serve,
        streams::forward::serve,
        streams::task_input::serve,
        streams::logs::serve,
        streams::progress::serve,
    ];
    let mut router = Router::new();
    resources.into_iter().for_each(|serve: fn(&mut Router)| serve(&mut router));
    router
}
