//! Starts a member's background jobs, each as an actor of its own (see [`crate::kit::Job`]).

mod domains;
mod durations;
mod epoch;
mod failover_images;
mod image_checks;
mod image_copies;
mod image_updates;
mod key_rotation;
mod level;
mod log_retention;
mod log_space;
mod registration;
mod registry_copies;
mod rehearsal_space;
mod removal_check;
mod revocation;
mod round_trips;
mod state_backups;
mod store_prune;
mod store_verification;
mod timeline;
mod unseal;
mod verified_starts;
mod volume_recovery;

use crate::kit::{Actor, ActorContext, ChildError};
use crate::member::JobContext;

/// Starts all jobs as children of the caller.
pub fn start(ctx: &ActorContext<impl Actor>, context: &JobContext) -> Result<(), ChildError> {
    context.spawn(ctx, "domains", domains::DomainRecords::new)?;
    context.spawn(ctx, "durations", durations::Durations::new)?;
    context.spawn(ctx, "epoch", epoch::EpochRecord)?;
    context.spawn(ctx, "failover-images", failover_images::FailoverImages::new)?;
    context.spawn(ctx, "image-copies", image_copies::CopyJob::new)?;
    context.spawn(ctx, "image-updates", image_updates::ImageUpdates::new)?;
    context.spawn(ctx, "key-rotation", key_rotation::KeyRotation)?;
    context.spawn(ctx, "level", level::LevelUpgrade)?;
    context.spawn(ctx, "log-retention", log_retention::LogRetention::new)?;
    context.spawn(ctx, "log-space", log_space::LogSpace)?;
    context.spawn(ctx, "registration", registration::Registration)?;
    context.spawn(ctx, "registry-copies", registry_copies::RegistryCopyJob::new)?;
    context.spawn(ctx, "rehearsal-space", rehearsal_space::RehearsalSpace)?;
    context.spawn(ctx, "removal-check", removal_check::RemovalCheck::new)?;
    context.spawn(ctx, "revocation", revocation::Revocation)?;
    context.spawn(ctx, "round-trips", round_trips::RoundTripReports::new)?;
    context.spawn(ctx, "state-backups", state_backups::StateBackups)?;
    context.spawn(ctx, "store-prune", store_prune::StorePrune)?;
    context.spawn(ctx, "store-verification", store_verification::StoreVerification)?;
    context.spawn(ctx, "timeline", timeline::TimelineRecorder)?;
    context.spawn(ctx, "unseal", unseal::Unseal::new)?;
    context.spawn(ctx, "verified-starts", verified_starts::VerifiedStarts)?;
    context.spawn(ctx, "volume-recovery", volume_recovery::VolumeRecovery)
}
