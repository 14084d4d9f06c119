//! The strings of an RDB file that hold many items. Integers among these come out as their digits.

use std::str::FromStr;

use crate::scanner::Flaw;

/// The last byte of a listpack and of a ziplist.
pub(crate) const END: u8 = 0xff;

/// They are unpacked one by one, because all together would take twenty times the memory.
pub(crate) type Items = Box<dyn Iterator<Item = Vec<u8>>>;

/// The number that an item has as text.
pub(crate) fn number<T: FromStr>(item: &[u8]) -> Result<T, Flaw> {
    std::str::from_utf8(item).ok().and_then(|text| text.parse().ok()).ok_or(Flaw::Damaged("a bad number"))
}

/// Its size in 4 bytes and its count in 2, then items that are each followed by their size.
pub(crate) fn listpack(bytes: Vec<u8>) -> Result<Items, Flaw> {
    items(bytes, 6, listpack_item).ok_or(Flaw::Damaged("a bad listpack"))
}

/// What Redis 6 has instead. The header also has the place of the last item, and each item follows the size of the one before.
pub(crate) fn ziplist(bytes: Vec<u8>) -> Result<Items, Flaw> {
    items(bytes, 10, ziplist_item).ok_or(Flaw::Damaged("a bad ziplist"))
}

/// The size of an integer and their count in 4 bytes each, then the integers.
pub(crate) fn intset(bytes: Vec<u8>) -> Result<Items, Flaw> {
    let mut rest = &bytes[..];
    match unsigned(&mut rest, 4).zip(unsigned(&mut rest, 4)) {
        Some((width @ (2 | 4 | 8), count)) if count.checked_mul(width) == Some(rest.len()) => {
            Ok(Box::new((0..count).filter_map(move |nth| integer(&mut &bytes[8 + nth * width..], width))))
        }
        _ => Err(Flaw::Damaged("a bad set of integers")),
    }
}

fn items(bytes: Vec<u8>, header_bytes: usize, item: fn(&mut &[u8]) -> Option<Vec<u8>>) -> Option<Items> {
    let (mut header, mut rest) = bytes.split_at_checked(header_bytes)?;
    let (size, count) = (unsigned(&mut header, 4)?, u16::from_le_bytes(*header.last_chunk()?));
    let (mut at, mut found) = (header_bytes, 0);
    while rest != [END] {
        found += item(&mut rest).map(|_| 1)?;
    }
    // The largest count means that it is unknown.
    (size == bytes.len() && (count == u16::MAX || usize::from(count) == found)).then_some(())?;
    Some(Box::new((0..found).filter_map(move |_| {
        let mut rest = &bytes[at..];
        item(&mut rest).inspect(|_| at = bytes.len() - rest.len())
    })))
}

fn listpack_item(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let before = rest.len();
    let first = *rest.split_off_first()?;
    let item = match first {
        0..0x80 => first.to_string().into_bytes(),
        0x80..0xc0 => string(rest, usize::from(first & 0x3f))?,
        // 13 bits with a sign
        0xc0..0xe0 => (i16::from_be_bytes([first, *rest.split_off_first()?]) << 3 >> 3).to_string().into_bytes(),
        0xe0..0xf0 => unsigned(rest, 1).and_then(|low| string(rest, usize::from(first & 0x0f) << 8 | low))?,
        0xf0 => unsigned(rest, 4).and_then(|length| string(rest, length))?,
        0xf1..=0xf3 => integer(rest, usize::from(first - 0xf1) + 2)?,
        0xf4 => integer(rest, 8)?,
        _ => return None,
    };
    // Its size follows, with 7 bits in each byte. Right at a limit, servers differ in whether a byte of zeros comes first.
    let size = before - rest.len();
    let size_bytes = (size.ilog2() / 7 + 1) as usize + usize::from(rest.first() == Some(&0));
    rest.split_off(..size_bytes).map(|_| item)
}

fn ziplist_item(rest: &mut &[u8]) -> Option<Vec<u8>> {
    if *rest.split_off_first()? == 0xfe {
        rest.split_off(..4)?;
    }
    match *rest.split_off_first()? {
        length @ 0..0x40 => string(rest, usize::from(length)),
        high @ 0x40..0x80 => unsigned(rest, 1).and_then(|low| string(rest, usize::from(high & 0x3f) << 8 | low)),
        0x80 => {
            let length = u32::from_be_bytes(*rest.split_off(..4)?.first_chunk()?);
            string(rest, length as usize)
        }
        0xfe => integer(rest, 1),
        0xc0 => integer(rest, 2),
        0xf0 => integer(rest, 3),
        0xd0 => integer(rest, 4),
        0xe0 => integer(rest, 8),
        small @ 0xf1..=0xfd => Some((small - 0xf1).to_string().into_bytes()),
        _ => None,
    }
}

fn string(rest: &mut &[u8], length: usize) -> Option<Vec<u8>> {
    rest.split_off(..length).map(<[u8]>::to_vec)
}

/// A number of up to 4 bytes, the lowest first.
fn unsigned(rest: &mut &[u8], width: usize) -> Option<usize> {
    Some(rest.split_off(..width)?.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

/// The digits of an integer with a sign, of 1 to 8 bytes, the lowest first.
fn integer(rest: &mut &[u8], width: usize) -> Option<Vec<u8>> {
    let mut bytes = [0; 8];
    bytes[8 - width..].copy_from_slice(rest.split_off(..width)?);
    Some((i64::from_le_bytes(bytes) >> (64 - 8 * width)).to_string().into_bytes())
}
