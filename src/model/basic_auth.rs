//! The users of a route, as a secret lists them: `NAME:PASSWORD`, one on each line.

use thiserror::Error;

/// Beginnings of the hashes that `htpasswd` writes. Taken as a password, a hash would let in everybody who has seen it, and
/// not its owner.
const HASHES: [&str; 8] = ["$apr1$", "$2a$", "$2b$", "$2y$", "$1$", "$5$", "$6$", "{SHA}"];

/// Reason why a secret is no list of users. It shows nothing of the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UsersError {
    #[error("it isn't text in UTF-8")]
    Encoding,
    #[error("it names no user")]
    Empty,
    #[error("line {0} isn't `NAME:PASSWORD`")]
    Malformed(usize),
    #[error(
        "line {0} has a hash in place of a password; secrets are encrypted, and take the password itself"
    )]
    Hash(usize),
}

/// Returns each user's line. Empty lines and those that begin with `#` don't count.
///
/// # Errors
/// The first thing that is wrong with the list.
pub fn users(secret: &[u8]) -> Result<Vec<&str>, UsersError> {
    let text = str::from_utf8(secret).ok().filter(|text| !text.contains('\0')).ok_or(UsersError::Encoding)?;
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let read =
        lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| match line
            .split_once(':')
        {
            None | Some(("", _) | (_, "")) => Err(UsersError::Malformed(number)),
            Some((name, _)) if name.contains(char::is_control) => Err(UsersError::Malformed(number)),
            Some((_, password)) if HASHES.iter().any(|hash| password.starts_with(hash)) => {
                Err(UsersError::Hash(number))
            }
            Some(_) => Ok(line),
        });
    let users: Vec<&str> = read.collect::<Result<_, _>>()?;
    if users.is_empty() { Err(UsersError::Empty) } else { Ok(users) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_read_as_editors_save_them_or_the_fault_is_named() {
        let saved = "\u{feff}# staff\r\nann:correct horse\r\n\r\nbob:a:b \r\n";
        assert_eq!(users(saved.as_bytes()), Ok(vec!["ann:correct horse", "bob:a:b"]));
        for (secret, error) in [
            (&b"\xff\xfea\0:\0b\0"[..], UsersError::Encoding),
            (b"a\0:\0b\0", UsersError::Encoding),
            (b"\n# none\n", UsersError::Empty),
            (b"ann:x\npassword", UsersError::Malformed(2)),
            (b"ann:", UsersError::Malformed(1)),
            (b"ann:$apr1$salt$hash", UsersError::Hash(1)),
        ] {
            assert_eq!(users(secret), Err(error));
        }
    }
}
