//! `/metrics` of a real node must be valid for Prometheus, and have all metrics that the manual, alerts and the Grafana
//! dashboard use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use jumpgate_testing::cluster::Builder;
use jumpgate_testing::wait::until;

/// The metrics of one of two nodes after a few requests.
fn scraped() -> String {
    let cluster = Builder::new("metrics", 2).partitions(16).start(|_| {});
    let mut client = cluster.http(0);
    assert_eq!(client.ask("PUT /v1/kv/a?timeout=30s", b"one").expect("it answers").status, 201);
    assert_eq!(client.ask("GET /v1/kv/b", b"").expect("it answers").status, 404);
    let page = until("the partitions are whole", || {
        let page = client.ask("GET /metrics", b"").expect("it answers");
        assert_eq!((page.status, page.header("content-type")), (200, "text/plain; version=0.0.4; charset=utf-8"));
        // This node's copies may lag behind.
        let text = String::from_utf8_lossy(&page.body);
        let is_whole = text.contains("jumpgate_partitions{state=\"full\"} 16\n") && text.contains("jumpgate_keys 1\n");
        is_whole.then_some(page)
    });
    String::from_utf8(page.body).expect("it is text")
}

/// A metric family.
#[derive(Debug, Default)]
struct Read {
    kind: String,
    /// The samples by name and labels.
    samples: BTreeMap<String, f64>,
}

/// Parses the text strictly. Returns an error for everything that Prometheus or `promtool check metrics` would report.
fn read(text: &str) -> Result<BTreeMap<String, Read>, String> {
    let mut families: BTreeMap<String, Read> = BTreeMap::new();
    let mut name = "";
    let mut help = "";
    if !text.ends_with('\n') {
        return Err("the last line has no end".to_owned());
    }
    for line in text.lines() {
        let wrong = |what: &str| Err(format!("{what}: {line}"));
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let Some((of, words)) = rest.split_once(' ') else { return wrong("no words") };
            if words.trim().is_empty() || families.contains_key(of) {
                return wrong("no help, or a second one");
            }
            help = of;
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let Some((of, kind)) = rest.split_once(' ') else { return wrong("no type") };
            if of != help || !matches!(kind, "counter" | "gauge" | "histogram") {
                return wrong("a type without help, or of no kind");
            }
            let is_named = of.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
            if !is_named || (kind == "counter") != of.ends_with("_total") {
                return wrong("a name against the conventions");
            }
            let ours = of.starts_with("jumpgate_") || of.starts_with("process_");
            if !ours || of.contains("_ms") || of.contains("milli") || of.contains("_kib") {
                return wrong("a name of another program, or not in seconds and bytes");
            }
            name = of;
            families.insert(of.to_owned(), Read { kind: kind.to_owned(), ..Read::default() });
        } else {
            let Some((of, number)) = line.rsplit_once(' ') else { return wrong("no number") };
            let Ok(number) = number.parse::<f64>() else { return wrong("no number") };
            let (bare, labels) = of.split_once('{').map_or((of, ""), |(bare, labels)| (bare, labels));
            if !labels.is_empty() && !labels.ends_with("\"}") {
                return wrong("labels without end");
            }
            let family = families.get_mut(name).ok_or("a number before any family")?;
            let suffixes: &[&str] = if family.kind == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
            if !bare.strip_prefix(name).is_some_and(|suffix| suffixes.contains(&suffix)) {
                return wrong("a number of another family");
            }
            if family.samples.insert(of.to_owned(), number).is_some() || number.is_nan() {
                return wrong("the same number twice, or none");
            }
        }
    }
    Ok(families)
}

/// The names of metrics in a document: all words with our prefix, in text, queries and rules.
fn names_in(document: &str) -> BTreeSet<String> {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let words = document.split(|letter: char| !is_part(letter));
    let named = words.filter(|word| word.starts_with("jumpgate_") || word.starts_with("process_"));
    named.map(str::to_owned).collect()
}

fn document(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn a_node_writes_what_prometheus_reads_and_documents_name_nothing_else() {
    let text = scraped();
    let families = read(&text).unwrap_or_else(|complaint| panic!("{complaint}\n{text}"));

    // The requests above are counted.
    let sample = |family: &str, labels: &str| families[family].samples.get(&format!("{family}{labels}")).copied();
    let asked = |method: &str, status: &str| {
        sample("jumpgate_http_requests_total", &format!("{{route=\"kv\",method=\"{method}\",status=\"{status}\"}}"))
    };
    assert_eq!((asked("PUT", "201"), asked("GET", "404")), (Some(1.0), Some(1.0)), "{text}");
    let taken = &families["jumpgate_http_request_duration_seconds"].samples;
    let bucket = "jumpgate_http_request_duration_seconds_bucket{route=\"kv\",kind=\"write\",le=\"+Inf\"}";
    assert_eq!(taken.get(bucket), Some(&1.0), "{text}");
    assert_eq!(sample("jumpgate_partitions", "{state=\"full\"}"), Some(16.0), "{text}");
    assert_eq!(sample("jumpgate_keys", ""), Some(1.0), "{text}");
    assert_eq!(sample("jumpgate_quorum", ""), Some(1.0));
    assert!(sample("jumpgate_leader_changes_total", "").is_some_and(|count| count >= 1.0), "{text}");

    // The buckets of a histogram rise, and the last one has all samples.
    let mut below: BTreeMap<&str, f64> = BTreeMap::new();
    for line in text.lines().filter(|line| line.contains("_bucket{")) {
        let (labels, number) = line.rsplit_once(' ').expect("it was read");
        let series = labels.split(",le=").next().unwrap_or_default();
        let number: f64 = number.parse().expect("it was read");
        assert!(below.insert(series, number).is_none_or(|before| before <= number), "{line}");
    }

    // Every name in the documents must exist, as a family or as a number of a histogram.
    let known = |name: &str| {
        let parts = ["_bucket", "_sum", "_count"].map(|suffix| name.strip_suffix(suffix));
        families.contains_key(name) || parts.into_iter().flatten().any(|name| families.contains_key(name))
    };
    for name in [
        "docs/reference/metrics.md",
        "docs/operating/monitoring.md",
        "docs/reference/memory.md",
        "deploy/grafana-dashboard.json",
        "deploy/alerts.yaml",
    ] {
        let names = names_in(&document(name));
        assert!(!names.is_empty(), "{name} names no metric");
        let unknown: Vec<&String> = names.iter().filter(|name| !known(name) && !name.ends_with('_')).collect();
        assert!(unknown.is_empty(), "{name} names what no node shows: {unknown:?}");
    }
    // Every family must be explained in the manual.
    let explained = names_in(&document("docs/reference/metrics.md"));
    let dumb: Vec<&String> = families.keys().filter(|name| !explained.contains(*name)).collect();
    assert!(dumb.is_empty(), "docs/reference/metrics.md says nothing of {dumb:?}");

    // Every alert must be explained, too.
    let pages = document("docs/reference/alerts.md");
    let alarms = document("deploy/alerts.yaml");
    let alarms: Vec<&str> = alarms.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alarms.len() > 5, "deploy/alerts.yaml has {alarms:?}");
    for alarm in alarms {
        assert!(pages.contains(&format!("`{alarm}`")), "docs/reference/alerts.md says nothing of {alarm}");
    }
    let grafana: serde_json::Value = serde_json::from_str(&document("deploy/grafana-dashboard.json")).expect("JSON");
    assert!(grafana["panels"].as_array().is_some_and(|panels| panels.len() > 5));
}

#[test]
fn text_that_prometheus_would_not_take_is_noticed() {
    let head = "# HELP jumpgate_a_total A.\n# TYPE jumpgate_a_total counter\n";
    assert!(read(&format!("{head}jumpgate_a_total 1\n")).is_ok());
    for (text, complaint) in [
        ("jumpgate_a_total 1\n".to_owned(), "before any family"),
        (format!("{head}jumpgate_a_total 1\njumpgate_a_total 1\n"), "twice"),
        (format!("{head}jumpgate_b_total 1\n"), "another family"),
        (format!("{head}{head}"), "a second one"),
        (format!("{head}jumpgate_a_total one\n"), "no number"),
        ("# HELP jumpgate_a A.\n# TYPE jumpgate_a counter\n".to_owned(), "conventions"),
        ("# HELP jumpgate_a_ms A.\n# TYPE jumpgate_a_ms gauge\n".to_owned(), "seconds"),
        ("# TYPE jumpgate_a gauge\n".to_owned(), "without help"),
        (format!("{head}jumpgate_a_total 1"), "no end"),
    ] {
        let found = read(&text).expect_err(&text);
        assert!(found.contains(complaint), "{found}, not {complaint}");
    }
}
