//! Reads the version of glibc that a binary needs.

use mill_local::package::Glibc;
use object::Endianness;
use object::elf::FileHeader64;
use object::read::elf::FileHeader as _;

/// Returns the newest of the symbol versions that it asks for, such as `GLIBC_2.34`. A static binary has none.
pub(super) fn needed_glibc(binary: &[u8]) -> Result<Option<Glibc>, object::Error> {
    let header = FileHeader64::<Endianness>::parse(binary)?;
    let endian = header.endian()?;
    let sections = header.sections(endian, binary)?;
    let Some((mut libraries, link)) = sections.gnu_verneed(endian, binary)? else { return Ok(None) };
    let names = sections.strings(endian, binary, link)?;

    let mut newest = None;
    while let Some((_, mut versions)) = libraries.next()? {
        while let Some(version) = versions.next()? {
            let name = String::from_utf8_lossy(version.name(endian, names)?);
            newest = newest.max(name.strip_prefix("GLIBC_").and_then(Glibc::parse));
        }
    }
    Ok(newest)
}
