//! With `[redis] one_server`, a node asks the others for the values of `CONFIG SET`, so that those outlast its restart.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_gateway::service::Core;
use jumpgate_types::api::{NodeAnswer, NodeQuestion, Override, Unanswered};
use jumpgate_types::base::Slot;
use tokio::time::{sleep, timeout};

use super::host::blocking;
use super::steering::NodeSteering;
use crate::runtime::Engine;

const REGISTRATION_LOOK_EVERY: Duration = Duration::from_millis(10);
/// How long a node that has joined suspends its limits for a node that is up and silent.
const FIRST_ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// A node drops the question of one whose joining it hasn't learned of yet. So the first question is soon repeated.
const FIRST_REPEAT_AFTER: Duration = Duration::from_millis(50);
const ASK_EVERY: Duration = Duration::from_secs(5);
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// Asks once the node has joined, and then regularly. It never ends.
pub(super) async fn drive(steering: Arc<NodeSteering>, engine: Arc<Engine>) {
    let options = engine.options();
    let others = || (0..options.slots).map(|slot| Slot(slot as u8)).filter(|slot| *slot != options.me.slot);
    if steering.awaits_overrides() {
        while !engine.is_registered() {
            sleep(REGISTRATION_LOOK_EVERY).await;
        }
        steering.note_joining();
        let answers = join_all(others().map(|slot| timeout(FIRST_ANSWERS_WITHIN, first_answer(&engine, slot)))).await;
        adopt(&steering, answers.into_iter().flatten().flatten().collect()).await;
        let steering = Arc::clone(&steering);
        blocking(move || steering.stop_awaiting_overrides()).await;
    }
    loop {
        sleep(ASK_EVERY).await;
        if steering.is_one_server() {
            let answers = join_all(others().map(|slot| ask(&engine, slot, ANSWERED_WITHIN))).await;
            adopt(&steering, answers.into_iter().flatten().flatten().collect()).await;
        }
    }
}

async fn first_answer(engine: &Engine, slot: Slot) -> Vec<Override> {
    let mut wait = FIRST_REPEAT_AFTER;
    loop {
        match ask(engine, slot, wait).await {
            Ok(offered) => return offered,
            Err(Unanswered::Down | Unanswered::LevelTooLow) => return Vec::new(),
            Err(Unanswered::Silent) => wait *= 2,
        }
    }
}

async fn ask(engine: &Engine, slot: Slot, wait: Duration) -> Result<Vec<Override>, Unanswered> {
    match engine.ask_node(slot, NodeQuestion::Overrides, wait).await? {
        NodeAnswer::Overrides(offered) => Ok(offered),
        _ => Ok(Vec::new()),
    }
}

/// Takes the answers of one round together, because one alone may be outdated, or for another file.
async fn adopt(steering: &Arc<NodeSteering>, offered: Vec<Override>) {
    if !offered.is_empty() {
        let steering = Arc::clone(steering);
        blocking(move || steering.adopt(offered)).await;
    }
}
