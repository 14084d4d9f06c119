//! What commands have done to keys, in the terms of Redis' keyspace notifications.

pub use jumpgate_types::redis::EventClass;

use crate::edit::{Edit, Expiry, Record, StringEdit};

/// An event's class, and Redis' name for it.
type Event = (EventClass, &'static str);

const SET: Event = (EventClass::String, "set");
const DEL: Event = (EventClass::Generic, "del");
const EXPIRE: Event = (EventClass::Generic, "expire");

/// The events of an edit that has changed its key to `after`.
pub(crate) const fn of_edit(edit: &Edit, after: Option<&Record>) -> &'static [Event] {
    match (edit, after) {
        (Edit::String(StringEdit::Set(set)), _) => of_set(set.expiry, after.is_some()),
        (_, None) => &[DEL],
        (Edit::Store { .. }, _) => &[SET],
        (Edit::String(StringEdit::Append(_)), _) => &[(EventClass::String, "append")],
        (Edit::String(StringEdit::SetRange(..)), _) => &[(EventClass::String, "setrange")],
        (Edit::String(StringEdit::IncrBy(_)), _) => &[(EventClass::String, "incrby")],
        (Edit::String(StringEdit::IncrByFloat(_)), _) => &[(EventClass::String, "incrbyfloat")],
        // All others change only the time to live.
        (_, Some(Record { ttl: Some(_), .. })) => &[EXPIRE],
        (_, Some(_)) => &[(EventClass::Generic, "persist")],
    }
}

/// The events of a `SET`. Unless it `is_stored`, its value has expired at once.
pub(crate) const fn of_set(expiry: Expiry, is_stored: bool) -> &'static [Event] {
    match expiry {
        _ if !is_stored => &[SET, EXPIRE, (EventClass::Expired, "expired")],
        Expiry::For(_) | Expiry::Until(_) => &[SET, EXPIRE],
        Expiry::Forever | Expiry::Keep => &[SET],
    }
}
