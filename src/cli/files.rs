//! Gives exports and backups the gateway's format of files, because the tools' crate doesn't depend on the gateway.

use jumpgate_gateway::files::Backup;
use jumpgate_tools::FileBackup;
use jumpgate_types::api::{ContentType, Key};

struct ExportedFiles(Backup);

pub(super) fn new_file_backup() -> Box<dyn FileBackup> {
    Box::new(ExportedFiles(Backup::default()))
}

impl FileBackup for ExportedFiles {
    fn add(&mut self, key: &str, value: &[u8], content_type: Option<&ContentType>) {
        self.0.add(key, value, content_type);
    }

    fn takes(&mut self, key: &str) -> bool {
        self.0.takes(key)
    }

    fn unnamed(&self, key: &str, value: &[u8]) -> Vec<String> {
        self.0.unnamed(key, value)
    }

    fn broken(&self) -> Vec<&str> {
        self.0.broken()
    }

    fn chunks_of(&self, manifest: &[u8], content_type: Option<&ContentType>) -> Box<dyn Iterator<Item = Key>> {
        Box::new(Backup::chunks_of(manifest, content_type))
    }

    fn records_of(&self, manifest: &[u8], content_type: Option<&ContentType>) -> Vec<Key> {
        Backup::records_of(manifest, content_type)
    }
}
