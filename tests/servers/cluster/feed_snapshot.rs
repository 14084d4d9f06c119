//! A feed that begins with the present keys.

use jumpgate_client::client::{Client, Feed};
use jumpgate_testing::raw_http::soon;
use jumpgate_types::api::json::EventJson;

use super::Cluster;

#[test]
fn the_present_keys_come_before_the_changes() {
    let cluster = Cluster::new();
    for key in ["kv/config/a", "kv/config/b", "kv/other", "db/3/kv/config/c"] {
        assert_eq!(cluster.ask(0, &format!("PUT /v1/{key}"), b"one").status, 201);
    }
    let _runtime = cluster.runtime.enter();
    let client = Client::new(vec![cluster.config.nodes[1].advertise.clone()]).expect("a URL");
    let open = |since| cluster.runtime.block_on(client.watch("config/", true, Some(since))).expect("a feed");
    let next = |feed: &mut Feed| cluster.runtime.block_on(soon(feed.next())).expect("an event");
    let text = |event: &EventJson| format!("{} {}", event.kind, event.key.as_deref().unwrap_or("-"));
    let mut feed = open(Feed::FROM_SNAPSHOT);
    let events = [(); 4].map(|()| next(&mut feed));
    assert_eq!(events.each_ref().map(text), ["gap -", "snapshot config/a", "snapshot config/b", "live -"]);
    assert_eq!(events[1].value.as_deref(), Some("b25l"));
    assert!(events[..3].iter().all(|event| event.cursor.is_none()), "a snapshot that breaks must start again");
    assert_eq!(cluster.ask(2, "DELETE /v1/kv/config/a", b"").status, 204);
    let mut resumed = open(events[3].cursor.as_deref().expect("a cursor"));
    for feed in [&mut feed, &mut resumed] {
        // A change may come again.
        while text(&next(feed)) != "delete config/a" {}
    }

    let watch =
        |more: &[&str]| cluster.succeed(&[&["watch", "config/", "--snapshot", "--limit", "1"], more].concat(), "");
    let line = watch(&["--values"]);
    assert!(line.starts_with("snapshot\tconfig/b\t") && line.ends_with("\tone\n"), "{line}");
    assert!(watch(&["--db", "3"]).starts_with("snapshot\tconfig/c\t"));
}
