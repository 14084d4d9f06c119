//! Reads a backup as an import does: once unchanged, once with correct checksums. Small backups are its seeds.

#![no_main]

use jumpgate_gateway::files::Backup;
use jumpgate_tools::FileBackup;
use jumpgate_tools::fuzzing::backup;
use jumpgate_types::api::{ContentType, Key};
use libfuzzer_sys::fuzz_target;

#[derive(Default)]
struct Files(Backup);

impl FileBackup for Files {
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

fuzz_target!(|input: &[u8]| {
    let read = |bytes: &[u8], is_sealed| backup(bytes, is_sealed, || Box::new(Files::default()));
    _ = read(input, false);
    assert!(read(input, true).is_err() || read(&input[..input.len() - 1], true).is_err());
});
