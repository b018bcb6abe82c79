//! Executes requests to the provider. One may take effect long after its caller has gone, and may fail after its effect.

use mill_model::cloud::{Change, VolumeListing};
use mill_volume::{CloudOperation, OperationError, Reply};

use super::Progress;
use crate::world::data::SkippedStep;
use crate::world::log::note;
use crate::world::{Event, SimResult, World};

/// A request on its way to the provider.
#[derive(Debug)]
pub(crate) struct CloudRequest {
    /// The number of the operation that waits for the answer.
    number: u64,
    operation: CloudOperation,
}

impl World {
    pub(super) fn ask_provider(&mut self, number: u64, operation: CloudOperation) -> Progress {
        let longest = if self.wild && self.dice.percent(5) { 30_000 } else { 600 };
        let pause = self.dice.between(10, longest);
        self.at(pause, Event::Cloud(CloudRequest { number, operation }));
        Progress::Pending
    }

    pub(crate) fn provider_answers(&mut self, CloudRequest { number, operation }: CloudRequest) -> SimResult {
        let reply = if self.fails_by_chance() { None } else { self.provider_acts(operation) };
        let reply = reply.filter(|_| !self.fails_by_chance());
        self.finish_operation(number, reply.ok_or_else(|| OperationError::failed("the provider refuses")));
        self.judge_data()
    }

    fn provider_acts(&mut self, operation: CloudOperation) -> Option<Reply> {
        note!(self, "the provider executes {operation:?}");
        let cloud = &mut self.volumes.cloud;
        let hides_server = self.volumes.skipped == Some(SkippedStep::Detach);
        match operation {
            CloudOperation::FindByName(id) | CloudOperation::FindById(id) => {
                let mut listing = cloud.volume(&id).map(|volume| volume.listing.clone());
                listing.iter_mut().filter(|_| hides_server).for_each(|listing| listing.server = None);
                Some(Reply::Listing(listing))
            }
            CloudOperation::Create { name, size, near } => {
                let listing = VolumeListing {
                    id: name.clone(),
                    device: name.clone(),
                    name,
                    size,
                    region: near.region,
                    server: None,
                };
                cloud.create(listing.clone()).then_some(Reply::Listing(Some(listing)))
            }
            // A provider may confirm an action that it hasn't carried out.
            CloudOperation::Change(_, Change::Detach(_)) if self.wild && self.dice.percent(10) => {
                Some(Reply::Done)
            }
            CloudOperation::Change(listing, change) => {
                cloud.change(&listing.id, change).then_some(Reply::Done)
            }
        }
    }
}
