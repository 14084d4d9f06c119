//! Reads an RDB file: its header, the fields about its server, and its keys.

use std::collections::BTreeMap;
use std::io::BufRead;
use std::rc::Rc;

use jumpgate_types::base::Blob;

use crate::scanner::{Flaw, Scanner};
use crate::{Expiry, Found, packed};

/// The name and the version together.
const HEADER_BYTES: usize = 9;
/// The newest formats: those of Redis 8.10 and Valkey 9.
pub(crate) const REDIS_VERSION_MAX: u32 = 15;
pub(crate) const VALKEY_VERSION_MAX: u32 = 80;
/// Files of this format and later ones end with a checksum.
const CHECKSUM_SINCE: u32 = 5;

const HASH_TEMPLATE: u8 = 242;
/// Redis' metadata of a key, which modules attach; in Valkey, slots that the node is just taking over.
const KEY_METADATA: u8 = 243;
const SLOT_INFO: u8 = 244;
pub(crate) const FUNCTION: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
pub(crate) const FIELD: u8 = 250;
const TABLE_SIZES: u8 = 251;
pub(crate) const EXPIRY_MS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
pub(crate) const DATABASE: u8 = 254;
pub(crate) const END: u8 = 255;

/// The names of a hash's fields, in the order of its values.
pub(crate) type Names = Rc<[Blob]>;

/// Whether these are the first bytes of an RDB file. No text is, because the byte after the header can't be in UTF-8.
#[must_use]
pub fn begins(start: &[u8]) -> bool {
    let Some((header, rest)) = start.split_first_chunk() else { return false };
    format_of(header).is_some() && rest.first().is_none_or(|byte| *byte >= FUNCTION)
}

/// Whether the header is Valkey's own, and its version.
fn format_of(header: &[u8; HEADER_BYTES]) -> Option<(bool, u32)> {
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
    Some((header[0] == b'V', std::str::from_utf8(digits).ok()?.parse().ok()?))
}

/// What a file says beside its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Whether the file is of a node of a cluster.
    pub is_cluster: bool,
    /// In a snapshot for a replica, the database to which the first commands after it belong.
    pub selected: u64,
}

/// Tells all that is in a file. Returns whether it says that it is of a node of a cluster.
///
/// # Errors
/// What is wrong with the file, and where.
pub fn read(source: &mut dyn BufRead, tell: &mut dyn FnMut(Found)) -> Result<bool, String> {
    read_file(source, tell, true).map(|summary| summary.is_cluster)
}

/// Like [`read`], for the start of an append-only file or a snapshot for a replica. `source` keeps what follows the checksum.
///
/// # Errors
/// What is wrong with the file, and where.
pub fn read_start(source: &mut dyn BufRead, tell: &mut dyn FnMut(Found)) -> Result<Summary, String> {
    read_file(source, tell, false)
}

fn read_file(source: &mut dyn BufRead, mut tell: &mut dyn FnMut(Found), is_all: bool) -> Result<Summary, String> {
    let mut file = RdbFile::new(Scanner::new(source, &mut tell), 0, false);
    let flaw = match file.read_all(is_all) {
        Ok(()) => return Ok(file.summary),
        Err(flaw) => flaw,
    };
    let offset = file.scanner.offset();
    Err(match flaw {
        Flaw::Cut => format!("it is cut off or damaged: it ends after {offset} bytes, in the middle of its data"),
        Flaw::Damaged(what) => format!("it is damaged: {what} before byte {offset}"),
        Flaw::Unknown(what) => format!("{what}; if its server runs, import from that: jumpgate import redis://HOST"),
        Flaw::TooOld(what) => format!(
            "its format, {}, is too old: it has {what}. Load it into Redis 6.2 or later, and import from that server, or the \
             file that it saves",
            file.version
        ),
        Flaw::Refused(failure) => failure.to_string(),
        Flaw::Unreadable(error) => format!("it cannot be read: {error}"),
    })
}

/// A file or a payload that is being read.
pub(crate) struct RdbFile<'a> {
    pub(crate) scanner: Scanner<'a>,
    pub(crate) version: u32,
    /// Since they parted, Redis and Valkey give the same numbers to different things.
    pub(crate) is_valkey: bool,
    summary: Summary,
    pub(crate) saved_at_ms: Option<u64>,
    pub(crate) templates: BTreeMap<u64, Names>,
}

impl<'a> RdbFile<'a> {
    pub(crate) fn new(scanner: Scanner<'a>, version: u32, is_valkey: bool) -> Self {
        let (summary, templates) = Default::default();
        Self { scanner, version, is_valkey, summary, saved_at_ms: None, templates }
    }

    pub(crate) fn tell(&mut self, found: Found) -> Result<(), Flaw> {
        self.scanner.receiver.take(found)
    }

    /// With `is_all`, the file must have all data of its server: no commands may follow it.
    fn read_all(&mut self, is_all: bool) -> Result<(), Flaw> {
        let (is_valkey, version) = format_of(&self.scanner.array()?).ok_or(Flaw::Damaged("no header"))?;
        if version > if is_valkey { VALKEY_VERSION_MAX } else { REDIS_VERSION_MAX } {
            return Err(Flaw::Unknown(format!(
                "its format, {version}, is newer than those of Redis 8.10 and Valkey 9"
            )));
        }
        (self.is_valkey, self.version) = (is_valkey, version);
        self.read_keys(is_all)?;
        if version >= CHECKSUM_SINCE {
            let (computed, stored) = (self.scanner.checksum(), u64::from_le_bytes(self.scanner.array()?));
            if stored == 0 {
                self.tell(Found::Remark("it has no checksum, so damage to a value would not show".to_owned()))?;
            } else if stored != computed {
                return Err(Flaw::Damaged("the checksum doesn't fit what is"));
            }
        }
        if is_all && !self.scanner.is_at_end()? && !self.ends_with_mark()? {
            let text = "more follows its end, as in an append-only file whose later writes would be missing";
            return Err(Flaw::Unknown(text.to_owned()));
        }
        Ok(())
    }

    /// Whether the rest is the mark that ends a transfer to a replica. `redis-cli --rdb -` can't cut it off.
    fn ends_with_mark(&mut self) -> Result<bool, Flaw> {
        match self.scanner.array::<40>() {
            Ok(mark) => Ok(mark.iter().all(u8::is_ascii_hexdigit) && self.scanner.is_at_end()?),
            Err(Flaw::Cut) => Ok(false),
            Err(flaw) => Err(flaw),
        }
    }

    /// Reads a field about the server.
    fn read_field(&mut self, is_all: bool) -> Result<(), Flaw> {
        match (&self.scanner.string()?[..], self.scanner.string()?) {
            (b"ctime", seconds) => {
                self.saved_at_ms = packed::number::<u32>(&seconds).ok().map(|it| u64::from(it) * 1000)
            }
            (b"aof-base" | b"aof-preamble", flag) if flag == b"1" && is_all => {
                let text = "it is the beginning of an append-only file, whose later writes would be missing. Import the folder \
                    that has its manifest";
                return Err(Flaw::Unknown(text.to_owned()));
            }
            (b"repl-stream-db", number) => self.summary.selected = packed::number(&number).unwrap_or(0),
            (b"slot-info", _) => self.summary.is_cluster = true,
            _ => {}
        }
        Ok(())
    }

    fn read_keys(&mut self, is_all: bool) -> Result<(), Flaw> {
        let (mut db, mut expires_at_ms, mut has_metadata) = (0, None, false);
        loop {
            match self.scanner.byte()? {
                END => return Ok(()),
                DATABASE => db = self.scanner.length()?,
                EXPIRY_SECONDS => expires_at_ms = Some(i64::from(i32::from_le_bytes(self.scanner.array()?)) * 1000),
                EXPIRY_MS => expires_at_ms = Some(self.scanner.time_ms()?),
                TABLE_SIZES => self.scanner.skip_lengths(2)?,
                FREQUENCY => _ = self.scanner.byte()?,
                IDLE_TIME => self.scanner.skip_lengths(1)?,
                FIELD => self.read_field(is_all)?,
                HASH_TEMPLATE if !self.is_valkey => self.read_template()?,
                SLOT_INFO => {
                    self.summary.is_cluster = true;
                    self.scanner.skip_lengths(3)?;
                }
                MODULE_DATA => {
                    let name = self.skip_module()?;
                    self.tell(Found::Remark(format!("what the module of {name} keeps beside keys is left out")))?;
                }
                FUNCTION => {
                    let code = self.scanner.string()?;
                    self.tell(Found::Library(code))?;
                }
                KEY_METADATA if self.is_valkey => {
                    return Err(Flaw::Unknown("it was saved while slots were moving to its node".to_owned()));
                }
                KEY_METADATA => {
                    has_metadata = true;
                    self.skip_metadata()?;
                }
                kind => {
                    let name = self.scanner.string()?;
                    self.tell(Found::Key(db, name))?;
                    if std::mem::take(&mut has_metadata) {
                        self.tell(Found::Lost("stored without what a module has attached to it".to_owned()))?;
                    }
                    let expiry =
                        |at_ms: i64| Expiry { at_ms: at_ms.max(0).unsigned_abs(), read_at_ms: self.saved_at_ms };
                    let expiry = expires_at_ms.take().map(expiry);
                    let last = self.read_value(kind)?.map_or(Found::End(expiry), Found::LeftOut);
                    self.tell(last)?;
                }
            }
        }
    }
}
