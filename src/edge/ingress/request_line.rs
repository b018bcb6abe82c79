//! Percent-encodes the characters of an HTTP/1 request target that nginx accepts and the `http` crate refuses.
//!
//! # Why
//! Scripts and older clients send `?filter={"a":1}` as it is. Pingora has no hook before it parses the target, so the
//! bytes are changed as they are read. Nothing after the target is touched, so no message boundary moves.

/// Position in a request line, which may arrive in any number of parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestLine {
    Method,
    Target,
    Path,
    Query,
    Done,
}

impl RequestLine {
    /// Returns the next part with its target encoded, or `None` if it needs no change.
    pub(super) fn escape(&mut self, part: &[u8]) -> Option<Vec<u8>> {
        let mut escaped = vec![];
        let mut copied = 0;
        for (index, byte) in part.iter().copied().enumerate() {
            *self = self.after(byte);
            let code = match (*self, byte) {
                (Self::Done, _) => break,
                (Self::Query, b'"') => b"%22",
                (_, b'<') => b"%3C",
                (_, b'>') => b"%3E",
                (Self::Path, b'`') => b"%60",
                _ => continue,
            };
            escaped.extend_from_slice(part.get(copied..index)?);
            escaped.extend_from_slice(code);
            copied = index + 1;
        }
        if escaped.is_empty() {
            return None;
        }
        escaped.extend_from_slice(part.get(copied..)?);
        Some(escaped)
    }

    const fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Method, b'A'..=b'Z') => Self::Method,
            (Self::Method, b' ') => Self::Target,
            (Self::Path, b'?') | (Self::Query, b'!'..) => Self::Query,
            (Self::Target, b'/') | (Self::Path, b'!'..) => Self::Path,
            _ => Self::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_target_is_escaped_however_it_is_split() {
        for (request, expected) in [
            (
                "PUT /\"<?q=\"<ä>\" HTTP/1.1\r\nA: \"<\r\n\r\n<",
                "PUT /\"%3C?q=%22%3Cä%3E%22 HTTP/1.1\r\nA: \"<\r\n\r\n<",
            ),
            ("GET /?\n<", "GET /?\n<"),
            ("Link: /?<", "Link: /?<"),
        ] {
            for size in 1..=request.len() {
                let mut line = RequestLine::Method;
                let parts = request.as_bytes().chunks(size);
                let escaped = parts.flat_map(|part| line.escape(part).unwrap_or_else(|| part.to_vec()));
                assert_eq!(String::from_utf8(escaped.collect()).unwrap(), expected);
            }
        }
    }
}
