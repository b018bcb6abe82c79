//! age files that hold a label and a value.

use std::io::{Read as _, Write as _};

use age::x25519::Identity;
use age::{DecryptError, Decryptor, Encryptor, Recipient};
use mill_model::SecretBox;

use super::SealError;

/// Bytes of a label's length, before the label.
const LENGTH_BYTES: usize = 2;

/// Encrypts a value for several recipients.
pub(super) fn encrypt(
    recipients: &[&dyn Recipient],
    label: &str,
    value: &SecretBox<Vec<u8>>,
) -> Result<Vec<u8>, SealError> {
    let length = u16::try_from(label.len()).map_err(|_| SealError::Encryption)?;
    let encryptor =
        Encryptor::with_recipients(recipients.iter().copied()).map_err(|_| SealError::Encryption)?;
    let mut sealed = vec![];
    let written = encryptor.wrap_output(&mut sealed).and_then(|mut writer| {
        writer.write_all(&length.to_be_bytes())?;
        writer.write_all(label.as_bytes())?;
        writer.write_all(value.expose())?;
        writer.finish()
    });
    written.map_err(|_| SealError::Encryption)?;
    Ok(sealed)
}

/// Decrypts a value with whichever key fits, and checks its label.
pub(super) fn decrypt(
    identities: &[Identity],
    label: &str,
    sealed: &[u8],
) -> Result<SecretBox<Vec<u8>>, SealError> {
    let failed = |error| match error {
        DecryptError::NoMatchingKeys => SealError::OtherKey,
        _ => SealError::Damaged,
    };
    let decryptor = Decryptor::new_buffered(sealed).map_err(failed)?;
    let keys = identities.iter().map(|identity| identity as &dyn age::Identity);
    let mut reader = decryptor.decrypt(keys).map_err(failed)?;
    // As long as it will be at most: a buffer that grows would leave copies behind.
    let mut labelled = SecretBox::new(Vec::with_capacity(sealed.len()));
    labelled.with(|bytes| reader.read_to_end(bytes)).map_err(|_| SealError::Damaged)?;
    let bytes = labelled.expose();
    let length = bytes.first_chunk::<LENGTH_BYTES>().ok_or(SealError::Damaged)?;
    let begin = LENGTH_BYTES + usize::from(u16::from_be_bytes(*length));
    match bytes.get(LENGTH_BYTES..begin) {
        Some(found) if found == label.as_bytes() => {}
        Some(_) => return Err(SealError::OtherLabel),
        None => return Err(SealError::Damaged),
    }
    Ok(SecretBox::new(bytes.get(begin..).unwrap_or_default().to_vec()))
}
