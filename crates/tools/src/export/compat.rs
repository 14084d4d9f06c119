//! Reads held jobs from the nodes of releases before 0.4.0, which can't be asked for those of one key space.

use jumpgate_types::api::held::HeldJson;
use jumpgate_types::api::{Database, KeySpace};

use super::{Exporter, is_unknown_scope};
use crate::Failure;

impl Exporter {
    /// The held jobs of all key spaces, as far as the node finds them. Notes if those of `space` may be missing.
    pub(super) async fn read_all_held(&mut self, space: KeySpace, prefix: &[u8]) -> Result<Vec<HeldJson>, Failure> {
        match self.client.held_jobs(prefix).await {
            // Release 0.3.0 looks only into the partition of database 0.
            Ok(items) => {
                self.may_lack_held |= space != KeySpace::Database(Database::FIRST);
                Ok(items)
            }
            // Earlier releases hold no jobs.
            Err(error) if is_unknown_scope(&error) => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        }
    }
}
