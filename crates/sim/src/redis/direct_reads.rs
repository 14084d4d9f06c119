//! Answers `GET` and `MGET` straight from a primary's table, as gateways try before they make a request.

use std::sync::Arc;

use jumpgate_core::node::Node;
use jumpgate_types::api::{Key, Operation, Response};
use jumpgate_types::base::Instant;
use jumpgate_types::redis::{Attempt, Reply, Run, RunReplies, Step};

/// The replies to the first steps of `operation`, if it is a run of which `node` can read some directly.
pub(super) fn read(node: &mut Node, now: Instant, operation: &Operation) -> Option<Response> {
    let Operation::Run(Attempt::Read, run) = operation else { return None };
    let replies: Vec<Reply> = run.steps.iter().map_while(|step| read_step(node, now, run, step)).collect();
    (!replies.is_empty()).then(|| Response::Run(RunReplies { replies: Arc::new(replies), ..RunReplies::default() }))
}

fn read_step(node: &mut Node, now: Instant, run: &Run, step: &Step) -> Option<Reply> {
    let Step::Call(call) = step else { return None };
    let mut words = call.words.iter();
    let is_list = match &words.next()?.to_ascii_lowercase()[..] {
        b"get" => false,
        b"mget" => true,
        _ => return None,
    };
    let key = |name| Key::in_space(run.key.space(), name).ok().filter(|_| run.access.reaches(name));
    let (keys, mut strings) = (words.map(key).collect::<Option<Vec<Key>>>()?, Vec::new());
    let count = node.read_strings(now, &keys, &mut |string| {
        strings.push(string.map_or(Reply::Null, |string| Reply::Text(string.to_vec().into())));
        true
    });
    if is_list { Some(Reply::List(strings)) } else { strings.pop() }.filter(|_| count == keys.len())
}
