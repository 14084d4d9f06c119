//! Stores the source's libraries of functions. All databases share the cluster's libraries, so an empty database doesn't make it
//! safe to replace one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// What this process has done with the source's libraries.
#[derive(Default)]
pub(super) struct Libraries {
    /// Whether it may replace those that it hasn't stored.
    pub(super) replaces_all: bool,
    /// Whether it ends at the first one that it may not replace. A process that resumes wouldn't know of that one.
    pub(super) stops_at_conflict: bool,
    /// The code that it has stored last under each name, or has tried to.
    stored: BTreeMap<String, Bytes>,
    /// The names under which the cluster has other code than the source.
    pub(super) left_out: BTreeSet<String>,
}

/// What to do with a library of the source.
pub(super) enum Action {
    Create,
    Replace,
    /// The cluster has this code.
    Nothing,
    LeaveOut,
}

impl Libraries {
    /// Decides about the source's new `code` for `name`. `present` is the cluster's.
    pub(super) fn decide(&mut self, name: &str, code: &Bytes, present: Option<&Bytes>) -> Action {
        self.left_out.remove(name);
        let action = match present {
            None => Action::Create,
            Some(present) if present == code => return Action::Nothing,
            Some(present) if self.replaces_all || self.stored.get(name) == Some(present) => Action::Replace,
            Some(_) => {
                self.left_out.insert(name.to_owned());
                return Action::LeaveOut;
            }
        };
        self.stored.insert(name.to_owned(), code.clone());
        action
    }
}
