//! The collector of logs.

use mill_protos::v1 as pb;

use super::Wire;
use super::read::time;
use crate::shipping::Shipping;

impl Wire for Shipping {
    type Message = pb::Shipping;

    fn wire(&self) -> pb::Shipping {
        pb::Shipping {
            description: self.description.clone(),
            sealed: self.sealed.to_vec(),
            has_old_key: self.has_old_key,
            since_ms: self.since.0,
            traced_per_million: self.traced_per_million,
        }
    }
}

pub(super) fn read(message: pb::Shipping) -> Shipping {
    let pb::Shipping { description, sealed, has_old_key, since_ms, traced_per_million } = message;
    Shipping { description, sealed: sealed.into(), has_old_key, since: time(since_ms), traced_per_million }
}
