//! Tests of operations on files over a map: their results, and the state that they leave if they stop at any step.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use jumpgate_types::api::{ContentType, Error, Operation, RESERVED};
use jumpgate_types::base::limits::KEY_BYTES_MAX;
use jumpgate_types::base::{Blob, Instant, Rng, Version};
use proptest::prelude::*;

use super::map_store_tests::{MapStore, run, step};
use super::upload::RENEW_AFTER;
use super::*;

/// Small, so that a few bytes make several chunks.
pub(super) const CHUNK: usize = 4;

pub(super) fn tree_path(text: &str) -> TreePath {
    TreePath::new(text.as_bytes(), KEY_BYTES_MAX).expect("a path")
}

pub(super) fn path(text: &str) -> FilePath {
    tree_path(text).file().expect("a file's path")
}

pub(super) fn folder(text: &str) -> FolderPath {
    tree_path(text).folder()
}

pub(super) async fn put_as(
    store: &MapStore,
    name: &str,
    bytes: &[u8],
    placement: Placement,
    conditions: Conditions,
) -> Result<Written, FileError> {
    let (store_client, id) = (store.store_client(), store.id());
    let mut upload = Upload::begin(store_client, id, path(name), placement, conditions, CHUNK, Instant::ZERO).await?;
    let written = async {
        upload.write(bytes, Instant::ZERO).await?;
        upload.finish(ContentType::new("text/x").as_ref(), 7, Instant::ZERO).await
    };
    match written.await {
        Ok(written) => Ok(written),
        Err(error) => {
            upload.abandon().await;
            Err(error)
        }
    }
}

pub(super) async fn put(store: &MapStore, name: &str, bytes: &[u8]) -> Result<Written, FileError> {
    put_as(store, name, bytes, Placement::Replace, Conditions::default()).await
}

pub(super) async fn read(store: &MapStore, name: &str) -> Result<Vec<u8>, FileError> {
    let entry = open(&mut store.store_client(), &path(name)).await?;
    let mut download = Download::new(store.clone(), &entry.manifest, 0..entry.manifest.size);
    let mut bytes = Vec::new();
    while let Some(piece) = download.next().await {
        bytes.extend_from_slice(&piece?);
    }
    Ok(bytes)
}

fn names(store: &MapStore, name: &str) -> Vec<String> {
    let listing = run(list(&mut store.store_client(), &folder(name), None, 100)).expect("a folder");
    let slash = |found: &FolderEntry| if found.file.is_some() { "" } else { "/" };
    listing.entries.iter().map(|found| format!("{}{}", found.name, slash(found))).collect()
}

/// What must hold once nothing is under way and a collector has had its time: every file is complete, every chunk
/// belongs to a file, and every record is settled and names its file.
pub(super) fn check_tidy(store: &MapStore) -> BTreeMap<String, Vec<u8>> {
    let mut collector = Collector::default();
    let mut now = Instant::ZERO;
    for _ in 0..6 {
        run(collector.round(&mut store.store_client(), now)).expect("the map answers");
        now = now + Duration::from_secs(601);
    }
    let (mut files, mut chunks, mut records) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    for key in store.keys("files/") {
        let Some(name) = key.strip_prefix("files/").filter(|name| !name.ends_with('/')) else { continue };
        let entry = run(open(&mut store.store_client(), &path(name))).expect("it is there");
        let bytes = run(read(store, name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(bytes.len() as u64, entry.manifest.size, "{name}");
        chunks.extend(pieces(&entry.manifest, 0..u64::MAX).map(|it| it.upload.chunk_key(it.index).to_string()));
        records.extend(entry.manifest.segments.iter().map(|it| it.upload.key().to_string()));
        files.insert(name.to_owned(), bytes);
    }
    let stored: BTreeSet<String> = store.keys(&format!("{RESERVED}files/")).into_iter().collect();
    assert_eq!(stored, chunks, "chunks that no file is made of, or a file without its chunks");
    let stored: BTreeSet<String> = store.keys(&format!("{RESERVED}uploads/")).into_iter().collect();
    assert_eq!(stored, records, "records of nothing, or uploads without a record");
    for (key, (bytes, ..)) in store.map().values.iter().filter(|(key, _)| records.contains(key.as_str())) {
        let record = record::Record::read(bytes).expect("a record");
        assert_eq!(record.state, record::State::Settled, "{key}");
    }
    files
}

#[test]
fn a_file_is_written_read_replaced_and_deleted() {
    let store = MapStore::default();
    let written = run(put(&store, "docs/a.txt", b"hello world")).expect("it is stored");
    assert!(written.created);
    assert_eq!(written.manifest.etag, blake3::hash(b"hello world").to_hex().as_str());
    assert_eq!(store.keys(&format!("{RESERVED}files/")).len(), 3, "eleven bytes are three chunks of four");
    assert_eq!(run(read(&store, "docs/a.txt")).as_deref(), Ok(&b"hello world"[..]));
    let written = run(put(&store, "docs/a.txt", b"")).expect("an empty file is a file");
    assert!(!written.created && written.manifest.segments.is_empty());
    assert_eq!(run(read(&store, "docs/a.txt")).as_deref(), Ok(&b""[..]));
    assert_eq!(run(delete(&mut store.store_client(), &path("docs/a.txt"), &Conditions::default())), Ok(2));
    let again = run(delete(&mut store.store_client(), &path("docs/a.txt"), &Conditions::default()));
    assert_eq!(again, Err(FileError::NotFound));
    assert_eq!(check_tidy(&store), BTreeMap::new());
    assert!(store.map().values.is_empty(), "{:?}", store.keys(""));
}

#[test]
fn the_manifest_is_the_last_that_a_reader_can_see() {
    let store = MapStore::default();
    run(put(&store, "a", b"0123456789")).expect("it is stored");
    let requests = store.map().requests.clone();
    let writes: Vec<String> =
        requests.iter().filter(|it| it.is_write()).filter_map(|it| it.key()).map(ToString::to_string).collect();
    let manifest = writes.iter().position(|key| key == "files/a").expect("it was written");
    let chunks =
        writes.iter().rposition(|key| key.starts_with(&format!("{RESERVED}files/"))).expect("they were written");
    assert!(chunks < manifest, "{writes:?}");
    assert_eq!(writes.iter().filter(|key| *key == "files/a").count(), 1);
}

#[test]
fn a_reader_in_the_middle_goes_on_with_the_old_file_or_is_told() {
    let store = MapStore::default();
    let old = vec![b'o'; 100];
    run(put(&store, "a", &old)).expect("it is stored");
    let entry = run(open(&mut store.store_client(), &path("a"))).expect("it is there");
    let mut patient = Download::new(store.clone(), &entry.manifest, 0..100);
    let mut slow = Download::new(store.clone(), &entry.manifest, 0..100);
    run(slow.next()).expect("a first piece").expect("as it was");
    run(put(&store, "a", b"new")).expect("it is replaced");
    let mut bytes = Vec::new();
    while let Some(piece) = run(patient.next()) {
        bytes.extend_from_slice(&piece.expect("the old chunks stay for a while"));
    }
    assert_eq!(bytes, old);
    assert_eq!(check_tidy(&store)["a"], b"new");
    let rest: Vec<_> = std::iter::from_fn(|| run(slow.next())).collect();
    assert!(rest.iter().any(|piece| *piece == Err(FileError::Changed)), "{rest:?}");
}

#[test]
fn chunks_in_flight_are_bounded() {
    let store = MapStore::default();
    run(put(&store, "a", &[1; 400])).expect("it is stored");
    assert_eq!(run(read(&store, "a")).map(|bytes| bytes.len()), Ok(400));
    assert_eq!(store.map().in_flight_max, IN_FLIGHT_MAX, "of a hundred chunks");
}

#[test]
fn conditions_compare_tags_at_the_moment_of_the_change() {
    let store = MapStore::default();
    let only = |tag: &str| Conditions { if_match: Some(Tags::These(vec![tag.to_owned()])), ..Conditions::default() };
    let none = Conditions { if_none_match: Some(Tags::Any), ..Conditions::default() };
    let put = |bytes: &'static [u8], conditions| run(put_as(&store, "a", bytes, Placement::Replace, conditions));
    assert_eq!(put(b"x", only("y")), Err(FileError::PreconditionFailed { etag: None }));
    let first = put(b"one", none.clone()).expect("there is none").manifest.etag;
    assert_eq!(put(b"two", none), Err(FileError::PreconditionFailed { etag: Some(first.clone()) }));
    let second = put(b"two", only(&first)).expect("it is the first").manifest.etag;
    assert!(matches!(put(b"three", only(&first)), Err(FileError::PreconditionFailed { .. })));
    let refused = run(delete(&mut store.store_client(), &path("a"), &only(&first)));
    assert_eq!(refused, Err(FileError::PreconditionFailed { etag: Some(second.clone()) }));
    assert_eq!(run(delete(&mut store.store_client(), &path("a"), &only(&second))), Ok(2));

    // A condition is checked again at the end of the upload.
    let (store_client, id) = (store.store_client(), store.id());
    let conditions = Conditions { if_none_match: Some(Tags::Any), ..Conditions::default() };
    let begun = Upload::begin(store_client, id, path("a"), Placement::Replace, conditions, CHUNK, Instant::ZERO);
    let mut late = run(begun).expect("there is none");
    run(put_as(&store, "a", b"first", Placement::Replace, Conditions::default())).expect("it is stored");
    assert!(matches!(run(late.finish(None, 0, Instant::ZERO)), Err(FileError::PreconditionFailed { .. })));
    run(late.abandon());
    assert_eq!(check_tidy(&store)["a"], b"first");
}

#[test]
fn names_are_files_or_folders_and_never_both() {
    let store = MapStore::default();
    let conflict = |result: Result<(), FileError>| assert!(matches!(result, Err(FileError::Conflict(_))), "{result:?}");
    run(put(&store, "a/b/c", b"x")).expect("folders on the way need not be made");
    conflict(run(put(&store, "a/b", b"x")).map(|_| ()));
    conflict(run(put(&store, "a", b"x")).map(|_| ()));
    conflict(run(put(&store, "a/b/c/d", b"x")).map(|_| ()));
    conflict(run(create_folder(&mut store.store_client(), &folder("a/b"), 0)).map(|_| ()));
    conflict(run(create_folder(&mut store.store_client(), &folder("a/b/c"), 0)).map(|_| ()));
    conflict(run(create_folder(&mut store.store_client(), &folder("a/b/c/d/e"), 0)).map(|_| ()));
    assert_eq!(run(create_folder(&mut store.store_client(), &folder("a/empty"), 0)), Ok(2));
    assert_eq!(names(&store, "a"), ["b/", "empty/"]);
    assert_eq!(names(&store, "a/empty"), [""; 0]);
    assert!(matches!(run(stat(&mut store.store_client(), &tree_path("a/b"))), Ok(Stat::Folder(None))));
    assert!(matches!(run(stat(&mut store.store_client(), &tree_path("a/b/c"))), Ok(Stat::File(_))));
    assert_eq!(run(stat(&mut store.store_client(), &tree_path("a/x"))), Err(FileError::NotFound));
    assert_eq!(run(stat(&mut store.store_client(), &tree_path("a/b/c/"))), Err(FileError::NotFound));
    let remove = |name| run(remove_folder(&mut store.store_client(), &folder(name)));
    assert_eq!(remove("a"), Err(FileError::NotEmpty));
    assert_eq!(remove("a/b"), Err(FileError::NotEmpty));
    assert_eq!(remove("a/empty"), Ok(2));
    assert_eq!(remove("a/empty"), Err(FileError::NotFound));
    conflict(remove("").map(|_| ()));
    assert_eq!(run(list(&mut store.store_client(), &folder("nowhere"), None, 5)), Err(FileError::NotFound));
}

#[test]
fn listing_is_paged_and_skips_the_contents_of_subfolders() {
    let store = MapStore::default();
    for name in ["b", "a/1", "a/2", "a/3/4", "a.txt", "a0", "c/d/e/f", "é", "z/1"] {
        run(put(&store, name, b"x")).expect("it is stored");
    }
    run(create_folder(&mut store.store_client(), &folder("c"), 0)).expect_err("it is there by what is in it");
    run(create_folder(&mut store.store_client(), &folder("m"), 0)).expect("it is made");
    let expected = ["a.txt", "a/", "a0", "b", "c/", "m/", "z/", "é"];
    assert_eq!(names(&store, ""), expected);
    for limit in 1..=expected.len() + 1 {
        let (mut all, mut after) = (Vec::new(), None::<String>);
        loop {
            let page =
                run(list(&mut store.store_client(), &FolderPath::root(), after.as_deref(), limit)).expect("the root");
            assert!(page.entries.len() <= limit && (page.next.is_none() || page.entries.len() == limit));
            all.extend(page.entries.iter().map(|it| it.name.clone() + if it.file.is_some() { "" } else { "/" }));
            match page.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        assert_eq!(all, expected, "{limit} at a time");
    }
    assert_eq!(names(&store, "a"), ["1", "2", "3/"]);
}

#[test]
fn a_folder_has_the_date_of_its_newest_file_unless_it_was_made() {
    let store = MapStore::default();
    for (name, date) in [("a/1", 5), ("a/2/3", 9), ("a/4", 7), ("b/1", 3), ("made/1", 9)] {
        run(put(&store, name, b"x")).expect("it is stored");
        run(set_modified(&mut store.store_client(), &tree_path(name), date)).expect("it is dated");
    }
    run(set_modified(&mut store.store_client(), &tree_path("made"), 4)).expect("it is made for that");
    for limit in 1..5 {
        let page = run(list(&mut store.store_client(), &FolderPath::root(), None, limit)).expect("the root");
        let dates: Vec<_> = page.entries.iter().map(|found| found.folder_ms).collect();
        assert_eq!(dates, [Some(9), Some(3), Some(4)][..limit.min(3)], "{limit} at a time");
    }
}

/// A client with access to all keys can use keys that no path can name, and that sort after all paths of a folder.
#[test]
fn a_listing_ends_whatever_keys_there_are() {
    let store = MapStore::default();
    run(put(&store, "a", b"x")).expect("it is stored");
    for name in ["x/\u{10ffff}0", "x/\u{10ffff}1", "x/\u{10ffff}2", "x/\u{10ffff}3", "y/1"] {
        let key = format!("files/{name}").parse().expect("a key");
        store.map().values.insert(key, (Blob::from_static(b"x"), Version(1), None));
    }
    let (mut all, mut after) = (Vec::new(), None::<String>);
    for _ in 0..10 {
        let page = run(list(&mut store.store_client(), &FolderPath::root(), after.as_deref(), 1)).expect("the root");
        all.extend(page.entries.into_iter().map(|it| it.name));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!((all, after), (vec!["a".to_owned(), "y".to_owned()], None));
}

#[test]
fn value_that_is_no_manifest_is_refused_as_foreign() {
    let store = MapStore::default();
    let key = "files/a".parse().expect("a key");
    let (value, content_type, ttl_ms) = (Blob::from_static(b"{}"), None, None);
    let (mode, precondition) = (jumpgate_types::api::PutMode::Upsert, jumpgate_types::api::Precondition::NONE);
    let operation = Operation::Put { key, value, content_type, ttl_ms, mode, precondition };
    run(store.ask(operation, None)).expect("any client may");
    assert!(matches!(run(read(&store, "a")), Err(FileError::Foreign(_))));
    assert!(matches!(run(put(&store, "a", b"x")), Err(FileError::Foreign(_))));
    assert_eq!(names(&store, ""), [""; 0]);
}

#[test]
fn missing_file_without_quorum_is_refused() {
    let store = MapStore::default();
    run(put(&store, "a/b", b"x")).expect("it is stored");
    store.map().is_degraded = true;
    assert_eq!(names(&store, "a"), ["b"]);
    assert_eq!(run(read(&store, "a/b")).as_deref(), Ok(&b"x"[..]));
    let refused = [
        run(stat(&mut store.store_client(), &tree_path("c"))).map(|_| ()),
        run(stat(&mut store.store_client(), &tree_path("c/"))).map(|_| ()),
        run(list(&mut store.store_client(), &folder("c"), None, 5)).map(|_| ()),
        run(remove_folder(&mut store.store_client(), &folder("c"))).map(|_| ()),
        run(delete(&mut store.store_client(), &path("c"), &Conditions::default())).map(|_| ()),
        run(rename(&mut store.store_client(), &path("c"), &path("d"))),
    ];
    for refused in refused {
        assert!(matches!(refused, Err(FileError::Store(Error::NoQuorum(_)))), "{refused:?}");
    }
}

#[test]
fn a_rename_moves_a_name_and_no_chunk() {
    let store = MapStore::default();
    run(put(&store, "a", b"0123456789")).expect("it is stored");
    run(put(&store, "b", b"old")).expect("it is stored");
    let chunks = store.keys(&format!("{RESERVED}files/"));
    store.map().requests.clear();
    run(rename(&mut store.store_client(), &path("a"), &path("b"))).expect("it is renamed");
    let requests = store.map().requests.clone();
    let touched = |it: &&Operation| it.key().is_some_and(|key| chunks.contains(&key.to_string()));
    assert_eq!(requests.iter().find(touched), None);
    assert_eq!(run(rename(&mut store.store_client(), &path("a"), &path("c"))), Err(FileError::NotFound));
    assert_eq!(check_tidy(&store), BTreeMap::from([("b".to_owned(), b"0123456789".to_vec())]));
    run(put(&store, "d/e/f", b"x")).expect("it is stored");
    run(create_folder(&mut store.store_client(), &folder("d/m"), 0)).expect("it is made");
    assert!(matches!(run(rename(&mut store.store_client(), &path("d"), &path("d/in"))), Err(FileError::Conflict(_))));
    assert!(matches!(run(rename(&mut store.store_client(), &path("d"), &path("b"))), Err(FileError::Conflict(_))));
    assert!(matches!(run(rename(&mut store.store_client(), &path("b"), &path("d"))), Err(FileError::Conflict(_))));
    run(rename(&mut store.store_client(), &path("d"), &path("g/h"))).expect("a folder is moved");
    assert_eq!(names(&store, "g/h"), ["e/", "m/"]);
    assert_eq!(check_tidy(&store).keys().collect::<Vec<_>>(), ["b", "g/h/e/f"]);
}

#[test]
fn two_renames_of_one_file_leave_no_file_without_chunks() {
    let store = MapStore::default();
    run(put(&store, "b", b"0123456789")).expect("it is stored");
    let mut store_client = store.store_client();
    let (from, to) = (path("b"), path("c"));
    let mut slow = Box::pin(rename(&mut store_client, &from, &to));
    while store.keys("files/c").is_empty() {
        assert!(step(slow.as_mut()).is_pending(), "it writes the new manifest and goes on from there");
    }
    run(rename(&mut store.store_client(), &path("b"), &path("a"))).expect("the old name is still there");
    run(slow).expect("the old name went, and the new one is there");
    run(put(&store, "a", b"new")).expect("it is replaced");
    let files = check_tidy(&store);
    assert_eq!(files["a"], b"new");
    assert_eq!(files["c"], b"0123456789");
}

#[test]
fn a_refused_upload_takes_its_chunks_along_at_once() {
    let store = MapStore::default();
    run(put(&store, "a", b"stays")).expect("it is stored");
    let before = store.keys("");
    for fails_after in 4..9 {
        store.map().fails_after = Some((fails_after, false));
        store.map().failure = Some(Error::MemoryFull { bytes_max: 1 });
        let (store_client, id) = (store.store_client(), store.id());
        let (placement, conditions) = (Placement::Replace, Conditions::default());
        let upload = Upload::begin(store_client, id, path("a"), placement, conditions, CHUNK, Instant::ZERO);
        let mut upload = run(upload).expect("it has begun");
        let written = run(upload.write(&[7; 40], Instant::ZERO));
        let finished = written.and_then(|()| run(upload.finish(None, 0, Instant::ZERO)).map(|_| ()));
        assert!(matches!(finished, Err(FileError::Store(Error::MemoryFull { .. }))), "{finished:?}");
        store.map().fails_after = None;
        run(upload.abandon());
        assert_eq!(store.keys(""), before, "after {fails_after} requests");
    }
}

#[test]
fn collector_deletes_only_uploads_that_stayed_unchanged_while_watched() {
    let store = MapStore::default();
    let begun = Upload::begin(
        store.store_client(),
        store.id(),
        path("slow"),
        Placement::Replace,
        Conditions::default(),
        CHUNK,
        Instant::ZERO,
    );
    let mut upload = run(begun).expect("it has begun");
    let mut collector = Collector::default();
    let mut now = Instant::ZERO;
    // An upload of an hour that sends a byte every two minutes.
    for _ in 0..30 {
        now = now + RENEW_AFTER;
        run(upload.write(b"x", now)).expect("it lives");
        assert_eq!(run(collector.round(&mut store.store_client(), now)), Ok(0));
    }
    run(upload.finish(None, 0, now)).expect("it was never taken for dead");
    assert_eq!(run(read(&store, "slow")).map(|bytes| bytes.len()), Ok(30));

    // An abandoned upload is deleted, but only after a collector has watched it for long enough, whatever the clocks
    // say.
    let begun = Upload::begin(
        store.store_client(),
        store.id(),
        path("dropped"),
        Placement::Replace,
        Conditions::default(),
        CHUNK,
        Instant::ZERO,
    );
    let mut upload = run(begun).expect("it has begun");
    run(upload.write(&[1; 20], Instant::ZERO)).expect("it is stored");
    let mut fresh = Collector::default();
    assert_eq!(run(fresh.round(&mut store.store_client(), now + Duration::from_secs(1 << 30))), Ok(0));
    assert_eq!(run(collector.round(&mut store.store_client(), now)), Ok(0));
    assert_eq!(run(collector.round(&mut store.store_client(), now + Duration::from_secs(599))), Ok(0));
    assert_eq!(run(collector.round(&mut store.store_client(), now + Duration::from_secs(600))), Ok(1));
    drop(upload);
    check_tidy(&store);
}

#[test]
fn an_upload_that_was_taken_for_dead_is_never_acknowledged() {
    for claimed_only in [false, true] {
        let store = MapStore::default();
        let (placement, conditions) = (Placement::Replace, Conditions::default());
        let begun =
            Upload::begin(store.store_client(), store.id(), path("a"), placement, conditions, CHUNK, Instant::ZERO);
        let mut upload = run(begun).expect("it has begun");
        run(upload.write(&[1; 20], Instant::ZERO)).expect("it is stored");
        let mut collector = Collector::default();
        run(collector.round(&mut store.store_client(), Instant::ZERO)).expect("the map answers");
        if claimed_only {
            store.map().fails_after = Some((3, false));
        }
        let late = Instant::ZERO + Duration::from_secs(700);
        assert_eq!(run(collector.round(&mut store.store_client(), late)).is_err(), claimed_only);
        store.map().fails_after = None;
        let finished = if claimed_only {
            // Its process stood still, so it doesn't know how late it is.
            run(upload.finish(None, 0, Instant::ZERO))
        } else {
            run(upload.finish(None, 0, late))
        };
        assert!(matches!(finished, Err(FileError::Busy | FileError::Changed)), "{finished:?}");
    }
}

// ------------------------------------------------------------------------------------------ interrupted and concurrent
// operations

/// One operation of a client.
#[derive(Clone, Debug)]
enum Act {
    Put(usize, u8),
    Append(usize, u8),
    Delete(usize),
    Rename(usize, usize),
    Date(usize),
}

const NAMES: [&str; 4] = ["a", "b", "d/e", "d/f"];

fn act() -> impl Strategy<Value = Act> {
    let name = || 0..NAMES.len();
    prop_oneof![
        4 => (name(), 0_u8..14).prop_map(|(name, size)| Act::Put(name, size)),
        1 => (name(), 0_u8..9).prop_map(|(name, size)| Act::Append(name, size)),
        1 => name().prop_map(Act::Delete),
        3 => (name(), name()).prop_map(|(from, to)| Act::Rename(from, to)),
        1 => name().prop_map(Act::Date),
    ]
}

async fn perform(store: MapStore, act: Act, fill: u8) -> Result<(), FileError> {
    match act {
        Act::Put(name, size) => put(&store, NAMES[name], &vec![fill; usize::from(size)]).await.map(|_| ()),
        Act::Append(name, size) => {
            let at = match stat(&mut store.store_client(), &tree_path(NAMES[name])).await {
                Ok(Stat::File(entry)) => entry.manifest.size,
                _ => 0,
            };
            let placement = if size % 2 == 0 { Placement::Append } else { Placement::AppendAt(at) };
            let bytes = vec![fill; usize::from(size)];
            put_as(&store, NAMES[name], &bytes, placement, Conditions::default()).await.map(|_| ())
        }
        Act::Delete(name) => {
            delete(&mut store.store_client(), &path(NAMES[name]), &Conditions::default()).await.map(|_| ())
        }
        Act::Rename(from, to) => rename(&mut store.store_client(), &path(NAMES[from]), &path(NAMES[to])).await,
        Act::Date(name) => set_modified(&mut store.store_client(), &tree_path(NAMES[name]), u64::from(fill)).await,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 10_000, ..ProptestConfig::default() })]

    /// One after the other, each complete but the last. Acknowledged changes are there, and the interrupted one has
    /// happened or hasn't.
    #[test]
    fn a_crash_anywhere_loses_nothing_and_leaves_nothing(
        before in prop::collection::vec(act(), 0..5),
        last in act(),
        stops_after in 0_usize..40,
        is_done in any::<bool>(),
    ) {
        let store = MapStore::default();
        let mut fill = 0;
        for act in before {
            fill += 1;
            let _ = run(perform(store.clone(), act, fill));
        }
        let old = check_tidy(&store);
        store.map().fails_after = Some((stops_after, is_done));
        let done = run(perform(store.clone(), last.clone(), fill + 1));
        store.map().fails_after = None;
        let new = check_tidy(&store);
        let touched: Vec<&str> = match last {
            Act::Put(name, _) | Act::Append(name, _) | Act::Delete(name) => vec![NAMES[name]],
            Act::Rename(from, to) => vec![NAMES[from], NAMES[to]],
            Act::Date(_) => vec![],
        };
        for name in NAMES.iter().filter(|name| !touched.contains(name)) {
            prop_assert_eq!(old.get(*name), new.get(*name), "{} was touched", name);
        }
        match (&last, done) {
            (Act::Put(name, size), Ok(())) => prop_assert_eq!(new[NAMES[*name]].clone(), vec![fill + 1; usize::from(*size)]),
            (Act::Put(name, size), Err(_)) => {
                let whole = vec![fill + 1; usize::from(*size)];
                let now = new.get(NAMES[*name]);
                prop_assert!(now == old.get(NAMES[*name]) || now == Some(&whole), "{:?}", now);
            }
            (Act::Rename(from, to), Ok(())) if from != to => {
                prop_assert_eq!(old.get(NAMES[*from]), new.get(NAMES[*to]));
                prop_assert_eq!(new.get(NAMES[*from]), None);
            }
            (Act::Rename(from, _), Err(_)) => {
                if let Some(bytes) = old.get(NAMES[*from]) {
                    prop_assert!(touched.iter().any(|name| new.get(*name) == Some(bytes)), "the file is gone");
                }
            }
            _ => {}
        }
    }

    /// Several at once, step by step in any order, with a collector. Some are dropped in the middle.
    #[test]
    fn no_concurrent_change_leaves_a_file_without_its_chunks(
        acts in prop::collection::vec((act(), prop::option::of(0_usize..60)), 1..8),
        seed in any::<u64>(),
    ) {
        let store = MapStore::default();
        let mut rng = Rng::new(seed);
        let mut collector = Collector::default();
        let mut waiting: Vec<_> = acts.into_iter().enumerate().collect();
        let mut now = Instant::ZERO;
        while !waiting.is_empty() {
            // Nothing is under way, so any amount of time may pass. Then several operations run at once, with the
            // collector.
            run(collector.round(&mut store.store_client(), now)).expect("the map answers");
            now = now + Duration::from_secs(601);
            let together = waiting.len().min(1 + (rng.below(3)) as usize);
            type Act = Pin<Box<dyn Future<Output = ()>>>;
            let mut under_way: Vec<(Act, Option<usize>)> = Vec::new();
            for (fill, (act, steps)) in waiting.drain(..together) {
                let operation = perform(store.clone(), act, fill as u8 + 1);
                under_way.push((Box::pin(async move { drop(operation.await) }), steps));
            }
            {
                let mut store_client = store.store_client();
                let round = async { collector.round(&mut store_client, now).await.map(drop).expect("the map answers") };
                let mut round = Box::pin(round);
                let mut is_collecting = true;
                while is_collecting || !under_way.is_empty() {
                    let at = rng.below(under_way.len() as u64 + 1) as usize;
                    let Some((operation, steps)) = under_way.get_mut(at) else {
                        is_collecting = is_collecting && step(round.as_mut()).is_pending();
                        continue;
                    };
                    let is_dropped = steps.as_mut().is_some_and(|steps| {
                        *steps = steps.saturating_sub(1);
                        *steps == 0
                    });
                    if is_dropped || step(operation.as_mut()) == Poll::Ready(()) {
                        drop(under_way.swap_remove(at));
                    }
                }
            }
        }
        check_tidy(&store);
    }
}
