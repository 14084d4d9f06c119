//! `/openapi.json`: the OpenAPI 3.1 description.
//!
//! `openapi.json` describes each route of keys once, for text keys of the main key space. The routes of databases and
//! binary keys are derived from those, so that they can't differ.

use std::sync::LazyLock;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use warp::reply::Response;

use crate::http::answers::compress;

/// The routes that every scope has.
const ROUTES: [&str; 17] = [
    "/kv",
    "/kv/{key}",
    "/members/{key}",
    "/members",
    "/restore",
    "/merge",
    "/strings/read",
    "/strings/restore",
    "/strings/parts",
    "/batch",
    "/feed",
    "/feed/sse",
    "/locate/{key}",
    "/search",
    "/held",
    "/usage",
    "/busiest",
];
/// The routes that databases have, and binary keys don't.
const COMMAND_ROUTES: [&str; 3] = ["/redis", "/redis/pipeline", "/redis/multi-exec"];
/// The schemas that get a second form, whose keys may be binary.
const WITH_KEYS: [&str; 5] = ["Page", "Matches", "Item", "Batch", "Location"];

pub(super) fn answer() -> Response {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| serde_json::to_string(&BytesFirst(&description())).expect("a value is JSON"));
    compress::answer("application/json", TEXT.as_str())
}

/// Writes `application/octet-stream` before other content types. Generators of clients take the first type that they
/// know, and in alphabetical order they would read every file as JSON.
struct BytesFirst<'a>(&'a Value);

impl Serialize for BytesFirst<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(fields) => {
                let mut fields = Vec::from_iter(fields);
                fields.sort_by_key(|(name, _)| *name != "application/octet-stream");
                serializer.collect_map(fields.into_iter().map(|(name, field)| (name, BytesFirst(field))))
            }
            other => other.serialize(serializer),
        }
    }
}

fn description() -> Value {
    let mut all: Value = serde_json::from_str(include_str!("openapi.json")).expect("the file is JSON");
    all["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    for name in WITH_KEYS {
        let schemas = &mut all["components"]["schemas"];
        schemas[format!("Keyed{name}")] = with_any_keys(&schemas[name]);
    }
    let database = json!({"$ref": "#/components/parameters/Database"});
    for (root, suffix, tag) in [("/v1/db/{db}", "InDatabase", "databases"), ("/v1/binary", "Binary", "binary keys")] {
        let names = ROUTES.iter().chain(if root.contains("{db}") { &COMMAND_ROUTES[..] } else { &[] });
        let routes = Vec::from_iter(names.map(|route| (*route, with_any_keys(&all["paths"][format!("/v1{route}")]))));
        let posted = ("/list", posted_listing(&routes[0].1["get"]));
        for (route, mut item) in routes.into_iter().chain([posted]) {
            for operation in item.as_object_mut().into_iter().flat_map(|methods| methods.values_mut()) {
                if let Some(Value::String(id)) = operation.get_mut("operationId") {
                    id.push_str(suffix);
                    operation["tags"] = json!([tag]);
                }
            }
            if root.contains("{db}") {
                let others = item["parameters"].as_array().into_iter().flatten();
                item["parameters"] = std::iter::once(&database).chain(others).cloned().collect();
            }
            all["paths"][format!("{root}{route}")] = item;
        }
    }
    all
}

/// The path item of `/list`, which answers as the operation `get` does.
fn posted_listing(get: &Value) -> Value {
    let form = json!({"schema": {"$ref": "#/components/schemas/Listing"}});
    json!({"post": {
        "operationId": "listLongKeys",
        "summary": "List keys, with a prefix or cursor that is too long for a URL",
        "parameters": [{"$ref": "#/components/parameters/Timeout"}],
        "requestBody": {"content": {"application/x-www-form-urlencoded": form}},
        "responses": get["responses"],
    }})
}

/// A copy of a part of the description in which `key_base64` may stand for `key`.
fn with_any_keys(part: &Value) -> Value {
    match part {
        Value::Array(parts) => parts.iter().map(with_any_keys).collect(),
        Value::Object(fields) => {
            let mut copy: Value = fields.iter().map(|(name, field)| (name.as_str(), with_any_keys(field))).collect();
            if part["properties"].get("key").is_some() {
                copy["properties"]["key"] = json!({"type": "string"});
                copy["properties"]["key_base64"] = json!({"$ref": "#/components/schemas/KeyBase64"});
                let required = part["required"].as_array().into_iter().flatten();
                copy["required"] = required.filter(|name| *name != "key").cloned().collect();
            }
            copy
        }
        Value::String(text) => match text.rsplit_once('/') {
            Some(("#/components/parameters", "Key")) => "#/components/parameters/AnyKey".into(),
            Some((folder @ "#/components/schemas", name)) if WITH_KEYS.contains(&name) => {
                format!("{folder}/Keyed{name}").into()
            }
            _ => part.clone(),
        },
        _ => part.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn references_resolve_and_operations_have_their_own_ids() {
        let all = description();
        let text = all.to_string();
        let after = |field: &'static str| text.split(field).skip(1).filter_map(|rest| rest.split('"').next());
        for reference in after(r##""$ref":"#"##) {
            assert!(all.pointer(reference).is_some_and(Value::is_object), "{reference}");
        }
        let mut ids = BTreeSet::new();
        assert!(after(r#""operationId":""#).all(|id| ids.insert(id)));
        assert!(ids.contains("putValueInDatabase") && ids.contains("listLongKeysBinary"));
        assert!(all.pointer("/components/schemas/KeyedItem/properties/key_base64").is_some());
    }
}
