//! What the client reports about a batch if some attempts got no answer.

use std::time::Duration;

use jumpgate_client::client::{BatchOptions, Client};
use jumpgate_types::api::Key;
use jumpgate_types::api::batch::{BatchOpJson, BatchResultJson, BatchResultsJson};

use super::mock_gateway::{Canned, MockGateway};

/// The answer to a batch whose operations were refused with these statuses.
fn refused(statuses: &[u16]) -> Canned {
    let result = |status: &u16| {
        let outcome = (*status != 404).then(|| "definite".to_owned());
        BatchResultJson { status: *status, outcome, ..BatchResultJson::default() }
    };
    let results = BatchResultsJson { results: statuses.iter().map(result).collect() };
    Canned { status: 200, headers: Vec::new(), body: serde_json::to_string(&results).expect("it is JSON") }
}

/// The status and the outcome of each operation.
fn batch(gateway: &MockGateway, ops: &[BatchOpJson]) -> Vec<(u16, Option<String>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = Client::new(vec![gateway.url.clone()]).expect("a URL");
    let options = BatchOptions { timeout: Some(Duration::from_millis(500)) };
    let results = runtime.block_on(client.batch(ops, &options)).expect("an answer");
    results.into_iter().map(|result| (result.status, result.outcome)).collect()
}

#[test]
fn a_refusal_says_nothing_of_another_attempt_that_may_have_happened() {
    let key = |text: &str| text.parse::<Key>().expect("a key");
    let ops = [BatchOpJson::put(&key("a"), b"x"), BatchOpJson::get(&key("b")), BatchOpJson::create(&key("c"), b"x")];
    let (definite, unknown) = (Some("definite".to_owned()), Some("unknown".to_owned()));

    let gateway = MockGateway::start();
    gateway.answer_next(refused(&[409, 404, 409]));
    assert_eq!(batch(&gateway, &ops), [(409, definite.clone()), (404, None), (409, definite.clone())]);

    // The earlier attempt.
    gateway.answer_next(Canned::problem(504, Some("unknown")));
    gateway.answer_next(refused(&[409, 404, 409]));
    assert_eq!(batch(&gateway, &ops), [(409, unknown.clone()), (404, None), (409, unknown.clone())]);

    // The later attempts of the repeated operations.
    gateway.answer_next(refused(&[503, 404, 409]));
    (0..100).for_each(|_| gateway.answer_next(Canned::problem(504, Some("unknown"))));
    assert_eq!(batch(&gateway, &ops), [(503, unknown), (404, None), (409, definite)]);
}
