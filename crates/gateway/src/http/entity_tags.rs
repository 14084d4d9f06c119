//! Formats the `ETag` of answers. `conditional` parses the entity tags of requests.

use jumpgate_types::base::Version;
use warp::http::header::{HeaderMap, HeaderValue, IF_MATCH};

/// The entity tag of a version.
pub(crate) fn entity_tag(version: Version) -> HeaderValue {
    let (mut tag, mut buffer) = ([b'"'; 22], itoa::Buffer::new());
    let digits = buffer.format(version.0).as_bytes();
    tag[1..=digits.len()].copy_from_slice(digits);
    HeaderValue::from_bytes(&tag[..digits.len() + 2]).expect("digits in quotes are a header value")
}

/// The entity tag of a file: its hash.
pub(crate) fn file_tag(etag: &str) -> HeaderValue {
    HeaderValue::try_from(format!("\"{etag}\"")).expect("hexadecimal digits in quotes are a header value")
}

/// Whether If-Match has a weak tag, which never matches.
pub(crate) fn has_weak_tag(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(IF_MATCH).iter();
    let mut tags = lines.flat_map(|line| line.as_bytes().split(|&byte| byte == b',')).map(<[u8]>::trim_ascii);
    tags.any(|tag| tag.starts_with(b"W/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_in_quotes_is_the_tag() {
        for version in [0, 7, 10, 1_784_000_000_000_000, u64::MAX] {
            assert_eq!(entity_tag(Version(version)), format!("\"{version}\""));
        }
    }
}
