//! Modules of `jumpgate_types`, with the names that their items had in releases 0.1.0 and 0.2.0 added. The crate
//! `jumpgate` offers the same modules.
//!
//! Our own code doesn't use these paths. `tests/released.rs` names each of them.

/// Keys, values, requests, answers and errors, and their JSON forms.
pub mod api {
    pub use jumpgate_types::api::*;
    #[doc(hidden)]
    pub use jumpgate_types::api::{HashSlotMap as SlotMap, HashSlotRange as SlotRange, Idempotency as Once};

    /// The JSON forms of a batch.
    pub mod batch {
        #[doc(hidden)]
        pub use jumpgate_types::api::batch::BatchRequest as Asked;
        pub use jumpgate_types::api::batch::*;
    }
}

/// Ids, counters, time and options.
pub mod base {
    #[doc(hidden)]
    pub use jumpgate_types::base::SupportedLevels as Speech;
    pub use jumpgate_types::base::*;
}
