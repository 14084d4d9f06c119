//! Compiles scripts and loads libraries before they are stored, with memory from the pool.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_lua::{LuaInterpreter, MemorySource};
use jumpgate_types::redis::{ErrorCode, Failure};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::pool::{Charge, Pool, Purpose, Refusal};

/// Each check takes a thread, for up to half a second.
static THREADS: Semaphore = Semaphore::const_new(16);
/// After this wait for a thread, a check still ends within the time of a command.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The charge grows by multiples of this.
const STEP_BYTES: usize = 64 << 10;

/// The charge of one interpreter, and the refusal that has ended its work.
#[derive(Debug)]
struct LuaMemory(Mutex<(Charge, Option<Refusal>)>);

impl LuaMemory {
    fn lock(&self) -> MutexGuard<'_, (Charge, Option<Refusal>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemorySource for LuaMemory {
    fn grant(&self, bytes: usize) -> Option<usize> {
        let (charge, refusal) = &mut *self.lock();
        let wanted = bytes.next_multiple_of(STEP_BYTES).max(charge.bytes());
        charge.resize(wanted).inspect_err(|refused| *refusal = Some(*refused)).ok().map(|()| wanted)
    }
}

/// Runs `check` on another thread, with an interpreter that ends with it.
pub(crate) async fn check_lua<T: Send + 'static>(
    pool: &Arc<Pool>,
    check: impl FnOnce(&mut LuaInterpreter) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let thread = timeout(WAIT_MAX, THREADS.acquire()).await;
    let thread = thread.map_err(|_| Failure::new(ErrorCode::Unavailable, "too many scripts run at once"))?;
    let memory = Arc::new(LuaMemory(Mutex::new((pool.charge(Purpose::Request), None))));
    let checked = spawn_blocking(move || {
        let result = check(&mut LuaInterpreter::new().drawing_from(Arc::<LuaMemory>::clone(&memory)));
        drop(thread);
        result.map_err(|failure| memory.lock().1.map_or(failure, Failure::from))
    });
    checked.await.map_err(|_| Failure::generic("internal error; see the node's log"))?
}
