//! Small inputs that ask for much memory. `tests/decoders` tests wrong lengths and counts what decoders allocate.
//! This program never decompresses anything, so compression bombs need no test.

use bytes::BytesMut;
use jumpgate::config::Config;
use jumpgate_types::base::{ClusterId, Generation, NodeId};
use jumpgate_types::codec::{Envelope, FrameDecoder, NameHash, Payload, frame};

#[test]
fn a_frame_that_promises_megabytes_gets_room_for_what_comes() {
    // A valid header from a node that knows the cluster's name. The payload never comes.
    let (from, to) = (NodeId::default(), NodeId::default());
    let envelope = Envelope { cluster: ClusterId(1), generation: Generation::ZERO, from, to };
    let payload = Payload::from(vec![0; frame::PAYLOAD_BYTES_MAX]);
    let header = frame::seal(&envelope, NameHash::of("store"), &payload).expect("it is as long as may be");
    let mut buffer = BytesMut::from(&header[..]);
    let mut decoder = FrameDecoder::new(NameHash::of("store"));
    assert_eq!(decoder.decode(&mut buffer), Ok(None));
    assert_eq!(decoder.bytes_wanted(buffer.len()), payload.len());
    assert!(buffer.capacity() <= frame::HEADER_BYTES, "{} bytes were set aside", buffer.capacity());
}

#[test]
fn a_configuration_that_is_nested_very_deep_is_refused() {
    let deep = 20_000;
    let nested = [
        format!("a = {}{}", "[".repeat(deep), "]".repeat(deep)),
        format!("a = {}1{}", "{ a = ".repeat(deep), " }".repeat(deep)),
        format!("{} = 1", vec!["a"; deep].join(".")),
        format!("[{}]", vec!["a"; deep].join(".")),
    ];
    for text in nested {
        Config::parse("cluster.toml", &text, std::iter::empty()).expect_err("it is no configuration");
    }
}
