//! Writes the records of adoptions.

use mill_model::adoption::AdoptionChanges;

use crate::{Cluster, CommandOutput};

impl Cluster {
    pub(super) fn set_adoptions(&mut self, changes: AdoptionChanges) -> CommandOutput {
        for (project, adoption) in changes {
            match adoption {
                Some(adoption) => self.adoptions.insert(project, adoption),
                None => self.adoptions.remove(&project),
            };
        }
        self.note_change_to_save();
        CommandOutput::Plain
    }
}
