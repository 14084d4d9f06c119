//! A folder as an HTML page for browsers.
//!
//! It has no script and no style, and loads nothing, because file names are untrusted.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use indicatif::BinaryBytes;
use jumpgate_types::api::json::to_base64;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use warp::http::HeaderMap;
use warp::http::header::ACCEPT;

use crate::files::{DATE_MS_MAX, FolderEntry, FolderPath, Listing};

/// Characters that aren't encoded in a path.
const PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Whether `Accept` prefers HTML to JSON by name. Programs that accept anything get JSON.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    let html = weight(headers, "text/html");
    html > 0.0 && html > weight(headers, "application/json")
}

/// The weight of a type that `Accept` names (RFC 9110, section 12.5.1); 0 if it doesn't.
fn weight(headers: &HeaderMap, wanted: &str) -> f32 {
    let lines = headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
    let weights = lines.flat_map(|line| line.split(',')).filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let is_it = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(wanted));
        let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
        is_it.then(|| weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0)))
    });
    weights.fold(0.0, f32::max)
}

/// The URL path of a file or folder.
pub(super) fn target(path: &str) -> String {
    format!("/v1/files/{}", utf8_percent_encode(path, PATH))
}

pub(super) fn html(folder: &FolderPath, listing: &Listing, limit: usize) -> String {
    let path = folder.as_str();
    let title = text(&format!("/{path}"));
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>{title}</title>\n<h1>{title}</h1>\n<table>\n\
         <tr><th align=\"left\">Name<th align=\"right\">Size<th align=\"left\">Modified\n"
    );
    if let Some(inner) = path.strip_suffix('/') {
        let parent = inner.rfind('/').map_or("", |slash| &inner[..=slash]);
        row(&mut page, &target(parent), "../", "", "");
    }
    for FolderEntry { name, file, .. } in &listing.entries {
        let slash = if file.is_some() { "" } else { "/" };
        let (size, modified) = file.as_ref().map_or_else(Default::default, |file| {
            let modified = UNIX_EPOCH + Duration::from_millis(file.modified_ms.min(DATE_MS_MAX));
            (BinaryBytes(file.size).to_string(), humantime::format_rfc3339_seconds(modified).to_string())
        });
        row(&mut page, &target(&format!("{path}{name}{slash}")), &format!("{name}{slash}"), &size, &modified);
    }
    page.push_str("</table>\n");
    if let Some(last) = &listing.next {
        let cursor = to_base64(last.as_bytes());
        let cursor = utf8_percent_encode(&cursor, NON_ALPHANUMERIC);
        _ = writeln!(page, "<p><a href=\"{}?limit={limit}&amp;cursor={cursor}\">More</a>", target(path));
    }
    page
}

fn row(page: &mut String, target: &str, name: &str, size: &str, modified: &str) {
    let name = text(name);
    _ = writeln!(page, "<tr><td><a href=\"{target}\">{name}</a><td align=\"right\">{size}<td>{modified}");
}

/// Escapes text for HTML.
fn text(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use warp::http::HeaderValue;

    use super::*;

    #[test]
    fn html_is_for_clients_that_name_it() {
        for (accept, expected) in [
            ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", true),
            ("*/*", false),
            ("text/*", false),
            ("application/json, text/html;q=0.5", false),
            ("application/json;q=0.5, Text/HTML", true),
            ("text/html;q=0", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(is_wanted(&headers), expected, "{accept:?}");
        }
        assert!(!is_wanted(&HeaderMap::new()));
    }
}
