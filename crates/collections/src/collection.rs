//! [`Collection`]: a collection of any type, small (inside its head) or large (in rows), with the changes that a draft
//! has made to it.

use std::ops::Range;
use std::sync::Arc;

use either::Either;
use jumpgate_types::api::{CollectionKind, ContentType};
use jumpgate_types::base::Blob;

use crate::expiring_fields;
use crate::head::{Head, RowsHead};
use crate::leaf::Item;
use crate::row_changes::{RowChanges, RowLog};
use crate::rows::{Put, RowEdit, Rows, Stamp};

/// The bytes of a changed row on the wire, in addition to its address and value.
const CHANGE_BYTES: usize = 5;

/// A collection. A clone takes constant time, and later changes don't show in it.
#[derive(Clone, Debug)]
pub struct Collection {
    kind: CollectionKind,
    pub(crate) form: Form,
    /// The collection's [number](jumpgate_types::api::CollectionId::number), if it had rows when it was read.
    number: Option<u64>,
    origin: Origin,
    written: Written,
    pub(crate) is_changed: bool,
    /// Whether its rows are the pieces of a [long string](crate::LongString).
    pub(crate) is_string: bool,
    /// Whether some of its rows may be the deadlines of a hash's fields.
    pub(crate) has_deadlines: bool,
}

/// Where the members are stored. A small collection becomes large when it outgrows its head, and never becomes small
/// again.
#[derive(Clone, Debug)]
pub(crate) enum Form {
    Inline(Blob),
    Rows(Rows),
}

/// How the changed rows of a collection are found.
#[derive(Clone, Debug)]
enum Origin {
    /// It had no rows, so all are new.
    None,
    /// No row has changed yet.
    Untouched,
    /// They are the difference from these rows. So each write copies the nodes on its path.
    Rows(Arc<Rows>),
    /// Each write is logged, and changes the rows in place.
    Logged(RowLog),
    /// The writes were logged, and the rows are [lent](Collection::lend).
    Lent,
}

/// How many rows were written since a collection was read. A row that is written twice counts twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The rows that were added, changed or removed.
    pub rows: usize,
    /// The size of these changes.
    pub bytes: usize,
}

/// The rows of a large collection after a draft.
#[derive(Clone, Debug)]
pub struct ChangedRows {
    /// The number in the collection's id.
    pub number: u64,
    /// The changes that copies have to apply.
    pub changes: Vec<RowChanges>,
    /// The resulting rows, for later drafts that are made before these changes are committed. `None` if they were
    /// [lent](Collection::lend) to a command that has failed.
    pub rows: Option<Rows>,
}

/// A collection whose type is known.
pub trait Typed: Default {
    /// Its type.
    const KIND: CollectionKind;

    /// Wraps a collection of this kind.
    fn of(collection: Collection) -> Self;

    /// Unwraps it.
    fn into_collection(self) -> Collection;
}

/// Declares a wrapper of a [`Collection`] of one kind.
macro_rules! typed {
    ($(#[$doc:meta])+ $name:ident) => {
        $(#[$doc])+
        #[derive(Clone, Debug)]
        pub struct $name(pub(crate) $crate::Collection);

        impl Default for $name {
            fn default() -> Self {
                Self($crate::Collection::new(<Self as $crate::Typed>::KIND))
            }
        }

        impl $crate::Typed for $name {
            const KIND: jumpgate_types::api::CollectionKind = jumpgate_types::api::CollectionKind::$name;

            fn of(collection: $crate::Collection) -> Self {
                Self(collection)
            }

            fn into_collection(self) -> $crate::Collection {
                self.0
            }
        }

        impl $name {
            /// The number of members.
            #[must_use]
            pub fn len(&self) -> usize {
                self.0.len()
            }

            /// Whether it has none.
            #[must_use]
            pub fn is_empty(&self) -> bool {
                self.len() == 0
            }
        }
    };
}

pub(crate) use typed;

impl Collection {
    /// An empty collection.
    #[must_use]
    pub fn new(kind: CollectionKind) -> Self {
        let (form, written) = (Form::Inline(Head::EMPTY), Written::default());
        Self {
            kind,
            form,
            number: None,
            origin: Origin::None,
            written,
            is_changed: false,
            is_string: false,
            has_deadlines: false,
        }
    }

    /// The collection with this `head`, and the `rows` that it names. `None` if they don't fit together.
    #[must_use]
    pub fn read(kind: CollectionKind, head: &Blob, rows: Option<Rows>) -> Option<Self> {
        let Some(named) = Head(head).rows() else {
            return Head(head).is_inline().then(|| Self { form: Form::Inline(head.clone()), ..Self::new(kind) });
        };
        let has_deadlines = Head(head).earliest_deadline().is_some();
        rows.filter(|rows| rows.sum() == named.sum).map(|rows| Self::with_rows(kind, named.number, rows, has_deadlines))
    }

    /// The large collection with these rows, whose id has this number.
    #[must_use]
    pub fn of_rows(kind: CollectionKind, number: u64, rows: Rows) -> Self {
        let has_deadlines = kind == CollectionKind::Hash && expiring_fields::has_deadlines(&rows);
        Self::with_rows(kind, number, rows, has_deadlines)
    }

    fn with_rows(kind: CollectionKind, number: u64, rows: Rows, has_deadlines: bool) -> Self {
        Self {
            number: Some(number),
            origin: Origin::Untouched,
            form: Form::Rows(rows),
            has_deadlines,
            ..Self::new(kind)
        }
    }

    /// Its type.
    #[must_use]
    pub const fn kind(&self) -> CollectionKind {
        self.kind
    }

    /// The content type of its record.
    #[must_use]
    pub const fn content_type(&self) -> ContentType {
        if self.is_string { ContentType::LONG_STRING } else { self.kind.content_type() }
    }

    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.form {
            Form::Inline(head) => Head(head).len(),
            Form::Rows(rows) if self.kind == CollectionKind::Stream => crate::stream::count_entries(rows),
            Form::Rows(rows) if self.is_string => crate::long_string::length_of(rows),
            Form::Rows(rows) if self.has_deadlines => expiring_fields::count_fields(rows),
            Form::Rows(rows) => rows.len(),
        }
    }

    /// Whether there is nothing to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match &self.form {
            Form::Inline(head) => Head(head).len() == 0,
            Form::Rows(rows) if self.has_deadlines => expiring_fields::count_fields(rows) == 0,
            Form::Rows(rows) => rows.is_empty(),
        }
    }

    /// Whether the collection has changed since it was read, or since the last call.
    pub const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.is_changed, false)
    }

    /// The rows that were written since it was read.
    #[must_use]
    pub const fn written(&self) -> Written {
        self.written
    }

    /// The number of the id under which it was read, if it had rows.
    #[must_use]
    pub const fn number(&self) -> Option<u64> {
        self.number
    }

    /// Whether it has the rows with which it was read, and hasn't begun to log.
    #[must_use]
    pub const fn is_untouched(&self) -> bool {
        matches!(self.origin, Origin::Untouched)
    }

    /// Lets an untouched collection change its rows in place, and log the writes. The caller [takes](Self::take_log)
    /// them before it keeps or finishes the collection.
    pub fn begin_log(&mut self) {
        if self.is_untouched() {
            self.origin = Origin::Logged(RowLog::default());
        }
    }

    /// The logged writes since the last call, in their order. They must be [merged](RowChanges::merged) for
    /// replication.
    pub fn take_log(&mut self) -> Option<RowChanges> {
        if let Origin::Logged(log) = &mut self.origin { log.take() } else { None }
    }

    /// Takes a collection that logs, so that no clone shares its rows. What stays behind has everything but the rows.
    pub fn lend(&mut self) -> Option<Self> {
        let Origin::Logged(_) = self.origin else { return None };
        let lent = Self { form: Form::Inline(Head::EMPTY), origin: Origin::Lent, ..*self };
        Some(std::mem::replace(self, lent))
    }

    /// Whether its rows are [lent](Self::lend).
    #[must_use]
    pub const fn is_lent(&self) -> bool {
        matches!(self.origin, Origin::Lent)
    }

    /// Replaces the rows that were [lent](Self::lend) by equal ones.
    pub fn restore(&mut self, rows: Rows) {
        (self.form, self.origin) = (Form::Rows(rows), Origin::Logged(RowLog::default()));
    }

    /// The same members as a new collection, all of whose rows have to be written.
    #[must_use]
    pub fn copied(self) -> Self {
        let written = match &self.form {
            Form::Inline(_) => Written::default(),
            Form::Rows(rows) => {
                Written { rows: rows.len(), bytes: rows.len() * (CHANGE_BYTES + 16) + rows.value_bytes() }
            }
        };
        Self { number: None, origin: Origin::None, written, is_changed: true, ..self }
    }

    /// The collection's head. Before [`Self::finish`], the head of a newly large collection names no rows.
    #[must_use]
    pub fn head(&self) -> Blob {
        self.head_with(self.number().unwrap_or(0))
    }

    /// The collection's head, and its changed rows if it is large. If it had no rows before, `new_number` gives the
    /// number of its id. The changes lack those that were logged.
    pub fn finish(self, new_number: impl FnOnce() -> u64) -> (Blob, Option<ChangedRows>) {
        let number = match (&self.form, self.number()) {
            (Form::Inline(head), _) => return (head.clone(), None),
            (Form::Rows(_), number) => number.unwrap_or_else(new_number),
        };
        let head = self.head_with(number);
        let Form::Rows(rows) = self.form else { return (head, None) };
        let changes = match &self.origin {
            Origin::None => RowChanges::between(&Rows::new(self.kind), &rows),
            Origin::Rows(before) => RowChanges::between(before, &rows),
            Origin::Untouched | Origin::Logged(_) | Origin::Lent => Vec::new(),
        };
        (head, Some(ChangedRows { number, changes, rows: Some(rows) }))
    }

    fn head_with(&self, number: u64) -> Blob {
        match &self.form {
            Form::Inline(head) => head.clone(),
            Form::Rows(rows) => RowsHead { number, sum: rows.sum(), bytes: rows.bytes() as u64 }
                .encode(self.len(), self.earliest_deadline()),
        }
    }

    /// The values with these ranks, as far as there are any: in the order of the head, or of the rows' addresses.
    pub(crate) fn values(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Item<'_>> + Clone {
        match &self.form {
            Form::Inline(head) => {
                let mut values = Vec::with_capacity(ranks.len().min(Head(head).len()));
                values.extend(Head(head).values().take(ranks.end).skip(ranks.start));
                Either::Left(values.into_iter())
            }
            Form::Rows(rows) => {
                let end = if self.has_deadlines { expiring_fields::count_fields(rows) } else { rows.len() };
                Either::Right(rows.range(ranks.start.min(end)..ranks.end.min(end)).map(|row| row.value))
            }
        }
    }

    /// Replaces values in the head. Returns false if the collection is large, or would become large.
    pub(crate) fn splice_inline(&mut self, replaced: Range<usize>, new: Option<&[u8]>) -> bool {
        let Form::Inline(head) = &mut self.form else { return false };
        let Some(spliced) = Head(head).splice(replaced, new) else { return false };
        *head = spliced;
        self.is_changed = true;
        true
    }

    /// Makes the collection large, and returns its rows. Each value of a small collection becomes a row at the address
    /// that `address_of` gives for its rank.
    pub(crate) fn enlarge(&mut self, address_of: impl Fn(usize, Item<'_>) -> [u8; 16]) -> &Rows {
        if let Form::Inline(head) = &self.form {
            let head = head.clone();
            self.form = Form::Rows(Rows::new(self.kind));
            Head(&head)
                .values()
                .enumerate()
                .for_each(|(rank, value)| _ = self.put_row(&address_of(rank, value), value));
        }
        let Form::Rows(rows) = &self.form else { unreachable!("it was enlarged") };
        rows
    }

    /// Stores a row of a large collection. Returns whether it is new.
    pub(crate) fn put_row(&mut self, address: &[u8], value: Item<'_>) -> bool {
        self.is_changed = true;
        let (rows, mut note) = self.begin_writes();
        let put = rows.put_in_draft(address, value);
        if put != Put::Unchanged {
            note(address, Some(value));
        }
        put == Put::Added
    }

    /// Adds a row of a large collection, whose address belongs at `rank`.
    pub(crate) fn insert_row(&mut self, rank: usize, address: &[u8], value: Item<'_>) {
        let (rows, mut note) = self.begin_writes();
        note(address, Some(value));
        rows.store(rank, false, (address, value, Stamp::in_draft(address, &value)));
    }

    /// Adds rows of a large collection, whose addresses rise and are above all others.
    pub(crate) fn append_rows<'a>(&mut self, added: impl Iterator<Item = ([u8; 16], Item<'a>)>) {
        let (rows, mut note) = self.begin_writes();
        rows.append(added.map(|(address, value)| {
            note(&address, Some(value));
            (address, value, Stamp::in_draft(&address, &value))
        }));
    }

    /// Removes the members with these ranks in the head, or among the rows.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) {
        if !ranks.is_empty() && !self.splice_inline(ranks.clone(), None) {
            let (rows, mut note) = self.begin_writes();
            rows.remove_ranks(ranks, |row| note(row.address, None));
        }
    }

    /// The rows of a large collection, and a function that must be told of each write to them.
    fn begin_writes(&mut self) -> (&mut Rows, impl FnMut(&[u8], Option<Item<'_>>)) {
        let Form::Rows(rows) = &mut self.form else { unreachable!("only a large collection has rows") };
        if let Origin::Untouched = self.origin {
            self.origin = Origin::Rows(Arc::new(rows.clone()));
        }
        (rows, |address: &[u8], value: Option<Item<'_>>| {
            self.written.add(address.len() + value.map_or(0, |value| value.len()));
            self.is_changed = true;
            if let Origin::Logged(log) = &mut self.origin {
                log.push((address, value));
            }
        })
    }

    /// Stores rows of a large collection for `changes`, whose addresses rise. `decide` gets each change with the row's
    /// value, and returns the value to store, if any.
    pub(crate) fn put_rows<'a, T>(
        &mut self,
        changes: &'a [T],
        address_of: impl Fn(&'a T) -> &'a [u8],
        mut decide: impl FnMut(&'a T, Option<Item<'_>>) -> Option<Item<'a>>,
    ) {
        let (rows, mut note) = self.begin_writes();
        rows.merge(changes, &address_of, |change, row| {
            let Some(value) = decide(change, row.map(|row| row.value)) else { return RowEdit::Keep };
            note(address_of(change), Some(value));
            RowEdit::Put(value, Stamp::in_draft(address_of(change), &value))
        });
    }

    /// See [`Rows::cut`].
    pub(crate) fn cut_rows(&mut self, ranks: Range<usize>, addresses: &[[u8; 16]]) {
        let (rows, mut note) = self.begin_writes();
        rows.cut(ranks, addresses, |row| note(row.address, None));
    }

    /// Removes the rows of a large collection at `addresses`, which rise.
    pub(crate) fn remove_rows(&mut self, addresses: &[impl AsRef<[u8]>]) {
        let (rows, mut note) = self.begin_writes();
        rows.merge(addresses, AsRef::as_ref, |_, row| {
            if let Some(row) = row {
                note(row.address, None);
            }
            RowEdit::Remove
        });
    }

    /// Removes a row. Returns whether there was one.
    pub(crate) fn remove_row(&mut self, address: &[u8]) -> bool {
        let Form::Rows(_) = self.form else { return false };
        let (rows, mut note) = self.begin_writes();
        rows.remove(address).inspect(|_| note(address, None)).is_some()
    }
}

impl Written {
    const fn add(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += CHANGE_BYTES + bytes;
    }
}
