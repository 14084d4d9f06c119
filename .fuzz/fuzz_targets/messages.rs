//! Compares the hand-written decoder and encoder of messages between replicas with bincode's.

#![no_main]

use jumpgate_core::node::message::{PeerMessage, ShardMessage};
use jumpgate_types::codec;
use libfuzzer_sys::fuzz_target;

/// The start of a message between the replicas of partition 0.
const START: [u8; 3] = [1, 0, 0];

fuzz_target!(|rest: &[u8]| {
    let bytes = [&START, rest].concat();
    let decoded = codec::decode::<PeerMessage>(&bytes).ok();
    if let Some(by_hand) = PeerMessage::read_by_hand(&bytes) {
        assert_eq!(Some(by_hand), decoded);
    }
    if let Some(whole @ PeerMessage::Shard(_, ShardMessage::Replica(message))) = &decoded {
        let (mut by_hand, mut derived) = (Vec::new(), START.to_vec());
        assert_eq!(codec::encode_into(whole, &mut by_hand), codec::encode_into(message, &mut derived));
        assert_eq!(by_hand, derived);
    }
});
