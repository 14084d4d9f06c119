//! A database in a map, for the tests of commands. Tests are transcripts: commands, each with its reply.

use std::collections::BTreeMap;

use jumpgate_collections::{Head, RowChanges, Rows};
use jumpgate_types::api::{CollectionId, Database, Key, KeySpace};
use jumpgate_types::base::{Level, limits};
use jumpgate_types::redis::{Access, EventClass, Failure, Protocol, Publication, Reply, Run, Step, Words};

use crate::edit::Record;
use crate::run::{self, Outcome};
use crate::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query};

const SPACE: KeySpace = KeySpace::Database(Database::FIRST);

/// The keys of database 0.
pub(crate) struct Store {
    pub records: BTreeMap<Key, Record>,
    rows: BTreeMap<CollectionId, Rows>,
    pub protocol: Protocol,
    pub environment: Environment,
    /// The most work and memory that a run gets.
    pub budget: (usize, usize),
    /// What the last run has spent of them.
    pub spent: (usize, usize),
    /// Whether drafts may change rows in place.
    pub lends: bool,
}

impl Outcome {
    /// The names of its key events, without those for new keys.
    pub(crate) fn event_names(&self) -> Vec<String> {
        let name = |publication: &Publication| match publication {
            Publication::KeyEvent(it) if it.class != EventClass::New => Some(String::from_utf8_lossy(&it.name).into()),
            _ => None,
        };
        self.published.iter().filter_map(name).collect()
    }
}

impl DraftSource for Store {
    fn check(&mut self, _: &Key) -> Result<(), Failure> {
        Ok(())
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        Ok(match query {
            Query::Read(key) => Found::Record(self.records.get(&key).cloned()),
            Query::Rows(id) => Found::Rows(self.rows.get(&id).cloned()),
            Query::Size(key) => {
                Found::size_of(SPACE, self.records.get(&key).map(|it| (&it.value[..], it.content_type.as_ref())))
            }
            other => panic!("{other:?} is not expected"),
        })
    }

    fn lend_rows(&mut self, id: CollectionId) -> Option<Rows> {
        self.rows.get(&id).filter(|_| self.lends).cloned()
    }

    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt> {
        self.spent = (self.spent.0.saturating_add(work), self.spent.1.saturating_add(bytes));
        match self.spent {
            (_, bytes) if bytes > self.budget.1 => Err(Halt::TooLarge),
            (work, _) if work > self.budget.0 => Err(Halt::TooLong),
            _ => Ok(()),
        }
    }

    fn work_left(&self) -> usize {
        self.budget.0.saturating_sub(self.spent.0)
    }

    fn should_yield(&mut self) -> bool {
        false
    }
}

impl Store {
    pub(crate) fn new() -> Self {
        let environment = Environment {
            level: Level::NEWEST,
            unix_micros: 1 << 50,
            random: 0,
            value_bytes_max: 16 << 20,
            string_bytes_max: 16 << 20,
            packing: None,
            key_bytes_max: 1024,
            run_bytes_max: limits::RUN_CHANGES_BYTES_MAX,
            reply_bytes_max: limits::STORED_REPLY_BYTES_MAX,
            script_bytes_max: 0,
            collection_number: Some(1),
            room: MemoryQuota::ANY,
            is_followed: false,
        };
        let (records, rows, protocol, spent) = Default::default();
        Self { records, rows, protocol, environment, budget: (1 << 22, 128 << 20), spent, lends: true }
    }

    /// Executes one run, and applies its changes.
    pub(crate) fn execute(&mut self, steps: Vec<Step>) -> Result<Outcome, Halt> {
        let key = Key::in_space(SPACE, b"").expect("it is short");
        let run = Run { key, steps, access: Access::ALL, protocol: self.protocol, settled: 0 };
        self.spent = (0, 0);
        self.environment.random += 1;
        let outcome = run::execute(&run, self.environment, self, None)?;
        self.environment.collection_number.iter_mut().for_each(|number| *number += outcome.rows.len() as u64);
        for (id, changed) in &outcome.rows {
            let addresses = changed.changes.iter().flat_map(RowChanges::iter).map(|(address, _)| address);
            assert!(addresses.is_sorted_by(|one, next| one < next), "a row is written twice");
            let rows = self.rows.entry(*id).or_insert_with(|| Rows::new(id.kind));
            changed.changes.iter().for_each(|changes| changes.redo_on(rows));
            assert!(changed.rows.as_ref().is_none_or(|of_draft| RowChanges::between(rows, of_draft).is_empty()));
        }
        for (key, state) in outcome.changes.iter().cloned() {
            _ = if let Some(record) = state.record {
                self.records.insert(key, record)
            } else {
                self.records.remove(&key)
            };
        }
        let named = self.records.values().filter_map(|it| Head::rows_of(SPACE, it.content_type.as_ref(), &it.value));
        let mut ids: Vec<CollectionId> = named.map(|(id, _)| id).collect();
        ids.sort_unstable();
        assert!(ids.is_sorted_by(|one, next| one < next), "two keys share their rows");
        Ok(outcome)
    }

    /// The reply to a command whose words are separated by spaces.
    pub(crate) fn reply(&mut self, line: &str) -> Reply {
        let outcome = self.execute(vec![Step::Call(line.split(' ').collect::<Words>().into())]);
        outcome.map_or_else(|halt| run::beyond_limits(halt).into(), |mut outcome| outcome.replies.remove(0))
    }

    /// Checks lines such as `lrange l 0 -1 -> [a b]`. Replies are written as by [`show`]; an error may be cut short.
    #[track_caller]
    pub(crate) fn check(&mut self, transcript: &str) {
        for line in transcript.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (command, expected) = line.split_once(" -> ").expect("a command and its reply");
            let reply = self.reply(command);
            let is_cut_error = matches!(reply, Reply::Error(_)) && show(&reply).starts_with(expected);
            assert!(is_cut_error || show(&reply) == expected, "{command} -> {}, not {expected}", show(&reply));
        }
    }
}

/// A reply in one line: `OK`, `:1`, `text`, `""`, `,1.5`, `nil`, `[list]`, `nil-list`, `~[set]`, `{name value}`,
/// `[(member score)]`, `ERR …`.
pub(crate) fn show(reply: &Reply) -> String {
    let all = |items: &mut dyn Iterator<Item = &Reply>| items.map(show).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Status(text) => text.to_string(),
        Reply::Number(number) => format!(":{number}"),
        Reply::Text(text) if text.is_empty() => "\"\"".to_owned(),
        Reply::Text(text) | Reply::BigNumber(text) | Reply::Verbatim(_, text) => text.escape_ascii().to_string(),
        Reply::Double(text) => format!(",{}", text.escape_ascii()),
        Reply::Boolean(is_true) => is_true.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::NullList => "nil-list".to_owned(),
        Reply::List(items) | Reply::Push(items) => format!("[{}]", all(&mut items.iter())),
        Reply::Set(items) => format!("~[{}]", all(&mut items.iter())),
        Reply::Map(pairs) | Reply::ByKey(pairs) => {
            format!("{{{}}}", all(&mut pairs.iter().flat_map(|(name, value)| [name, value])))
        }
        Reply::Pairs(pairs) => {
            let pairs: Vec<_> =
                pairs.iter().map(|(first, second)| format!("({} {})", show(first), show(second))).collect();
            format!("[{}]", pairs.join(" "))
        }
        Reply::Error(failure) => failure.to_string(),
    }
}
