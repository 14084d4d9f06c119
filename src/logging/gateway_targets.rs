//! Keeps `RUST_LOG` filters working that name the gateway's modules as release 0.2.0 did.

const RELEASED: &str = "jumpgate::gateway::";
const TODAY: &str = "jumpgate_gateway::";

/// Each module that logged in that release, and where its lines are written today.
const MODULES: [(&str, &str); 16] = [
    ("call", "http::answers::json"),
    ("files::collecting", "shared::collector"),
    ("files::download", "http::handlers::files::download"),
    ("ftp", "ftp"),
    ("ftp::data", "ftp::data"),
    ("ftp::session", "ftp::session"),
    ("listen", "listen"),
    ("listen", "http::transport::server"),
    ("observe", "http::transport::observe"),
    ("problem", "http::problem"),
    ("redis", "redis"),
    ("redis::task", "redis::execution::frozen::task"),
    ("routes", "http::routes"),
    ("tls", "shared::tls"),
    ("token_guard", "shared::guard"),
    ("value_answer", "http::answers::value"),
];

/// Translates the directives of `RUST_LOG` that name the gateway or a part of it.
pub(super) fn translate(directives: &str) -> String {
    let (mut translated, mut parts) = (Vec::new(), Vec::new());
    for directive in directives.split(',') {
        match directive.trim().strip_prefix(RELEASED) {
            Some(part) => parts.push(part.split_at(part.find(['[', '=']).unwrap_or(part.len()))),
            None => translated.push(directive.replace("jumpgate::gateway", "jumpgate_gateway")),
        }
    }
    // The longest target decides about a line. If two become the same target, the last one does.
    parts.sort_by_key(|(target, _)| target.len());
    for (target, level) in parts {
        // A target selects every module whose path begins with it.
        let selected: Vec<_> = MODULES.iter().filter(|(released, _)| released.starts_with(target)).collect();
        if selected.is_empty() {
            // The directive selected nothing in 0.2.0 either. Keep it, because a filter without any directive selects
            // all errors.
            translated.push(format!("{RELEASED}{target}{level}"));
        }
        translated.extend(selected.iter().map(|(_, today)| format!("{TODAY}{today}{level}")));
    }
    translated.join(",")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_directive_follows_its_lines() {
        for (released, today) in [
            ("R:observe=debug,warn", "warn,T:http::transport::observe=debug"),
            ("R:listen", "T:listen,T:http::transport::server"),
            ("R:files=info", "T:shared::collector=info,T:http::handlers::files::download=info"),
            ("R:redis=debug", "T:redis=debug,T:redis::execution::frozen::task=debug"),
            (
                "R:redis::task=off,R:redis",
                "T:redis,T:redis::execution::frozen::task,T:redis::execution::frozen::task=off",
            ),
            // That module wrote no lines; today's folder of its name does.
            ("R:shared=off", "R:shared=off"),
            ("T:files=off", "T:files=off"),
        ] {
            let full = |short: &str| short.replace("R:", RELEASED).replace("T:", TODAY);
            assert_eq!(translate(&full(released)), full(today));
        }
    }

    #[test]
    fn todays_modules_exist() {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/gateway/src");
        for (_, today) in MODULES {
            let path = sources.join(today.replace("frozen", "gateway_execution").replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{today} has moved");
        }
    }
}
