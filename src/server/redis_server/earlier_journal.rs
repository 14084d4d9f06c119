//! A journal that earlier settings have left in the folder of a server without persistence.
//!
//! That server must write no client's data to the disk, and must not lose what was stored before. So a node of its own
//! saves the journal's data once, and sets the journal aside. The server then loads the saved file, as Redis would.
//! If that fails, the journal is the only place that has the data, and the server goes on with it.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::{PartitionId, Slot};
use tokio::time::timeout;

use super::data_file::bytes_of;
use super::folder::{RedisFolder, Source};
use super::journal_files;
use super::saves::Saves;
use crate::config::Config;
use crate::config::redis_conf::{RedisConf, SavePoints};
use crate::server::memory_plan::MemoryPlan;
use crate::server::persistence::free_space::Space;
use crate::server::rdb_export::Exporter;
use crate::server::streams::StreamSocket;
use crate::server::{Server, ServerError, Sockets, dev, options};

/// A node that has read its files and isn't ready after this time waits for its operator.
const READY_PATIENCE: Duration = Duration::from_secs(20);
/// What a new file of the journal may take beyond the size of the last one.
const SPARE_BYTES: u64 = 1 << 20;

/// Such a journal, with the folder and the configuration of a server that uses it.
pub(super) struct EarlierJournal {
    path: PathBuf,
    pub(super) folder: Arc<RedisFolder>,
    pub(super) config: Config,
}

impl EarlierJournal {
    /// `None` unless the server of `folder` has no journal, and finds one whose data it needs. Adds lines to `notes`.
    pub(super) fn find(
        folder: &RedisFolder,
        conf: &RedisConf,
        config: &Config,
        notes: &mut Vec<String>,
    ) -> Result<Option<Self>, ServerError> {
        let path = folder.usual_journal();
        if folder.journal.is_some() || !journal_files::has_files(&path) {
            return Ok(None);
        }
        let folder = Arc::new(RedisFolder::open(folder.path.clone(), conf, Some(path.clone()))?);
        let mut config = config.clone();
        config.cluster.journal = Some(path.clone());
        let is_needed = matches!(folder.choose_source(&config, notes)?, Source::Journal);
        Ok(is_needed.then_some(Self { path, folder, config }))
    }

    /// Leaves the journal's data in Redis' files, and sets the journal aside. Either result is a line for the operator.
    pub(super) async fn retire(&self) -> Result<String, String> {
        let (journal, rdb) = (self.path.display(), self.folder.rdb.path.display());
        let stays = |error: &dyn Display| {
            format!(
                "these settings turn the journal off, but {rdb} can't take its place: {error}. So the server goes on with the \
                 journal, which gets all writes. The next start tries again. To start without its data, move {journal} away"
            )
        };
        if !self.folder.has_all_of(&self.path, &self.config) {
            self.save().await.map_err(|error| stays(&error))?;
        }
        let aside = self.folder.retire(&self.path).map_err(|error| stays(&error))?;
        Ok(format!(
            "these settings turn the journal off, so its databases are saved in {rdb}. The journal is set aside in {}, and only \
             that has the keys of the main key space",
            aside.display()
        ))
    }

    async fn save(&self) -> Result<(), ServerError> {
        // A node whose journal has no room would leave it behind, and the next one would wait for its operator.
        let longest = journal_files::own_files(&self.path).map(|file| bytes_of([file])).max().unwrap_or(0);
        if Space::of(&self.path).free.is_some_and(|free| free < longest + SPARE_BYTES) {
            return Err(ServerError::system("saving")(io::ErrorKind::StorageFull.into()));
        }
        let (config, memory) = (&self.config, MemoryPlan::find(&self.config, 1));
        let mut sockets = Sockets::bind_loopback(0)?;
        sockets.stream = StreamSocket::bind(config.stream.transport, "stream", "127.0.0.1:0")?;
        let options = options(config, Slot(0), &memory);
        let (server, gateway) = Server::start_without_clients(options, config, &memory, sockets, Arc::new(|_, _| {}))?;
        let exporter = Exporter::for_saves(config, &server, &gateway, &self.folder.path);
        let engine = Arc::clone(&server.engine);
        let saves = Saves::new(Arc::clone(&self.folder), exporter, Arc::clone(&engine), SavePoints::default());
        let saved = match timeout(READY_PATIENCE, dev::until_ready(std::slice::from_ref(&server))).await {
            Ok(()) => saves.save_at_end().await,
            Err(_) => Err(io::Error::other("it may lack writes, so it needs `jumpgate recover`")),
        };
        // The server that follows needs this memory.
        engine.end().await;
        (0..config.cluster.partitions).for_each(|number| drop(engine.take_kept(PartitionId(number))));
        server.stop().await;
        saved.map_err(ServerError::system("saving"))
    }
}
