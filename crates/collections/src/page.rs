//! Pages of members, for clients that don't speak Redis' protocol.
//!
//! A cursor names the row of the next member. Rows keep their addresses while others come and go, so a member that stays is on
//! exactly one page. Where that can't be known, the cursor is refused.

use jumpgate_types::api::CollectionKind;
use jumpgate_types::api::members::{Cursor, Member, Order, PageQuery, take_page};
use jumpgate_types::base::{Blob, Version};

use crate::collection::{Collection, Form, Typed};
use crate::hash::split_field;
use crate::leaf::Item;
use crate::members::address_of;
use crate::rows::Rows;
use crate::sorted_set::{SortedSet, split_score};
use crate::stream::Stream;

/// The most bytes of a sorted set's member in a cursor, which has to fit into a URL.
const CURSOR_MEMBER_BYTES: usize = 256;

/// One page of members, and the cursor for the next page.
#[derive(Clone, Debug)]
pub struct Page {
    /// In their order.
    pub members: Vec<Member>,
    /// `None` after the last member.
    pub next: Option<Cursor>,
}

impl Collection {
    /// All members, if they lie inside the head.
    #[must_use]
    pub fn inline_members(&self) -> Option<Vec<Member>> {
        let is_inline = matches!(self.form, Form::Inline(_)) && self.kind() != CollectionKind::Stream;
        is_inline.then(|| self.values(0..self.len()).map(|value| self.member(value)).collect())
    }

    /// All members, as pages in [any order](Order::Any) have them.
    pub fn members(&self) -> impl Iterator<Item = Member> {
        let rows = if let Form::Rows(rows) = &self.form { Some(rows) } else { None };
        let of_rows = rows.into_iter().flat_map(|rows| self.members_from(rows, 0));
        self.inline_members().into_iter().flatten().chain(of_rows)
    }

    /// A page of the collection, whose head has this `version`. `None` if the cursor is that of another collection, or its place
    /// is lost.
    #[must_use]
    pub fn page(&self, query: &PageQuery, version: Version) -> Option<Page> {
        let (Form::Rows(rows), Some(number)) = (&self.form, self.number()) else {
            // Members in a head have no addresses, and are few.
            return Some(Page { members: self.inline_members().filter(|_| query.cursor.is_none())?, next: None });
        };
        let (cursor, limit) = (query.cursor.as_ref(), query.limit as usize);
        if cursor.is_some_and(|cursor| cursor.number != number) {
            return None;
        }
        let is_by_score = cursor.map_or(query.order == Order::Score, |cursor| cursor.scored.is_some());
        if is_by_score && self.kind() == CollectionKind::SortedSet {
            let set = SortedSet::of(self.clone());
            let start = cursor.map_or(Some(0), |cursor| rank_by_score(&set, rows, cursor))?;
            let all = set.range(start..set.len()).map(|(member, score)| Member::Scored(member.to_blob(), score));
            let members = take_page(&mut all.peekable(), limit);
            let next = set.range(start + members.len()..set.len()).next().map(|(member, score)| {
                let scored = Some((score, Blob::from(member.split_at(CURSOR_MEMBER_BYTES).0.bytes())));
                Cursor { number, version, address: Blob::from(&address_of(&member)[..]), scored }
            });
            return Some(Page { members, next });
        }
        if self.kind() == CollectionKind::List && cursor.is_some_and(|cursor| may_have_moved(rows, cursor)) {
            return None;
        }
        let start = cursor.map_or(0, |cursor| rows.rank(&cursor.address));
        let all = self.members_from(rows, start);
        let end = start + all.len();
        let members = take_page(&mut all.peekable(), limit);
        let next = rows.range(start + members.len()..end).next();
        Some(Page {
            members,
            next: next.map(|row| Cursor { number, version, address: row.address.into(), scored: None }),
        })
    }

    /// The members in its `rows`, from the rank `start` on.
    fn members_from(&self, rows: &Rows, start: usize) -> impl ExactSizeIterator<Item = Member> {
        let stream = (self.kind() == CollectionKind::Stream).then(|| Stream::of(self.clone()));
        let end = stream
            .as_ref()
            .map_or(if self.has_deadlines { self.len() } else { rows.len() }, Stream::member_rows)
            .max(start);
        rows.range(start..end).map(move |row| match &stream {
            Some(stream) => Member::Stream(stream.member(row).into()),
            None => self.member(row.value),
        })
    }

    fn member(&self, row: Item<'_>) -> Member {
        match self.kind() {
            CollectionKind::Hash => {
                let (field, value) = split_field(row);
                Member::Field(field.to_blob(), value.to_blob())
            }
            CollectionKind::SortedSet => {
                let (member, score) = split_score(row);
                Member::Scored(member.to_blob(), score)
            }
            _ => Member::Plain(row.to_blob()),
        }
    }
}

/// The rank at which `cursor` continues. `None` if the cursor's member is gone, and other members begin with the bytes
/// that the cursor has of it.
fn rank_by_score(set: &SortedSet, rows: &Rows, cursor: &Cursor) -> Option<usize> {
    let (score, beginning) = cursor.scored.as_ref()?;
    if let Some(row) = rows.get(&cursor.address) {
        return Some(set.count_below(*score, &split_score(row.value).0));
    }
    let rank = set.count_below(*score, beginning);
    let is_alike = |(member, its_score): (Item<'_>, f64)| its_score == *score && member.starts_with(beginning);
    let is_unsure = beginning.len() == CURSOR_MEMBER_BYTES && set.range(rank..rank + 1).any(is_alike);
    (!is_unsure).then_some(rank)
}

/// Whether members of a list may have moved past the cursor. Many inserts at one place spread the members around that
/// place, and rewrite their rows. If pops have removed the cursor's row, the neighbouring row is unchanged, unless no
/// member has stayed.
fn may_have_moved(rows: &Rows, cursor: &Cursor) -> bool {
    let rank = rows.rank(&cursor.address);
    let is_new = |rank: usize| {
        // A row that isn't committed has no version yet.
        rows.nth(rank).map(|row| row.stamp().version).is_some_and(|it| it > cursor.version || it == Version::ZERO)
    };
    let is_in_place = rows.get(&cursor.address).is_some() && !is_new(rank);
    !is_in_place && (is_new(rank) || rank.checked_sub(1).is_some_and(is_new))
}
