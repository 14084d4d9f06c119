//! The payloads of `DUMP` and `RESTORE`, and of `FUNCTION`: a value or libraries, then the version of the format and a checksum.

use jumpgate_types::redis::Failure;

use crate::Found;
use crate::file::{FUNCTION, REDIS_VERSION_MAX, RdbFile, VALKEY_VERSION_MAX};
use crate::scanner::{CRC, Flaw, Receiver, Scanner};
use crate::writer::{self, Value};

/// From this format on, Redis sends its replicas payloads with 0 in place of the checksum.
const UNCHECKED_SINCE: u32 = 15;

/// The payload of `value`.
pub fn write(value: Value<'_>) -> Vec<u8> {
    let mut payload = vec![value.encoding()];
    value.write(&mut payload);
    sealed(payload, value.version())
}

/// The payload of the libraries with these codes.
pub fn write_libraries<'a>(codes: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    // Each has a type and a length, and the payload ends with a version and a checksum.
    let mut payload = Vec::with_capacity(codes.clone().map(|code| code.len() + 10).sum::<usize>() + 10);
    codes.for_each(|code| writer::library(code, &mut payload));
    sealed(payload, writer::VERSION)
}

fn sealed(mut payload: Vec<u8>, version: u16) -> Vec<u8> {
    payload.extend(version.to_le_bytes());
    let checksum = CRC.checksum(&payload);
    payload.extend(checksum.to_le_bytes());
    payload
}

/// The contents and the version of a payload.
fn unsealed(payload: &[u8]) -> Result<(&[u8], u32), Failure> {
    let wrong = || Failure::generic("DUMP payload version or checksum are wrong");
    let (checked, checksum) = payload.split_last_chunk().ok_or_else(wrong)?;
    let (body, version) = checked.split_last_chunk().ok_or_else(wrong)?;
    let version = u32::from(u16::from_le_bytes(*version));
    let checksum = u64::from_le_bytes(*checksum);
    let is_sound = version >= UNCHECKED_SINCE && checksum == 0 || CRC.checksum(checked) == checksum;
    if version > REDIS_VERSION_MAX && version != VALKEY_VERSION_MAX || !is_sound {
        return Err(wrong());
    }
    Ok((body, version))
}

/// Tells `receiver` the string or the members in `payload`.
///
/// # Errors
/// If the payload is damaged, or `receiver` refuses it. The texts are those of Redis where Redis has the same error.
pub fn read(payload: &[u8], receiver: &mut dyn Receiver) -> Result<(), Failure> {
    let (mut body, version) = unsealed(payload)?;
    let (scanner, is_valkey) = (Scanner::new(&mut body, receiver), version == VALKEY_VERSION_MAX);
    let mut file = RdbFile::new(scanner, version, is_valkey);
    match file.scanner.byte().and_then(|encoding| file.read_value(encoding)) {
        Ok(None) if matches!(file.scanner.is_at_end(), Ok(true)) => Ok(()),
        Ok(Some(lack)) => Err(Failure::generic(format!("Bad data format: {lack}"))),
        Err(Flaw::Refused(failure)) => Err(failure),
        _ => Err(bad_format()),
    }
}

/// The codes of the libraries in `payload`. No more than `bytes_max` are unpacked.
///
/// # Errors
/// If the payload is damaged, too large, or contains anything but libraries.
pub fn read_libraries(payload: &[u8], bytes_max: usize) -> Result<Vec<Vec<u8>>, Failure> {
    let ((mut body, _), mut room, mut codes) = (unsealed(payload)?, Room(bytes_max), Vec::new());
    let mut scanner = Scanner::new(&mut body, &mut room);
    while !scanner.is_at_end().map_err(|_| bad_format())? {
        if !matches!(scanner.byte(), Ok(FUNCTION)) {
            return Err(Failure::generic("given type is not a function"));
        }
        codes.push(scanner.string().map_err(|_| bad_format())?);
    }
    Ok(codes)
}

/// The bytes that may still be unpacked.
struct Room(usize);

impl Receiver for Room {
    fn take(&mut self, _: Found) -> Result<(), Flaw> {
        Ok(())
    }

    fn make_room(&mut self, bytes: usize) -> Result<(), Flaw> {
        self.0 = self.0.checked_sub(bytes).ok_or(Flaw::Damaged("too much code"))?;
        Ok(())
    }
}

/// The error for a payload that has the right checksum, and is no value.
pub fn bad_format() -> Failure {
    Failure::generic("Bad data format")
}
