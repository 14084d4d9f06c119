//! Programs that were written for releases 0.2.0 to 0.6.0 still compile.
//!
//! These files name the public items of those releases as another crate does. Of `api` and `client` they also have the
//! fields, signatures and traits. Of other modules they have the variants, and the methods without type parameters.
//! The files with `0_3_0` in their names have what that release added. From 0.4.0 on, only what is meant for users joins
//! them, and nothing of the internal modules. Parts need the features `ftp`, `mimalloc` and `sim`.
//!
//! If this doesn't compile, don't change it. Keep the old name in a `released.rs`: that of the crate `jumpgate` for
//! items, that of `jumpgate-client` for items of `api` and `base`, and that of a type's own crate for methods. A type
//! of `api` or `client` gets no more fields or variants: put new things into a new, non-exhaustive type.

#![allow(
    dead_code,
    deprecated,
    unused_imports,
    clippy::unsafe_removed_from_name,
    reason = "naming an item is the test"
)]

#[macro_use]
mod macros;

mod api;
mod api_0_3_0;
mod api_0_4_0;
mod api_0_5_0;
mod api_0_6_0;
mod client;
mod cores;
mod internals_0_3_0;
mod program;
mod types;

use std::any::TypeId;

use macros::any;

/// The other files name each module by its shortest path. These are the other paths, with one item each.
mod aliases {
    #[cfg(feature = "mimalloc")]
    use jumpgate::adapters::allocator::Allocator;
    use jumpgate::adapters::net::{
        Addresses, listen::BindError, quic::Identity, stream::Outbox, tcp::Door, udp::PulseSocket,
    };
    use jumpgate::adapters::runtime::Engine;
    use jumpgate::adapters::service::Core;
    use jumpgate::adapters::telemetry::{LogFormat, metrics::Family, traffic::Traffic};
    use jumpgate::core::access::Access;
    use jumpgate::core::base::{
        Speech, limits::NODES_MAX, pem::certificates, rule::Rule, text::NotText, zero_copy::share,
    };
    use jumpgate::core::codec::{Keyring, datagram::Datagram, frame::Frame, handshake::Dialer};
    use jumpgate::core::control::PeerWord;
    use jumpgate::core::files::Asker;
    use jumpgate::core::keep::Word;
    use jumpgate::core::node::{Node, message::PeerMessage};
    use jumpgate::core::placement::KeyPlaces;
    use jumpgate::core::raft::Raft;
    use jumpgate::core::replica::Replica;
    use jumpgate::core::store::Marked;
    #[cfg(feature = "sim")]
    use jumpgate::core::{replica::simulation, sim::Decay};
    use jumpgate::port::Answer;
}

#[test]
fn old_names_are_todays_types() {
    assert_eq!(TypeId::of::<jumpgate::api::Once>(), TypeId::of::<jumpgate_types::api::Idempotency>());
    assert_eq!(TypeId::of::<jumpgate::core::keep::Word>(), TypeId::of::<jumpgate_core::keep::KeptData>());
}

/// So what these files check also holds for the crate `jumpgate-client`.
#[test]
fn both_crates_offer_the_same_types() {
    assert_eq!(TypeId::of::<jumpgate::client::Client>(), TypeId::of::<jumpgate_client::client::Client>());
    assert_eq!(TypeId::of::<jumpgate::api::Key>(), TypeId::of::<jumpgate_client::api::Key>());
    assert_eq!(TypeId::of::<jumpgate::base::Version>(), TypeId::of::<jumpgate_client::base::Version>());
}

#[test]
fn a_renamed_type_is_printed_as_before() {
    let printed = format!("{:?}", jumpgate::api::Once::of_gateway(0, 0));
    assert_eq!(printed, format!("Once {{ key: IdempotencyKey({:?}), request: Fingerprint(0) }}", [0; 16]));
}
