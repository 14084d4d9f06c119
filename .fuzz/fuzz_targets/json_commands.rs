//! Reads Redis commands from the body of an HTTP request. serde_json agrees on what is accepted, and on the strings.

#![no_main]

use jumpgate_gateway::fuzzing::json_commands;
use libfuzzer_sys::fuzz_target;
use serde_json::Value;

fuzz_target!(|json: &[u8]| {
    let without_mark = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    for is_pipeline in [false, true] {
        let theirs = match is_pipeline {
            true => serde_json::from_slice::<Vec<Vec<Value>>>(without_mark),
            false => serde_json::from_slice::<Vec<Value>>(without_mark).map(|words| vec![words]),
        };
        match (json_commands(json, is_pipeline), theirs) {
            (Some(ours), Ok(theirs)) => {
                assert!(ours.iter().map(Vec::len).eq(theirs.iter().map(Vec::len)));
                for (word, value) in ours.iter().flatten().zip(theirs.iter().flatten()) {
                    match value {
                        Value::String(text) => assert_eq!(word, text),
                        _ => assert_eq!(serde_json::from_str::<Value>(word).ok().as_ref(), Some(value)),
                    }
                }
            }
            // Numbers keep their text, so they have no range. Half of a surrogate pair is replaced.
            (Some(ours), Err(error)) => {
                let has_replacement = ours.iter().flatten().any(|word| word.contains(char::REPLACEMENT_CHARACTER));
                assert!(has_replacement || error.to_string().starts_with("number out of range"), "{error}");
            }
            (None, Ok(theirs)) => {
                let is_word = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
                assert!(theirs.iter().any(|words| words.is_empty() || !words.iter().all(is_word)));
            }
            (None, Err(_)) => {}
        }
    }
});
