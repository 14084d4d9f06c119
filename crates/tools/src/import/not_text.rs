//! Recognizes binary formats that `import` can't read, so that they are refused by name and not misread as a table.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::backup;

/// The bytes that a format has at an offset, and the program that unpacks it.
const PACKED: [(usize, &[u8], &str); 6] = [
    (0, b"\xfd7zXZ\0", "xz"),
    (0, b"\x28\xb5\x2f\xfd", "zstd"),
    (0, b"\x04\x22\x4d\x18", "lz4"),
    (0, b"7z\xbc\xaf\x27\x1c", "7z"),
    (4, b"1AY&SY", "bzip2"),
    (257, b"ustar", "tar"),
];
/// More than the last block of a backup.
const END_BYTES: u64 = 64;

/// Why a source that begins with `sample` can't be imported. `file` is all of it, unless it is a pipe. With `is_known_text`, its
/// header, its records or an option say that it is a table or JSON, however damaged some lines are.
pub(super) fn reason(sample: &[u8], file: Option<&File>, is_known_text: bool) -> Option<String> {
    // A table in another encoding has no such bytes, and a table in UTF-8 may have any.
    let is_binary = sample.iter().any(|byte| *byte < b'\t')
        && std::str::from_utf8(sample).is_err_and(|error| error.error_len().is_some());
    let has = |&&(at, mark, _): &&(usize, &[u8], &str)| sample.get(at..).is_some_and(|rest| rest.starts_with(mark));
    let is_text = std::str::from_utf8(sample).is_ok() && !sample.contains(&0);
    if let Some((_, _, program)) = PACKED.iter().find(has).filter(|_| !is_text) {
        Some(format!("it is packed with {program}, and import unpacks only gzip; unpack it first"))
    } else if backup::file::ends(sample) || file.is_some_and(ends_as_backup) {
        Some("it is a backup whose beginning is missing or damaged".to_owned())
    } else if is_binary && !is_known_text {
        Some(
            "it is no text: it may be a backup or an RDB file without its beginning, or packed, or encrypted"
                .to_owned(),
        )
    } else {
        None
    }
}

fn ends_as_backup(file: &File) -> bool {
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    let mut end = vec![0; bytes.min(END_BYTES) as usize];
    file.read_exact_at(&mut end, bytes.saturating_sub(END_BYTES)).is_ok() && backup::file::ends(&end)
}
