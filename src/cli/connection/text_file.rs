//! Reads text files in the encodings in which people save them.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use mill_model::limits::CONFIG_BYTES_MAX;

/// Returns the text of a file that is no larger than a config file may be.
pub fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = vec![];
    let limit = u64::try_from(CONFIG_BYTES_MAX).unwrap_or(u64::MAX);
    File::open(path)?.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > CONFIG_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    mill_config::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
