//! Writes values and files in the plainest forms, which every server since Redis 7 reads and converts to its own.

use std::collections::BTreeMap;

use crc::{Digest, Table};
use jumpgate_collections::Collection;
use jumpgate_types::api::members::Member;
use jumpgate_types::api::stream_members::{ConsumerMember, GroupMember, PendingMember, StreamMember, StreamState};
use jumpgate_types::api::{CollectionKind, StreamId};
use jumpgate_types::base::Blob;

use crate::author::CLUSTER_FIELD;
use crate::file::{DATABASE, END, EXPIRY_MS, FIELD, FUNCTION};
use crate::scanner::CRC;
use crate::streams::HAS_FIELDS_OF_BLOCK;
use crate::{packed, values};

/// The format of Redis 7.0, the first whose streams have their counters. A server refuses formats after its own.
pub(crate) const VERSION: u16 = 10;
/// That of Redis 5 and 6, which has all other types.
const VERSION_WITHOUT_STREAMS: u16 = 9;
/// That of Redis 7.4, the first whose fields expire.
const VERSION_WITH_EXPIRING_FIELDS: u16 = 12;
/// A block of a stream ends after so many entries or bytes, as by Redis' defaults.
const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4096;
/// A large collection is passed on in parts of this size.
const PART_BYTES: usize = 64 << 10;

/// Redis 7.0 notes the size of a stream's string with one of these lengths in one byte more than Redis 8.8 and Valkey 9.1 do. Neither
/// reads the other's form, and there is no third. This writes the newer one.
const DISPUTED_LENGTHS: [usize; 2] = [16_378, 2_097_146];

/// The value of a key.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A string.
    String(&'a [u8]),
    /// Any other type.
    Collection(&'a Collection),
}

/// Makes an RDB file piece by piece. Each method appends to `out`, and the file is all that in its order.
pub struct FileWriter {
    checksum: Digest<'static, u64, Table<16>>,
    database: Option<u8>,
}

impl FileWriter {
    /// Begins a file that is saved at `unix_ms`.
    pub fn begin(unix_ms: u64, out: &mut Vec<u8>) -> Self {
        Self::with_version(VERSION, unix_ms, out)
    }

    /// Like [`Self::begin`], for a file that Redis 6 loads too, unless it has a stream, a library or a field that expires.
    /// Later servers read all types that they know, whichever version the header names.
    pub fn begin_for_redis_6(unix_ms: u64, out: &mut Vec<u8>) -> Self {
        Self::with_version(VERSION_WITHOUT_STREAMS, unix_ms, out)
    }

    fn with_version(version: u16, unix_ms: u64, out: &mut Vec<u8>) -> Self {
        let (start, mut checksum) = (out.len(), CRC.digest());
        out.extend(format!("REDIS{version:04}").bytes());
        out.push(FIELD);
        string(b"ctime", out);
        string((unix_ms / 1000).to_string().as_bytes(), out);
        checksum.update(&out[start..]);
        Self { checksum, database: None }
    }

    /// Names the cluster whose data follows, as the file's [`Author`](crate::Author). Call it before anything is added.
    pub fn name_cluster(&mut self, id: &str, out: &mut Vec<u8>) {
        let start = out.len();
        out.push(FIELD);
        string(CLUSTER_FIELD, out);
        string(id.as_bytes(), out);
        self.checksum.update(&out[start..]);
    }

    /// Adds a key. A server refuses a file that has one twice.
    pub fn add(&mut self, database: u8, name: &[u8], value: Value<'_>, expires_at_ms: Option<u64>, out: &mut Vec<u8>) {
        self.add_in_parts(database, name, value, expires_at_ms, out, |_| {});
    }

    /// Like [`Self::add`]. During a large collection and at the end, `drain` may take what is in `out`.
    pub fn add_in_parts(
        &mut self,
        database: u8,
        name: &[u8],
        value: Value<'_>,
        expires_at_ms: Option<u64>,
        out: &mut Vec<u8>,
        mut drain: impl FnMut(&mut Vec<u8>),
    ) {
        let mut start = out.len();
        if self.database.replace(database) != Some(database) {
            out.push(DATABASE);
            length(database.into(), out);
        }
        if let Some(at_ms) = expires_at_ms {
            out.push(EXPIRY_MS);
            out.extend(at_ms.to_le_bytes());
        }
        out.push(value.encoding());
        string(name, out);
        value.write_with(out, |out| {
            if out.len() - start >= PART_BYTES {
                self.checksum.update(&out[start..]);
                drain(out);
                start = out.len();
            }
        });
        self.checksum.update(&out[start..]);
        drain(out);
    }

    /// Adds a library of functions.
    pub fn add_library(&mut self, code: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        library(code, out);
        self.checksum.update(&out[start..]);
    }

    /// Ends the file.
    pub fn end(mut self, out: &mut Vec<u8>) {
        self.checksum.update(&[END]);
        out.push(END);
        out.extend(self.checksum.finalize().to_le_bytes());
    }
}

impl Value<'_> {
    pub(crate) fn encoding(self) -> u8 {
        let Self::Collection(collection) = self else { return values::STRING };
        match collection.kind() {
            CollectionKind::Hash if self.has_expiring_fields() => values::EXPIRING_HASH,
            CollectionKind::Hash => values::HASH,
            CollectionKind::List => values::LIST,
            CollectionKind::Set => values::SET,
            CollectionKind::SortedSet => values::SORTED_SET,
            CollectionKind::Stream => values::STREAM_2,
        }
    }

    /// Whether it is a hash that only Redis 7.4 and later read.
    #[must_use]
    pub fn has_expiring_fields(self) -> bool {
        matches!(self, Self::Collection(it) if it.earliest_deadline().is_some())
    }

    /// Whether it is a stream that Redis 7.0 would misread.
    #[must_use]
    pub fn is_misread_by_redis_7(self) -> bool {
        let is_disputed = |member: Member| member.strings().any(|string| DISPUTED_LENGTHS.contains(&string.len()));
        matches!(self, Self::Collection(it) if it.kind() == CollectionKind::Stream && it.members().any(is_disputed))
    }

    /// The earliest format whose servers read it. Earlier ones refuse its payload.
    pub(crate) fn version(self) -> u16 {
        match self.encoding() {
            values::STREAM_2 => VERSION + u16::from(self.is_misread_by_redis_7()),
            values::EXPIRING_HASH => VERSION_WITH_EXPIRING_FIELDS,
            _ => VERSION_WITHOUT_STREAMS,
        }
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        self.write_with(out, |_| {});
    }

    fn write_with(self, out: &mut Vec<u8>, mut after_member: impl FnMut(&mut Vec<u8>)) {
        match self {
            Self::String(value) => string(value, out),
            Self::Collection(stream) if stream.kind() == CollectionKind::Stream => {
                let mut writer = StreamWriter::default();
                for member in stream.members() {
                    if let Member::Stream(member) = member {
                        writer.add(*member);
                    }
                }
                writer.finish(out);
            }
            Self::Collection(collection) => {
                let earliest = collection.earliest_deadline();
                out.extend(earliest.into_iter().flat_map(u64::to_le_bytes));
                length(collection.len() as u64, out);
                for member in collection.members() {
                    if let Some(earliest) = earliest {
                        let deadline = collection.deadlines_of(std::slice::from_ref(&member)).pop().flatten();
                        length(deadline.map_or(0, |deadline| deadline.saturating_sub(earliest) + 1), out);
                    }
                    member.strings().for_each(|bytes| string(bytes, out));
                    if let Member::Scored(_, score) = member {
                        out.extend(score.to_le_bytes());
                    }
                    after_member(out);
                }
            }
        }
    }
}

pub(crate) fn library(code: &[u8], out: &mut Vec<u8>) {
    out.push(FUNCTION);
    string(code, out);
}

fn length(number: u64, out: &mut Vec<u8>) {
    match number {
        0..0x40 => out.push(number as u8),
        0x40..0x4000 => out.extend((number as u16 | 0x4000).to_be_bytes()),
        0x4000..=0xffff_ffff => out.extend([0x80].into_iter().chain((number as u32).to_be_bytes())),
        _ => out.extend([0x81].into_iter().chain(number.to_be_bytes())),
    }
}

fn string(bytes: &[u8], out: &mut Vec<u8>) {
    length(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// The two halves of an ID.
const fn halves(id: StreamId) -> [u64; 2] {
    [(id.0 >> 64) as u64, id.0 as u64]
}

/// Gathers a stream. The format counts its blocks first, and has each pending entry at its group and at its owner.
#[derive(Default)]
struct StreamWriter {
    state: StreamState,
    first_id: Option<StreamId>,
    entries: u64,
    blocks: u64,
    written: Vec<u8>,
    /// The entries of the next block, and their size.
    open: Vec<(StreamId, Vec<(Blob, Blob)>)>,
    open_bytes: usize,
    groups: Vec<GroupMember>,
    /// By the names of their groups.
    consumers: BTreeMap<Blob, Vec<ConsumerMember>>,
    pending: BTreeMap<Blob, Vec<PendingMember>>,
}

impl StreamWriter {
    fn add(&mut self, member: StreamMember) {
        match member {
            StreamMember::State(state) => self.state = state,
            StreamMember::Entry(id, fields) => {
                self.first_id.get_or_insert(id);
                self.entries += 1;
                self.open_bytes += fields.iter().map(|(field, value)| field.len() + value.len()).sum::<usize>();
                self.open.push((id, fields));
                if self.open.len() == BLOCK_ENTRIES || self.open_bytes >= BLOCK_BYTES {
                    self.end_block();
                }
            }
            StreamMember::Group(group) => self.groups.push(group),
            StreamMember::Consumer(it) => self.consumers.entry(it.group.0.clone()).or_default().push(it),
            StreamMember::Pending(it) => self.pending.entry(it.group.0.clone()).or_default().push(it),
        }
    }

    /// A block names the fields of its first entry. Entries with the same ones leave them out.
    fn end_block(&mut self) {
        let Some((base, usual)) = self.open.first() else { return };
        let mut block = Listpack::default();
        [self.open.len(), 0, usual.len()].into_iter().for_each(|count| block.integer(count as i64));
        usual.iter().for_each(|(field, _)| block.string(field));
        block.integer(0);
        for (id, fields) in &self.open {
            let is_usual = fields.iter().map(|(field, _)| field).eq(usual.iter().map(|(field, _)| field));
            let before = block.count;
            block.integer(if is_usual { HAS_FIELDS_OF_BLOCK.into() } else { 0 });
            for (own, first) in halves(*id).into_iter().zip(halves(*base)) {
                block.integer(own.wrapping_sub(first).cast_signed());
            }
            if !is_usual {
                block.integer(fields.len() as i64);
            }
            for (field, value) in fields {
                if !is_usual {
                    block.string(field);
                }
                block.string(value);
            }
            block.integer((block.count - before) as i64);
        }
        string(&base.0.to_be_bytes(), &mut self.written);
        block.write(&mut self.written);
        self.open.clear();
        (self.blocks, self.open_bytes) = (self.blocks + 1, 0);
    }

    fn finish(mut self, out: &mut Vec<u8>) {
        self.end_block();
        length(self.blocks, out);
        out.append(&mut self.written);
        length(self.entries, out);
        let ids = [self.state.last_id, self.first_id.unwrap_or(StreamId::MIN), self.state.max_deleted_id];
        ids.into_iter().flat_map(halves).for_each(|half| length(half, out));
        length(self.state.entries_added.cast_unsigned(), out);
        length(self.groups.len() as u64, out);
        for group in &self.groups {
            let consumers = self.consumers.remove(&group.name.0).unwrap_or_default();
            write_group(group, &consumers, &self.pending.remove(&group.name.0).unwrap_or_default(), out);
        }
    }
}

fn write_group(group: &GroupMember, consumers: &[ConsumerMember], pending: &[PendingMember], out: &mut Vec<u8>) {
    string(&group.name.0, out);
    halves(group.last_id).into_iter().for_each(|half| length(half, out));
    length(group.entries_read.unwrap_or(-1).cast_unsigned(), out);
    length(pending.len() as u64, out);
    let mut owned: BTreeMap<&Blob, Vec<StreamId>> = BTreeMap::new();
    for entry in pending {
        out.extend(entry.id.0.to_be_bytes());
        out.extend(entry.delivered_ms.to_le_bytes());
        length(entry.deliveries.cast_unsigned(), out);
        owned.entry(&entry.consumer.0).or_default().push(entry.id);
    }
    length(consumers.len() as u64, out);
    for consumer in consumers {
        string(&consumer.name.0, out);
        out.extend(consumer.seen_ms.to_le_bytes());
        let ids = owned.remove(&consumer.name.0).unwrap_or_default();
        length(ids.len() as u64, out);
        ids.into_iter().for_each(|id| out.extend(id.0.to_be_bytes()));
    }
}

/// The items of a listpack so far.
#[derive(Default)]
struct Listpack {
    items: Vec<u8>,
    count: usize,
}

impl Listpack {
    fn integer(&mut self, number: i64) {
        match (number, i16::try_from(number)) {
            (0..0x80, _) => self.item(&[number as u8], &[]),
            (_, Ok(short)) => self.item(&[0xf1], &short.to_le_bytes()),
            _ => self.item(&[0xf4], &number.to_le_bytes()),
        }
    }

    fn string(&mut self, bytes: &[u8]) {
        let [a, b, c, d] = (bytes.len() as u32).to_le_bytes();
        match bytes.len() {
            0..0x40 => self.item(&[0x80 | a], bytes),
            0x40..0x1000 => self.item(&[0xe0 | b, a], bytes),
            _ => self.item(&[0xf0, a, b, c, d], bytes),
        }
    }

    /// An item's size follows it, with 7 bits in each byte.
    fn item(&mut self, form: &[u8], bytes: &[u8]) {
        let size = form.len() + bytes.len();
        let size_bytes = (size.ilog2() / 7 + 1) as usize;
        self.items.extend_from_slice(form);
        self.items.extend_from_slice(bytes);
        for nth in (0..size_bytes).rev() {
            self.items.push((size >> (7 * nth)) as u8 & 0x7f | if nth + 1 < size_bytes { 0x80 } else { 0 });
        }
        self.count += 1;
    }

    fn write(self, out: &mut Vec<u8>) {
        let size = 6 + self.items.len() + 1;
        length(size as u64, out);
        out.extend((size as u32).to_le_bytes());
        out.extend(u16::try_from(self.count).unwrap_or(u16::MAX).to_le_bytes());
        out.extend_from_slice(&self.items);
        out.push(packed::END);
    }
}
