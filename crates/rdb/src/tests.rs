//! Files that are made by hand. tests/redis/moving/round_trip.py reads those of real servers.

use crc::{CRC_64_REDIS, Crc};
use jumpgate_types::api::CollectionKind::{self, Hash, List};
use jumpgate_types::api::members::Member;

use super::*;
use crate::file::END;

fn file(header: &str, body: &[u8]) -> Vec<u8> {
    let checked = [header.as_bytes(), body, &[END]].concat();
    [&checked[..], &Crc::<u64>::new(&CRC_64_REDIS).checksum(&checked).to_le_bytes()].concat()
}

fn found(mut file: &[u8]) -> Result<Vec<Found>, String> {
    let mut all = Vec::new();
    read(&mut file, &mut |found| all.push(found)).map(|_| all)
}

fn key(db: u64, name: &str) -> Found {
    Found::Key(db, name.into())
}

fn plain(kind: CollectionKind, text: &str) -> Found {
    Found::Member(kind, Member::Plain(text.as_bytes().into()))
}

fn field(name: &str, value: &str) -> Member {
    Member::Field(name.as_bytes().into(), value.as_bytes().into())
}

/// In database 3: a compressed string that expires, and a list in a ziplist as Redis 6 has it.
fn sample() -> Vec<u8> {
    let string = b"\xfc\x09\0\0\0\0\0\0\0\x00\x01s\xc3\x05\x07\x01ab\x60\x01";
    let list = b"\x0e\x01l\x01\x15\x15\0\0\0\x0f\0\0\0\x03\0\0\x01a\x03\xf6\x02\xf0\xfe\xff\xff\xff";
    file("REDIS0009", &[&b"\xfe\x03"[..], string, list].concat())
}

#[test]
fn strings_and_ziplists_are_unpacked() {
    let expiry = Some(Expiry { at_ms: 9, read_at_ms: None });
    let string = [key(3, "s"), Found::String(b"abababa".into()), Found::End(expiry)];
    let list = [key(3, "l"), plain(List, "a"), plain(List, "5"), plain(List, "-2"), Found::End(None)];
    assert_eq!(found(&sample()), Ok(string.into_iter().chain(list).collect()));
}

#[test]
fn every_cut_and_every_flipped_bit_is_found() {
    let sample = sample();
    for length in 0..sample.len() {
        assert!(found(&sample[..length]).is_err_and(|reason| reason.contains("cut off")), "{length}");
    }
    for bit in 0..sample.len() * 8 {
        let mut damaged = sample.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(found(&damaged).is_err(), "{bit}");
    }
}

#[test]
fn a_false_length_allocates_nothing() {
    let huge = b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff";
    for before in [&b"\x00\x01k"[..], b"\x02\x01k", b"\x00\x01k\xc3\x01"] {
        assert!(found(&file("REDIS0011", &[before, huge].concat())).is_err());
    }
}

#[test]
fn a_value_of_a_module_is_named_and_the_next_key_is_read() {
    let module = b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x02\x07\x04\0\0\0\0\0\0\0\0\x00";
    let left_out = Found::LeftOut("jumpgate lacks the type ReJSON-RL, of a module".to_owned());
    let expected = vec![key(0, "j"), left_out, key(0, "n"), Found::String(b"-1".into()), Found::End(None)];
    assert_eq!(found(&file("REDIS0012", &[&module[..], b"\x00\x01n\xc0\xff"].concat())), Ok(expected));
}

#[test]
fn redis_and_valkey_each_have_their_form_of_fields_that_expire() {
    let of_redis = b"\x18\x01h\x05\0\0\0\0\0\0\0\x02\x03\x01a\x01x\x00\x01b\x01y";
    let of_valkey = b"\x16\x01h\x02\x01a\x01x\x07\0\0\0\0\0\0\0\x01b\x01y\xff\xff\xff\xff\xff\xff\xff\xff";
    let (expiring, lasting) = (
        Found::ExpiringField(field("a", "x"), Expiry { at_ms: 7, read_at_ms: None }),
        Found::Member(Hash, field("b", "y")),
    );
    let expected = Ok(vec![key(0, "h"), expiring, lasting, Found::End(None)]);
    assert_eq!(found(&file("REDIS0012", of_redis)), expected);
    assert_eq!(found(&file("VALKEY080", of_valkey)), expected);
    assert!(found(&file("VALKEY080", of_redis)).is_err_and(|reason| reason.contains("new type (24)")));
}

#[test]
fn a_hash_gets_its_names_from_a_template_or_from_before_its_values() {
    let (names, values) =
        (b"\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff", b"\x0d\x0d\0\0\0\x03\0\x05\x01\x01\x01\x02\x01\xff");
    let template = b"\xf2\x05\x02\x01a\x01b";
    let hashes: [&[&[u8]]; 4] = [
        &[b"\x1d\x01h\x00", names, values],
        &[template, b"\x1e\x01h", values],
        &[b"\x1f\x01h\x01\x02\x01a\x01b\xc0\x01\xc0\x02"],
        &[template, b"\x20\x01h\x05\xc0\x01\xc0\x02"],
    ];
    for hash in hashes {
        let [first, second] = [field("a", "1"), field("b", "2")].map(|field| Found::Member(Hash, field));
        assert_eq!(found(&file("REDIS0015", &hash.concat())), Ok(vec![key(0, "h"), first, second, Found::End(None)]));
    }
    assert!(found(&file("REDIS0015", &hashes[1][1..].concat())).is_err_and(|reason| reason.contains("template")));
}

#[test]
fn the_start_of_a_stream_names_its_database_and_leaves_the_commands() {
    let stream =
        [file("REDIS0011", b"\xfa\x08aof-base\xc0\x01\xfa\x0erepl-stream-db\xc0\x03"), b"*1".to_vec()].concat();
    let mut rest = &stream[..];
    assert_eq!((read_start(&mut rest, &mut |_| {}).map(|summary| summary.selected), rest), (Ok(3), &b"*1"[..]));
}

#[test]
fn what_would_be_read_only_in_part_is_refused() {
    assert!(found(&file("REDIS0016", b"")).is_err_and(|reason| reason.contains("newer")));
    let with_commands = [sample(), b"*1\r\n$8\r\nFLUSHALL\r\n".to_vec()].concat();
    assert!(found(&with_commands).is_err_and(|reason| reason.contains("append-only")));
}

#[test]
fn a_table_is_no_rdb_file() {
    assert!(begins(&sample()) && !begins(b"REDIS0011,a part\n"));
}
