//! The files that sessions of this node are replacing now.
//!
//! The note that [`crate::files`] keeps on a file that is being replaced doesn't say whether the upload still runs.
//! Only the node that runs the upload knows.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::files::FilePath;

/// The paths of the uploads under way.
#[derive(Default)]
pub(super) struct Replacements(Mutex<Vec<Weak<FilePath>>>);

impl Replacements {
    /// Adds `path` until the result is dropped.
    pub(super) fn begin(&self, path: &FilePath) -> Arc<FilePath> {
        let path = Arc::new(path.clone());
        let mut paths = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        paths.retain(|path| path.strong_count() > 0);
        paths.push(Arc::downgrade(&path));
        path
    }

    pub(super) fn contains(&self, path: &FilePath) -> bool {
        let paths = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        paths.iter().filter_map(Weak::upgrade).any(|other| *other == *path)
    }
}
