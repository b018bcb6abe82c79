//! Compresses responses with gzip.
//!
//! # Why
//! Pingora's module holds back the parts of a response until it has enough of them, and ignores `q=0`. A program that sends its
//! answer bit by bit would seem to hang.

use std::io::{self, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG,
    IF_MATCH, IF_NONE_MATCH, RANGE, TRANSFER_ENCODING, VARY,
};
use http::{Method, StatusCode, Version};
use pingora_core::Result;
use pingora_http::{RequestHeader, ResponseHeader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::headers::{is_event_stream, words};

/// Smaller bodies fit into one packet as they are.
const BYTES_MIN: u64 = 1024;

/// Higher levels gain a few percent and take twice the time.
const LEVEL: u32 = 4;

/// Endings of the media types that shrink, beside all of `text/`.
const TYPES: [&str; 7] = ["json", "xml", "javascript", "wasm", "yaml", "/ttf", "/otf"];

/// Marks the entity tag of a compressed response. Apache and Caddy use `-gzip`, which a replica must get back.
const TAG_SUFFIX: &str = "-mill-gzip";

/// The compression of one response.
pub(super) struct Compression {
    encoder: GzEncoder<Vec<u8>>,
    _place: OwnedSemaphorePermit,
}

impl Compression {
    /// Changes the head of a response for a compressed body. `None`: the body goes out as it is.
    pub(super) fn begin(
        request: &RequestHeader,
        response: &mut ResponseHeader,
        places: &Arc<Semaphore>,
    ) -> Result<Option<Box<Self>>> {
        if response.status == StatusCode::NOT_MODIFIED
            && let Some(tag) = compressed_tag(response)
            && words(&request.headers, IF_NONE_MATCH).any(|known| known.trim_start_matches("W/") == tag)
        {
            response.insert_header(ETAG, tag)?;
        }
        if !shrinks(response) {
            return Ok(None);
        }
        if !words(&response.headers, VARY).any(|word| word.eq_ignore_ascii_case("accept-encoding")) {
            response.append_header(VARY, "Accept-Encoding")?;
        }
        let place = takes_gzip(request).then(|| Arc::clone(places).try_acquire_owned().ok());
        let Some(place) = place.flatten() else { return Ok(None) };
        response.remove_header(&CONTENT_LENGTH);
        response.remove_header(&ACCEPT_RANGES);
        response.set_version(Version::HTTP_11);
        response.insert_header(TRANSFER_ENCODING, "chunked")?;
        response.insert_header(CONTENT_ENCODING, "gzip")?;
        if let Some(tag) = compressed_tag(response) {
            response.insert_header(ETAG, tag)?;
        }
        Ok(Some(Box::new(Self {
            encoder: GzEncoder::new(vec![], flate2::Compression::new(LEVEL)),
            _place: place,
        })))
    }

    /// Returns all that a visitor needs to read the body up to the end of this part.
    pub(super) fn compress(&mut self, part: &[u8], is_end: bool) -> io::Result<Bytes> {
        self.encoder.write_all(part)?;
        if is_end { self.encoder.try_finish() } else { self.encoder.flush() }?;
        Ok(std::mem::take(self.encoder.get_mut()).into())
    }
}

/// Gives a request's conditions the entity tags that the replica knows. No range of the replica's bytes continues a
/// compressed body, so `If-Range` keeps its tag, and `If-Match` loses its range.
pub(super) fn restore_tags(request: &mut RequestHeader) -> Result<()> {
    for name in [IF_MATCH, IF_NONE_MATCH] {
        let values: Vec<&str> =
            request.headers.get_all(&name).iter().filter_map(|it| it.to_str().ok()).collect();
        if values.iter().any(|value| value.contains(TAG_SUFFIX)) {
            let restored = values.join(", ").replace(TAG_SUFFIX, "");
            if name == IF_MATCH {
                request.remove_header(&RANGE);
            }
            request.insert_header(name, restored)?;
        }
    }
    Ok(())
}

/// A strong tag stands for exactly one encoding (RFC 9110 §8.8.1). A weak one would fail every `If-Match` (§13.1.1).
fn compressed_tag(response: &ResponseHeader) -> Option<String> {
    let tag = response.headers.get(ETAG)?.to_str().ok().filter(|tag| !tag.starts_with("W/"))?;
    // Some programs leave out the quotes.
    Some(
        tag.strip_suffix('"')
            .map_or_else(|| format!("{tag}{TAG_SUFFIX}"), |open| format!("{open}{TAG_SUFFIX}\"")),
    )
}

fn shrinks(response: &ResponseHeader) -> bool {
    let headers = &response.headers;
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let kind = text(CONTENT_TYPE).and_then(|kind| kind.split(';').next()).unwrap_or_default();
    let kind = kind.trim().to_ascii_lowercase();
    let is_whole = !matches!(
        response.status,
        StatusCode::NO_CONTENT | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED
    );
    is_whole
        && !response.status.is_informational()
        && (kind.starts_with("text/") || TYPES.iter().any(|end| kind.ends_with(end)))
        && text(CONTENT_LENGTH)
            .and_then(|length| length.parse().ok())
            .is_none_or(|length: u64| length >= BYTES_MIN)
        && !headers.contains_key(CONTENT_ENCODING)
        && !is_event_stream(headers)
        && !words(headers, CACHE_CONTROL).any(|word| word.eq_ignore_ascii_case("no-transform"))
}

fn takes_gzip(request: &RequestHeader) -> bool {
    let is_gzip = |word: &str| {
        let (coding, weight) = word.split_once(';').unwrap_or((word, ""));
        let weight = weight.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    };
    request.method != Method::HEAD && words(&request.headers, ACCEPT_ENCODING).any(is_gzip)
}

#[cfg(test)]
mod tests {
    use http::header::IF_RANGE;

    use super::*;

    #[test]
    fn tag_of_a_compressed_response_meets_the_conditions_of_the_replica() {
        const TAG: &str = "\"a-mill-gzip\"";
        let mut request = RequestHeader::build("GET", b"/", None).unwrap();
        for name in [IF_MATCH, IF_NONE_MATCH, IF_RANGE, RANGE] {
            request.append_header(name, TAG).unwrap();
        }
        request.append_header(IF_MATCH, "\"b-gzip\"").unwrap();
        let mut forwarded = request.clone();
        restore_tags(&mut forwarded).unwrap();
        assert!(!forwarded.headers.contains_key(RANGE));
        let conditions = [IF_MATCH, IF_NONE_MATCH, IF_RANGE].map(|name| &forwarded.headers[name]);
        assert_eq!(conditions, ["\"a\", \"b-gzip\"", "\"a\"", TAG]);

        for (client, expected) in [(&request, TAG), (&forwarded, "\"a\"")] {
            let mut response = ResponseHeader::build(304, None).unwrap();
            response.insert_header(ETAG, "\"a\"").unwrap();
            assert!(
                Compression::begin(client, &mut response, &Arc::new(Semaphore::new(1))).unwrap().is_none()
            );
            assert_eq!(response.headers[ETAG], expected);
        }
    }
}
