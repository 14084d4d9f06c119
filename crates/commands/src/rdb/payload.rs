//! The payloads of `DUMP` and `RESTORE`: one value, then the version of the format and a checksum.

use jumpgate_types::redis::Failure;

use super::file::{REDIS_VERSION_MAX, RdbFile, VALKEY_VERSION_MAX};
use super::scanner::{CRC, Flaw, Receiver, Scanner};
use super::writer::Value;

/// The payload of `value`.
pub(crate) fn write(value: Value<'_>) -> Vec<u8> {
    let mut payload = vec![value.encoding()];
    value.write(&mut payload);
    payload.extend(value.version().to_le_bytes());
    let checksum = CRC.checksum(&payload);
    payload.extend(checksum.to_le_bytes());
    payload
}

/// Tells `receiver` the string or the members in `payload`. The errors are Redis' own where it has one.
pub(crate) fn read(payload: &[u8], receiver: &mut dyn Receiver) -> Result<(), Failure> {
    let wrong = || Failure::generic("DUMP payload version or checksum are wrong");
    let (checked, checksum) = payload.split_last_chunk().ok_or_else(wrong)?;
    let (mut body, version) = checked.split_last_chunk().ok_or_else(wrong)?;
    let version = u32::from(u16::from_le_bytes(*version));
    let is_valkey = version == VALKEY_VERSION_MAX;
    if version > REDIS_VERSION_MAX && !is_valkey || CRC.checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(wrong());
    }
    let mut file = RdbFile { scanner: Scanner::new(&mut body, receiver), version, is_valkey, is_cluster: false };
    match file.scanner.byte().and_then(|encoding| file.read_value(encoding)) {
        Ok(None) if matches!(file.scanner.is_at_end(), Ok(true)) => Ok(()),
        Ok(Some(lack)) => Err(Failure::generic(format!("Bad data format: {lack}"))),
        Err(Flaw::Refused(failure)) => Err(failure),
        _ => Err(bad_format()),
    }
}

/// The error for a payload that has the right checksum, and is no value.
pub(crate) fn bad_format() -> Failure {
    Failure::generic("Bad data format")
}
