//! Folders for tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};

/// A folder for one test. It is deleted at the end.
pub struct Scratch(PathBuf);

impl Default for Scratch {
    fn default() -> Self {
        Self::new()
    }
}

impl Scratch {
    pub fn new() -> Self {
        Self::below(&std::env::temp_dir())
    }

    /// A folder on tmpfs, and one on a disk. Some systems have /tmp in memory, but keep /var/tmp on a disk.
    #[allow(dead_code, reason = "not every test asks for all of it")]
    pub fn in_memory_and_on_disk() -> [Self; 2] {
        let is_in_memory = |folder: &Path| {
            let shown = std::process::Command::new("stat").args(["-f", "-c", "%T"]).arg(folder).output();
            shown.is_ok_and(|shown| shown.stdout == b"tmpfs\n")
        };
        let memory = Path::new("/dev/shm");
        assert!(is_in_memory(memory), "this test needs a tmpfs at /dev/shm");
        let disk = [std::env::temp_dir(), PathBuf::from("/var/tmp")].into_iter().find(|folder| !is_in_memory(folder));
        [Self::below(memory), Self::below(&disk.expect("this test needs a TMPDIR on a disk"))]
    }

    fn below(parent: &Path) -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("jumpgate-test-{}-{number}", std::process::id()));
        fs::create_dir_all(&path).expect("a directory for the test");
        Self(path)
    }

    #[allow(dead_code, reason = "not every test asks for all of it")]
    pub fn folder(&self) -> &Path {
        &self.0
    }

    #[allow(dead_code, reason = "not every test asks for all of it")]
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The same as text, for command lines.
    #[allow(dead_code, reason = "not every test asks for all of it")]
    pub fn file_name(&self, name: &str) -> String {
        self.0.join(name).to_str().expect("a path of text").to_owned()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
