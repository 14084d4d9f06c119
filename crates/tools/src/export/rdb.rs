//! An export as an RDB file. Its keys need no order, so they are written as the snapshots bring them.

use std::time::Instant;

use indicatif::BinaryBytes;
use jumpgate_backup::snapshot::{Contents, Entry};
use jumpgate_client::client::Client;
use jumpgate_commands::internal::{Collection, add_member, expire_member};
use jumpgate_rdb::{FileWriter, Value};
use jumpgate_types::api::{ContentType, Database, Key, KeySpace};
use jumpgate_types::base::limits;

use super::collections::Chunk;
use super::redis_commands::SharedNames;
use super::{CheckLibrary, Export, libraries, note_kept, refused_library, unix_ms};
use crate::Failure;
use crate::backup::spool::Spool;
use crate::files::is_of_tree;
use crate::output::{note, one_line};
use crate::sink::Sink;

/// How many bytes are gathered for one write.
const WRITTEN_BYTES: usize = 256 << 10;

/// The file so far.
pub(super) struct RdbExport {
    writer: FileWriter,
    unwritten: Vec<u8>,
    /// The first error of the sink.
    written: Result<(), Failure>,
    /// `None` if there is only one key space.
    names: Option<SharedNames>,
    keys: u64,
    bytes: u64,
    files: u64,
    /// The messages about keys and libraries that are missing.
    missing: Vec<String>,
    misread: Vec<Key>,
    has_expiring_fields: bool,
    /// The collection whose last chunk hasn't come yet.
    open: Option<Collection>,
}

/// The id of the client's cluster; `None` if the node doesn't tell it.
pub(super) async fn cluster_id(client: &Client) -> Result<Option<String>, Failure> {
    match client.status().await {
        Ok(status) => Ok(Some(status.cluster_id).filter(|id| !id.is_empty())),
        Err(error) if error.is_unreachable() => Err(error.into()),
        Err(_) => Ok(None),
    }
}

pub(super) async fn export_snapshots(
    export: &Export,
    client: &Client,
    spool: &Spool,
    mut sink: Sink,
    check_library: CheckLibrary,
) -> Result<(), Failure> {
    let (started, spaces) = (Instant::now(), export.spaces());
    let cluster = if export.unnamed { None } else { cluster_id(client).await? };
    let mut rdb = RdbExport::new(spaces.contains(&KeySpace::Main), export.standalone, cluster);
    if export.db.is_none() && export.prefix.is_empty() {
        for (name, code) in libraries(client).await? {
            // Redis doesn't start with a file that has such a library.
            match check_library(&code) {
                Ok(()) => rdb.writer.add_library(&code, &mut rdb.unwritten),
                Err(reason) => rdb.missing.push(refused_library(&name, &reason)),
            }
        }
    }
    let mut write = |entry| {
        let written = rdb.bytes;
        rdb.write(&mut sink, entry)?;
        if rdb.bytes > written {
            spool.free_read_part();
        }
        Ok(())
    };
    spool.read_keys(client, &spaces, export.prefix.as_bytes(), &mut write).await?;
    match rdb.missing.first() {
        Some(first) if export.standalone => Err(Failure::Failed(format!("the file would be incomplete: {first}"))),
        _ => rdb.finish(sink, started),
    }
}

impl RdbExport {
    pub(super) fn new(has_all_spaces: bool, is_for_redis_6: bool, cluster: Option<String>) -> Self {
        let mut unwritten = Vec::new();
        let begin = if is_for_redis_6 { FileWriter::begin_for_redis_6 } else { FileWriter::begin };
        let mut writer = begin(unix_ms(), &mut unwritten);
        if let Some(id) = cluster {
            writer.name_cluster(&id, &mut unwritten);
        }
        let names = has_all_spaces.then(SharedNames::default);
        Self {
            writer,
            unwritten,
            written: Ok(()),
            names,
            keys: 0,
            bytes: 0,
            files: 0,
            missing: Vec::new(),
            misread: Vec::new(),
            has_expiring_fields: false,
            open: None,
        }
    }

    pub(super) fn write(&mut self, sink: &mut Sink, entry: Entry) -> Result<(), Failure> {
        self.add(sink, entry);
        self.written.clone()
    }

    /// Gathers the chunks of a collection, and adds it with the last one. A first chunk voids earlier ones.
    pub(super) fn write_chunk(&mut self, sink: &mut Sink, key: &Key, chunk: &Chunk<'_>) -> Result<(), Failure> {
        let earlier = self.open.take().filter(|_| chunk.offset > 0);
        let mut collection = earlier.unwrap_or_else(|| Collection::new(chunk.kind));
        for (nth, member) in chunk.members.iter().enumerate() {
            add_member(&mut collection, member);
            if let Some(Some(deadline)) = chunk.deadlines.get(nth) {
                expire_member(&mut collection, member, *deadline);
            }
        }
        if chunk.more {
            self.open = Some(collection);
        } else if chunk.offset > 0 || !chunk.members.is_empty() {
            let contents = Contents::Collection(collection);
            let Chunk { expires_in_ms: ttl_ms, read_at_ms, .. } = *chunk;
            return self.write(sink, Entry { key: key.clone(), contents, ttl_ms, read_at_ms });
        }
        Ok(())
    }

    fn add(&mut self, sink: &mut Sink, Entry { key, contents, ttl_ms, read_at_ms }: Entry) {
        let joined;
        let value = match &contents {
            _ if ttl_ms == Some(0) || self.written.is_err() => return,
            Contents::String(_, kind)
                if key.is_text() && is_of_tree(key.as_str(), kind.as_ref().map(ContentType::as_str)) =>
            {
                return self.files += 1;
            }
            Contents::String(value, _) => Value::String(value),
            Contents::LongString(long) => {
                joined = long.part(0..long.len());
                Value::String(&joined)
            }
            Contents::Collection(collection) => Value::Collection(collection),
            Contents::Lost(why) => return self.missing.push(format!("{key}: {why}")),
        };
        if self.names.as_mut().is_some_and(|names| names.is_repeated(&key)) {
            let (kept, missing) = match key.space() {
                KeySpace::Main => ("database 0", "the main key space"),
                KeySpace::Database(_) => ("the main key space", "database 0"),
            };
            return self.missing.push(format!("{key} of {missing} is left out, because {kept} has it too"));
        }
        self.has_expiring_fields |= value.has_expiring_fields();
        self.misread.extend(value.is_misread_by_redis_7().then(|| key.clone()));
        let (database, expires_at_ms) =
            (key.space().database(), ttl_ms.map(|ttl_ms| limits::expires_at_ms(read_at_ms, ttl_ms)));
        let database = database.map_or(0, Database::number);
        self.writer.add_in_parts(database, key.name(), value, expires_at_ms, &mut self.unwritten, |unwritten| {
            if unwritten.len() >= WRITTEN_BYTES {
                self.bytes += unwritten.len() as u64;
                self.written = self.written.clone().and_then(|()| sink.bytes(unwritten));
                unwritten.clear();
            }
        });
        self.keys += 1;
    }

    /// Ends the file. Says what it lacks, and which releases of Redis can't load it.
    pub(super) fn finish(mut self, mut sink: Sink, started: Instant) -> Result<(), Failure> {
        self.writer.end(&mut self.unwritten);
        sink.bytes(&self.unwritten)?;
        let (kept, bytes) = (sink.finish_keeping_larger()?, self.bytes + self.unwritten.len() as u64);
        note(&format!("exported {} keys ({}) in {:.2?}", self.keys, BinaryBytes(bytes), started.elapsed()));
        note_kept(kept);
        if self.files > 0 {
            note(&format!("{} files and folders are left out, because Redis has none", self.files));
        }
        if self.has_expiring_fields {
            note(
                "warning: some fields of hashes expire, so only Redis 7.4 and later load the file; for Valkey use --format redis",
            );
        }
        for key in &self.misread {
            note(&one_line(&format!(
                "warning: the stream {key} has a value of 16,378 or 2,097,146 bytes. Redis 8.8 and Valkey 9.1 load that, but Redis 7 \
                 misreads it in any file of theirs or ours: use --format redis for it"
            )));
        }
        self.missing.iter().for_each(|text| note(&one_line(text)));
        match self.missing.len() {
            0 => Ok(()),
            count => {
                Err(Failure::Failed(format!("the file lacks what is named above ({count}), and has all other keys")))
            }
        }
    }
}
