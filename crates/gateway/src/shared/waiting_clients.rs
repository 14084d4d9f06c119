//! Counts a gateway's blocked or subscribed Redis clients, by key space.

use std::sync::Arc;

use jumpgate_types::api::{Database, KeySpace};

use crate::telemetry::traffic::Gauge;

/// A number of clients for each key space. A clone shares the numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCounts {
    main: Arc<Gauge>,
    databases: [Arc<Gauge>; Database::COUNT as usize],
}

/// Counts one client until this guard is dropped.
#[derive(Debug)]
pub(crate) struct Counted(Arc<Gauge>);

impl ClientCounts {
    /// Counts a client of `space`, which must be the main key space or a database.
    pub(crate) fn count(&self, space: KeySpace) -> Counted {
        let gauge = self.gauge(space);
        gauge.add();
        Counted(Arc::clone(gauge))
    }

    pub(crate) fn of(&self, space: KeySpace) -> u64 {
        self.gauge(space).value()
    }

    fn gauge(&self, space: KeySpace) -> &Arc<Gauge> {
        space.database().map_or(&self.main, |database| &self.databases[usize::from(database.number())])
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.remove();
    }
}
