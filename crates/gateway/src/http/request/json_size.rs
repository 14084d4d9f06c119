//! Estimates the memory that parsed JSON takes in addition to its strings. The two bytes `0,` can become 32.

/// An object, as a struct or a map.
const OBJECT_BYTES: usize = 256;
/// The first allocation of an array.
const ARRAY_BYTES: usize = 128;
/// A further element, or the name of a field.
const ELEMENT_BYTES: usize = 32;

/// The memory for the objects, arrays and elements of `json`, which needn't be valid.
pub(super) fn structure_bytes(mut json: &[u8]) -> usize {
    let mut bytes = 0_usize;
    while let Some((first, rest)) = json.split_first() {
        json = if *first == b'"' { after_text(rest) } else { rest };
        bytes = bytes.saturating_add(match first {
            b'{' => OBJECT_BYTES,
            b'[' => ARRAY_BYTES,
            b',' | b':' => ELEMENT_BYTES,
            _ => 0,
        });
    }
    bytes
}

/// The rest of `json` after the closing quote of the current string.
fn after_text(mut json: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', json) {
        if json[at] == b'"' {
            return &json[at + 1..];
        }
        json = json.get(at + 2..).unwrap_or_default();
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_structure_inside_strings_is_not_counted() {
        assert_eq!(structure_bytes(br#"{"a":["{,\"[\\",1]}"#), OBJECT_BYTES + ARRAY_BYTES + 2 * ELEMENT_BYTES);
        assert_eq!(structure_bytes(br#"[",\"#), ARRAY_BYTES);
    }
}
