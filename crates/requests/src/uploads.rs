//! Lets a client repeat the last part of an upload at any node.
//!
//! The last part removes the staging key, so the staging key can't show that the part was done. Instead every gateway derives the
//! same idempotency key from the part, and a repeat gets the stored reply, as the run of a patient client does.

use jumpgate_types::api::Idempotency;
use jumpgate_types::base::{Instant, PartitionId};
use jumpgate_types::redis::Step;

use crate::lane::{Numbering, patient_gateway};

/// The bits of an upload's number above this one are the minute in which it began.
const MINUTE_SHIFT: u32 = 48;

/// The number of an upload that begins at `unix_ms`.
#[must_use]
pub const fn upload_number(unix_ms: u64, random: u64) -> u64 {
    (unix_ms / 60_000) << MINUTE_SHIFT | random >> (u64::BITS - MINUTE_SHIFT)
}

/// Numbers the run of a last part.
#[derive(Clone, Copy, Debug)]
pub struct LastPart(Idempotency);

impl LastPart {
    /// For the `step` that ends `upload`. The uploads of one minute count as one gateway. So a partition knows few gateways, and
    /// forgets each one's replies two minutes after its last upload has ended.
    #[must_use]
    pub fn new(upload: u64, step: &Step) -> Self {
        let (mut hasher, mut number) = (blake3::Hasher::new(), [0; 8]);
        for word in step.calls().iter().flat_map(|call| call.words.iter()) {
            hasher.update(word);
        }
        hasher.finalize_xof().fill(&mut number);
        Self(Idempotency::of_gateway(patient_gateway(upload >> MINUTE_SHIFT), u64::from_le_bytes(number)))
    }
}

/// No gateway knows whether the client has its answer, so nothing is ever settled.
impl Numbering for LastPart {
    fn next_blind(&mut self) -> Idempotency {
        self.0
    }

    fn open(&mut self, _: Instant, _: Instant) -> (Idempotency, u64) {
        (self.0, 0)
    }

    fn open_patient(&mut self, _: Instant, _: Instant, _: PartitionId) -> (Idempotency, u64) {
        (self.0, 0)
    }

    fn renew(&mut self, _: Idempotency, _: Instant) -> bool {
        true
    }

    fn close(&mut self, _: Idempotency) {}
}
