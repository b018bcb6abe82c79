//! Defines the progress of pulling an image: for a deploy's progress, and for an alloc that waits for the image.

use std::fmt;

use mill_model::Digest;
use mill_model::text::transfer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Progress of a node in pulling an image. Bytes are counted as they go over the network: compressed.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pulling {
    /// Bytes there so far.
    pub bytes_done: u64,
    /// All bytes; 0 while not known.
    pub bytes_total: u64,
    /// Its layers, the lowest first; none while not known.
    #[serde(default)]
    pub layers: Vec<Layer>,
    /// Error of the last attempt, while no data has arrived since: the pull is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// Progress of one layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Layer {
    /// Of its compressed bytes.
    pub digest: Digest,
    /// Bytes there so far.
    pub bytes_done: u64,
    /// Total number of bytes.
    pub bytes_total: u64,
    /// True if the layer is unpacked.
    pub unpacked: bool,
}

impl Pulling {
    /// Returns the fetched share of the image, 0 to 100. `None` if the total size isn't known.
    pub fn percent(&self) -> Option<u64> {
        let done = u128::from(self.bytes_done.min(self.bytes_total)) * 100;
        done.checked_div(u128::from(self.bytes_total)).and_then(|percent| u64::try_from(percent).ok())
    }

    /// Returns the progress that the byte counts don't show: layers unpacked after all data has arrived, and errors.
    pub fn beside_bytes(&self) -> Option<String> {
        let unpacked = self.layers.iter().filter(|layer| layer.unpacked).count();
        match &self.trouble {
            Some(trouble) => Some(format!("trying again: {trouble}")),
            None if self.layers.is_empty() => None,
            None if self.bytes_done >= self.bytes_total && unpacked < self.layers.len() => {
                Some(format!("unpacked {unpacked} of {} layers", self.layers.len()))
            }
            None => None,
        }
    }
}

impl fmt::Display for Pulling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes_total {
            0 => f.write_str("manifest")?,
            total => write!(f, "{} of {}", transfer(self.bytes_done), transfer(total))?,
        }
        self.beside_bytes().map_or(Ok(()), |more| write!(f, ", {more}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(bytes_done: u64, bytes_total: u64, unpacked: bool) -> Layer {
        let digest = format!("sha256:{}", "a".repeat(64)).parse().unwrap();
        Layer { digest, bytes_done, bytes_total, unpacked }
    }

    #[test]
    fn it_says_what_is_there_and_what_keeps_the_rest() {
        let pulling = |layers: &[Layer], trouble: Option<&str>| Pulling {
            bytes_done: layers.iter().map(|layer| layer.bytes_done).sum(),
            bytes_total: layers.iter().map(|layer| layer.bytes_total).sum(),
            layers: layers.to_vec(),
            trouble: trouble.map(str::to_owned),
        };
        let table = [
            (pulling(&[], None), None, "manifest"),
            (pulling(&[], Some("refused")), None, "manifest, trying again: refused"),
            (
                pulling(&[layer(5_000_000, 5_000_000, true), layer(1_500_000, 8_000_000, false)], None),
                Some(50),
                "6.5 MB of 13 MB",
            ),
            (
                pulling(&[layer(8, 8, true), layer(8, 8, false)], None),
                Some(100),
                "16 B of 16 B, unpacked 1 of 2 layers",
            ),
            (pulling(&[layer(2, 8, false)], Some("reset")), Some(25), "2 B of 8 B, trying again: reset"),
        ];
        for (pulling, percent, text) in table {
            assert_eq!((pulling.percent(), pulling.to_string().as_str()), (percent, text));
        }
    }
}
