//! The channels of keyspace notifications, and the setting `notify-keyspace-events` that selects them.

use std::fmt;

use jumpgate_commands::glob::literal_prefix;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{EventClass, KeyEvent, TopicKind};

/// Redis' letters, in the order in which it shows them. `d` and `m` select nothing here.
const LETTERS: &str = "g$lshzxetdnKEm";
/// The bits of the letters for which `A` stands.
const ALL: u16 = (1 << 10) - 1;
/// The beginning of both kinds of channels.
const PREFIX: &[u8] = b"__key";

/// A value of `notify-keyspace-events`: a bit for each letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventFlags(u16);

impl Default for EventFlags {
    /// `AKE`. A client that has switched events on may reconnect to a node that never heard of that.
    fn default() -> Self {
        Self(ALL | bit('K') | bit('E'))
    }
}

impl EventFlags {
    /// All letters, for errors.
    pub const LETTERS: &str = "Ag$lshzxeKEtmdn";

    /// `None` if `text` has an unknown letter.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bits = |letter| Some(if letter == 'A' { ALL } else { bit(letter) }).filter(|bits| *bits != 0);
        text.chars().try_fold(0, |all, letter| Some(all | bits(letter)?)).map(Self)
    }

    /// Whether it selects any event.
    pub(super) fn is_on(self) -> bool {
        (self.has('K') || self.has('E')) && self.0 & (ALL | bit('n')) != 0
    }

    /// The channels and contents of the messages for `event`.
    pub(super) fn messages(self, event: &KeyEvent) -> impl Iterator<Item = (Blob, Blob)> {
        let (database, key) = (event.key.space().database().unwrap_or_default(), event.key.name());
        let forms = [('K', "keyspace", key, &event.name[..]), ('E', "keyevent", &event.name[..], key)];
        let selected = forms.into_iter().filter(move |(form, ..)| self.has(*form) && self.has(letter(event.class)));
        selected.map(move |(_, word, subject, content)| {
            ([format!("__{word}@{database}__:").as_bytes(), subject].concat().into(), content.into())
        })
    }

    fn has(self, letter: char) -> bool {
        self.0 & bit(letter) != 0
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, rest) = if self.0 & ALL == ALL { ("A", Self(self.0 & !ALL)) } else { ("", *self) };
        write!(f, "{all}{}", LETTERS.chars().filter(|letter| rest.has(*letter)).collect::<String>())
    }
}

/// Whether a channel or pattern may get key events.
pub(super) fn covers_key_events(kind: TopicKind, name: &[u8]) -> bool {
    match kind {
        TopicKind::Channel => name.starts_with(PREFIX),
        TopicKind::Pattern => literal_prefix(name).iter().zip(PREFIX).all(|(found, expected)| found == expected),
        TopicKind::ShardChannel => false,
    }
}

/// Whether it is meant for them. `*` isn't: a program that never asked for them expects none.
pub(crate) fn names_key_events(kind: TopicKind, name: &[u8]) -> bool {
    name.starts_with(b"__") && covers_key_events(kind, name)
}

/// 0 for an unknown letter.
fn bit(letter: char) -> u16 {
    LETTERS.find(letter).map_or(0, |place| 1 << place)
}

const fn letter(class: EventClass) -> char {
    match class {
        EventClass::Generic => 'g',
        EventClass::String => '$',
        EventClass::List => 'l',
        EventClass::Set => 's',
        EventClass::Hash => 'h',
        EventClass::SortedSet => 'z',
        EventClass::Stream => 't',
        EventClass::Expired => 'x',
        EventClass::Evicted => 'e',
        EventClass::New => 'n',
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_shown_as_redis_shows_them() {
        let shown = |text| EventFlags::parse(text).map(|flags| flags.to_string());
        for (text, expected) in [("", ""), ("KA", "AK"), ("Exg", "gxE"), ("mEKdtexzhsl$g", "AKEm"), ("nE", "nE")] {
            assert_eq!(shown(text).as_deref(), Some(expected));
        }
        assert_eq!((shown("Kq"), shown("é"), EventFlags::default().to_string()), (None, None, "AKE".to_owned()));
    }
}
