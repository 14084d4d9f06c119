//! A stream in an RDB file: blocks of entries, its state, and its groups.
//!
//! | version | of Redis | adds |
//! |---|---|---|
//! | 2 | 7.0 | the counts of entries that were added and read, and the largest deleted ID |
//! | 3 | 7.2 | when a consumer last got an entry |
//! | 4 | 8.6 | producers and their latest IDs |
//! | 5 | 8.8 | pending entries without an owner |

use std::collections::BTreeMap;

use jumpgate_types::api::members::Member;
use jumpgate_types::api::stream_members::{
    ConsumerMember, GroupMember, Name, PendingMember, StreamMember, StreamState,
};
use jumpgate_types::api::{CollectionKind, StreamId};
use jumpgate_types::base::Blob;

use crate::file::RdbFile;
use crate::packed::{self, number};
use crate::scanner::Flaw;
use crate::values::next;
use crate::{Found, PRODUCERS, RELEASED};

/// The flags of an entry.
const DELETED: u8 = 1;
pub(crate) const HAS_FIELDS_OF_BLOCK: u8 = 2;
/// An entry may have so many fields without a word to the receiver.
const FIELDS_FREE: u32 = 256;

/// When each pending entry of a group was last delivered, and how often. Their owners come later in the file.
type Deliveries = BTreeMap<StreamId, (i64, i64)>;

impl RdbFile<'_> {
    pub(crate) fn read_stream(&mut self, version: u8) -> Result<(), Flaw> {
        self.each(Self::read_block)?;
        let (length, last_id) = (self.count()?, self.id()?);
        let mut state = StreamState { last_id, max_deleted_id: StreamId::MIN, entries_added: length };
        if version >= 2 {
            let _first_id = self.id()?;
            (state.max_deleted_id, state.entries_added) = (self.id()?.min(last_id), self.count()?);
        }
        self.tell_of_stream(StreamMember::State(state))?;
        self.each(|file| file.read_group(version))?;
        if version >= 4 { self.skip_producers() } else { Ok(()) }
    }

    /// A block is an ID and a listpack. That begins with two counts, the fields that most of its entries have, and a 0.
    fn read_block(&mut self) -> Result<(), Flaw> {
        let base = self.scanner.string()?.try_into().map_err(|_| Flaw::Damaged("a bad ID"))?;
        let base = u128::from_be_bytes(base);
        let items = &mut packed::listpack(self.scanner.string()?)?.skip(2);
        let usual = (0..self.field_count(items)?).map(|_| next(items).map(Blob::from));
        let usual: Vec<Blob> = usual.collect::<Result<_, _>>()?;
        next(items)?;
        while let Some(flags) = items.next() {
            let flags: u8 = number(&flags)?;
            let ms = ((base >> 64) as u64).wrapping_add_signed(number(&next(items)?)?);
            let sequence = (base as u64).wrapping_add_signed(number(&next(items)?)?);
            let fields: Result<_, Flaw> = if flags & HAS_FIELDS_OF_BLOCK == 0 {
                (0..self.field_count(items)?).map(|_| Ok((next(items)?.into(), next(items)?.into()))).collect()
            } else {
                usual.iter().map(|field| Ok((field.clone(), next(items)?.into()))).collect()
            };
            let entry = StreamMember::Entry(StreamId::new(ms, sequence), fields?);
            let _items_of_entry = next(items)?;
            if flags & DELETED == 0 {
                self.tell_of_stream(entry)?;
            }
        }
        Ok(())
    }

    fn field_count(&mut self, items: &mut impl Iterator<Item = Vec<u8>>) -> Result<u32, Flaw> {
        let count: u32 = number(&next(items)?)?;
        if count > FIELDS_FREE {
            self.scanner.receiver.make_room(count as usize * 2 * size_of::<(Blob, Blob)>())?;
        }
        Ok(count)
    }

    fn read_group(&mut self, version: u8) -> Result<(), Flaw> {
        let (group, last_id) = (Name(self.scanner.string()?.into()), self.id()?);
        let entries_read = if version >= 2 { Some(self.count()?).filter(|count| *count >= 0) } else { None };
        self.tell_of_stream(StreamMember::Group(GroupMember { name: group.clone(), last_id, entries_read }))?;
        let mut deliveries = Deliveries::new();
        self.each(|file| {
            deliveries.insert(file.raw_id()?, (file.scanner.time_ms()?, file.count()?));
            Ok(())
        })?;
        self.each(|file| {
            let (name, seen_ms) = (Name(file.scanner.string()?.into()), file.scanner.time_ms()?);
            let active_ms = Some(if version >= 3 { file.scanner.time_ms()? } else { seen_ms }).filter(|ms| *ms >= 0);
            let consumer = ConsumerMember { group: group.clone(), name: name.clone(), seen_ms, active_ms };
            file.tell_of_stream(StreamMember::Consumer(consumer))?;
            file.each(|file| file.read_pending(&group, &name, &mut deliveries))
        })?;
        if version >= 5 {
            if !deliveries.is_empty() {
                self.tell(Found::Remark(RELEASED.to_owned()))?;
            }
            self.each(|file| file.read_pending(&group, &Name(Blob::default()), &mut deliveries))?;
        }
        if deliveries.is_empty() { Ok(()) } else { Err(Flaw::Damaged("a pending entry without an owner")) }
    }

    fn read_pending(&mut self, group: &Name, consumer: &Name, all: &mut Deliveries) -> Result<(), Flaw> {
        let (id, group, consumer) = (self.raw_id()?, group.clone(), consumer.clone());
        let (delivered_ms, deliveries) = all.remove(&id).ok_or(Flaw::Damaged("an unknown pending entry"))?;
        let (delivered_ms, deliveries) = (delivered_ms.max(0), deliveries.max(0));
        self.tell_of_stream(StreamMember::Pending(PendingMember { group, consumer, id, delivered_ms, deliveries }))
    }

    /// Two settings, each producer with pairs of its own IDs and the stream's, and two counters.
    fn skip_producers(&mut self) -> Result<(), Flaw> {
        let mut has_any = false;
        self.scanner.skip_lengths(2)?;
        self.each(|file| {
            has_any = true;
            file.scanner.string()?;
            file.each(|file| file.scanner.string().and_then(|_| file.scanner.skip_lengths(2)))
        })?;
        if has_any {
            self.tell(Found::Remark(PRODUCERS.to_owned()))?;
        }
        self.scanner.skip_lengths(2)
    }

    /// A length that may stand for -1.
    fn count(&mut self) -> Result<i64, Flaw> {
        self.scanner.length().map(u64::cast_signed)
    }

    fn id(&mut self) -> Result<StreamId, Flaw> {
        Ok(StreamId::new(self.scanner.length()?, self.scanner.length()?))
    }

    fn raw_id(&mut self) -> Result<StreamId, Flaw> {
        self.scanner.array().map(u128::from_be_bytes).map(StreamId)
    }

    fn tell_of_stream(&mut self, member: StreamMember) -> Result<(), Flaw> {
        self.tell_member(CollectionKind::Stream, Member::Stream(Box::new(member)))
    }
}
