//! The input as lines of UTF-8: decompressed if it is gzip, without a byte-order mark, and converted from UTF-16.

use std::io::{self, BufRead as _, BufReader, Cursor, Read};

use flate2::read::MultiGzDecoder;
use jumpgate_types::base::text::MARK;

/// Bytes that are read at once.
pub(super) const READ_AHEAD_BYTES: usize = 1 << 20;

pub(super) type Reader = BufReader<Box<dyn Read + Send>>;

/// The first bytes of a compressed file.
pub(super) const GZIP: &[u8] = &[0x1f, 0x8b];
const ZIP: &[u8] = b"PK\x03\x04";
const LITTLE_ENDIAN: &[u8] = &[0xff, 0xfe];
const BIG_ENDIAN: &[u8] = &[0xfe, 0xff];

/// The text of `source`.
///
/// # Errors
/// If it can't be read, or is an archive.
pub(super) fn text_of(source: Reader) -> io::Result<Reader> {
    let (start, source) = peek(source)?;
    if start != GZIP {
        return decoded(start, source);
    }
    let packed = MultiGzDecoder::new(Cursor::new(start).chain(source));
    let (start, source) = peek(buffered(packed))?;
    decoded(start, source)
}

pub(super) fn buffered(source: impl Read + Send + 'static) -> Reader {
    BufReader::with_capacity(READ_AHEAD_BYTES, Box::new(source))
}

/// Reads the first bytes if they show the encoding. No record begins like that, so a line that a person types is not
/// held up.
fn peek(mut source: Reader) -> io::Result<(Vec<u8>, Reader)> {
    let begins = |start: &[u8]| {
        let marks = [&MARK[..], GZIP, ZIP, LITTLE_ENDIAN, BIG_ENDIAN];
        marks.into_iter().any(|mark| mark.len() > start.len() && mark.starts_with(start))
    };
    let mut start = Vec::new();
    while begins(&start) {
        let Some(&next) = source.fill_buf()?.first() else { break };
        if start.is_empty() && !begins(&[next]) {
            break;
        }
        source.consume(1);
        start.push(next);
    }
    Ok((start, source))
}

fn decoded(start: Vec<u8>, source: Reader) -> io::Result<Reader> {
    match &start[..] {
        [] => Ok(source),
        mark if *mark == MARK => Ok(source),
        LITTLE_ENDIAN => Ok(buffered(Utf16::new(source, u16::from_le_bytes))),
        BIG_ENDIAN => Ok(buffered(Utf16::new(source, u16::from_be_bytes))),
        ZIP => Err(io::Error::other(
            "it is a ZIP archive; unpack it first, or if it is a spreadsheet, save the table as \"CSV UTF-8\"",
        )),
        GZIP => Err(io::Error::other("it is compressed twice")),
        _ => Ok(buffered(Cursor::new(start).chain(source))),
    }
}

/// UTF-16 → UTF-8.
struct Utf16 {
    source: Reader,
    unit: fn([u8; 2]) -> u16,
    /// Bytes that were read and are not a whole character yet.
    rest: Vec<u8>,
    text: Cursor<Vec<u8>>,
}

impl Utf16 {
    fn new(source: Reader, unit: fn([u8; 2]) -> u16) -> Self {
        Self { source, unit, rest: Vec::new(), text: Cursor::default() }
    }

    /// Reads more; false at the end.
    fn fill(&mut self) -> io::Result<bool> {
        let damaged = || io::Error::other("its UTF-16 is damaged");
        let read = self.source.fill_buf()?;
        let length = read.len();
        self.rest.extend_from_slice(read);
        self.source.consume(length);
        if length == 0 {
            return if self.rest.is_empty() { Ok(false) } else { Err(damaged()) };
        }
        let (pairs, _) = self.rest.as_chunks::<2>();
        let mut units: Vec<u16> = pairs.iter().copied().map(self.unit).collect();
        // The first half of a surrogate pair waits for the second.
        units.pop_if(|unit| matches!(unit, 0xd800..0xdc00));
        self.rest.drain(..units.len() * 2);
        let text: String = char::decode_utf16(units).collect::<Result<_, _>>().map_err(|_| damaged())?;
        self.text = Cursor::new(text.into_bytes());
        Ok(true)
    }
}

impl Read for Utf16 {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let bytes = self.text.read(buffer)?;
            if bytes > 0 || buffer.is_empty() || !self.fill()? {
                return Ok(bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    /// Hands out one byte at a time.
    struct Slow(Cursor<Vec<u8>>);

    impl Read for Slow {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let most = buffer.len().min(1);
            self.0.read(&mut buffer[..most])
        }
    }

    fn read(bytes: &[u8]) -> Result<String, String> {
        let read = |source: Reader| {
            let mut text = String::new();
            let read = text_of(source).and_then(|mut source| source.read_to_string(&mut text));
            read.map(|_| text).map_err(|error| error.to_string())
        };
        let slow = read(BufReader::new(Box::new(Slow(Cursor::new(bytes.to_vec())))));
        assert_eq!(read(buffered(Cursor::new(bytes.to_vec()))), slow, "{bytes:?}");
        slow
    }

    fn packed(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(bytes).expect("memory takes it");
        encoder.finish().expect("memory takes it")
    }

    #[test]
    fn the_text_is_the_same_however_it_was_saved() {
        let text = "{\"key\":\"café 𝄞\"}\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
        };
        let marked = format!("\u{feff}{text}").into_bytes();
        for bytes in [text.as_bytes().to_vec(), marked, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(read(&bytes).as_deref(), Ok(text), "{bytes:?}");
            assert_eq!(read(&packed(&bytes)).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(read(&[packed(b"a\n"), packed(b"b\n")].concat()).as_deref(), Ok("a\nb\n"));
        assert_eq!([read(b"").as_deref(), read(b"PK").as_deref()], [Ok(""), Ok("PK")]);
    }

    #[test]
    fn archives_and_damaged_encodings_are_refused_by_name() {
        assert!(read(b"PK\x03\x04...").is_err_and(|error| error.contains("ZIP archive")));
        assert!(read(&packed(&packed(b"a"))).is_err_and(|error| error.contains("twice")));
        assert!(read(b"\xff\xfea").is_err_and(|error| error.contains("UTF-16 is damaged")));
        assert!(read(&packed(b"a line\n")[..20]).is_err());
    }
}
