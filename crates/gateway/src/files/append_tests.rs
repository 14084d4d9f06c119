//! Tests of appending to existing files, of changing their metadata, and of what clients do to their keys.

use jumpgate_types::base::Instant;

use super::map_store_tests::{MapStore, run};
use super::tests::{CHUNK, check_tidy, folder, path, put, put_as, read, tree_path};
use super::*;

#[test]
fn bytes_are_appended_where_the_file_ends() {
    let store = MapStore::default();
    let append = |at, bytes: &'static [u8]| {
        run(put_as(&store, "log", bytes, Placement::AppendAt(at), Conditions::default())).map(|it| it.manifest.size)
    };
    assert_eq!(append(0, b"one "), Ok(4));
    assert_eq!(append(4, b"two two "), Ok(12));
    assert!(matches!(append(4, b"x"), Err(FileError::Conflict(_))), "in the middle");
    assert!(matches!(append(13, b"x"), Err(FileError::Conflict(_))), "behind the end");
    assert_eq!(append(12, b""), Ok(12));
    assert_eq!(append(12, b"three"), Ok(17));
    let blind = run(put_as(&store, "log", b"", Placement::Append, Conditions::default()));
    assert_eq!(blind.map(|it| it.manifest.size), Ok(17));
    assert_eq!(check_tidy(&store)["log"], b"one two two three");
    for placement in [Placement::Append, Placement::AppendAt(0)] {
        let begun = Upload::begin(
            store.store_client(),
            store.id(),
            path("new"),
            placement,
            Conditions::default(),
            CHUNK,
            Instant::ZERO,
        );
        let mut slow = run(begun).expect("there is none");
        run(slow.write(b"slow ", Instant::ZERO)).expect("it is stored");
        run(put(&store, "new", b"fast ")).expect("it is stored");
        let finished = run(slow.finish(None, 0, Instant::ZERO)).map(|it| it.manifest.size);
        if placement == Placement::Append {
            assert_eq!((finished, run(read(&store, "new"))), (Ok(10), Ok(b"fast slow ".to_vec())));
        } else {
            assert!(matches!(finished, Err(FileError::Conflict(_))), "{finished:?}");
            run(slow.abandon());
        }
        run(delete(&mut store.store_client(), &path("new"), &Conditions::default())).expect("it is there");
    }
    run(put(&store, "log", b"anew")).expect("it is replaced");
    assert_eq!(check_tidy(&store)["log"], b"anew");
}

#[test]
fn a_file_is_appended_to_a_bounded_number_of_times() {
    let store = MapStore::default();
    for at in 0..SEGMENTS_MAX as u64 {
        run(put_as(&store, "log", b"x", Placement::AppendAt(at), Conditions::default())).expect("it has room");
    }
    let one_more = Placement::AppendAt(SEGMENTS_MAX as u64);
    let refused = run(put_as(&store, "log", b"x", one_more, Conditions::default()));
    assert!(matches!(refused, Err(FileError::TooLarge(_))), "{refused:?}");
}

#[test]
fn dates_are_set_and_nothing_else() {
    let store = MapStore::default();
    run(put(&store, "a/b", b"content")).expect("it is stored");
    run(create_folder(&mut store.store_client(), &folder("made"), 5)).expect("it is made");
    let date = |name| match run(stat(&mut store.store_client(), &tree_path(name))) {
        Ok(Stat::File(entry)) => Some(entry.manifest.modified_ms),
        Ok(Stat::Folder(date)) => date,
        Err(error) => panic!("{name}: {error}"),
    };
    assert_eq!([date("a/b"), date("a"), date("made"), date("")], [Some(7), None, Some(5), None]);
    for name in ["a/b", "a", "made"] {
        run(set_modified(&mut store.store_client(), &tree_path(name), 11)).expect(name);
        assert_eq!(date(name), Some(11), "{name}");
    }
    let listed = run(list(&mut store.store_client(), &FolderPath::root(), None, 9)).expect("the root");
    assert_eq!(listed.entries.iter().map(|it| it.folder_ms).collect::<Vec<_>>(), [Some(11), Some(11)]);
    assert_eq!(check_tidy(&store)["a/b"], b"content");
    assert_eq!(run(set_modified(&mut store.store_client(), &tree_path("x"), 1)), Err(FileError::NotFound));
    assert!(matches!(run(set_modified(&mut store.store_client(), &tree_path(""), 1)), Err(FileError::Conflict(_))));
}

#[test]
fn no_rename_keeps_an_upload_whose_chunks_are_being_deleted() {
    let store = MapStore::default();
    let upload = run(put(&store, "a", b"content")).expect("it is stored").manifest.segments[0].upload;
    let mut store_client = store.store_client();
    // A collector claims it, and another client is about to replace the file.
    let claim = |record: Option<&record::Record>| Ok(record.map(|it| it.become_state(record::State::Deleting)));
    run(record::change(&mut store_client, upload, claim)).expect("it is claimed");
    run(record::retire(&mut store_client, upload, &path("a"))).expect("it is marked");
    assert_eq!(run(rename(&mut store_client, &path("a"), &path("b"))), Err(FileError::Busy));
}

#[test]
fn the_chunks_of_a_manifest_that_was_deleted_by_its_key_are_found() {
    let store = MapStore::default();
    for name in ["a", "b"] {
        run(put(&store, name, b"content")).expect("it is stored");
    }
    store.map().values.remove(&path("a").key());
    assert_eq!(check_tidy(&store).into_keys().collect::<Vec<_>>(), ["b"]);
}

#[test]
fn an_imported_record_knows_where_the_file_is_now() {
    let store = MapStore::default();
    let upload = run(put(&store, "a", b"content")).expect("it is stored").manifest.segments[0].upload;
    let record = || store.map().values[&upload.key()].0.clone();
    let exported = record();
    run(rename(&mut store.store_client(), &path("a"), &path("b"))).expect("it is there");
    let imported = imported_record(&exported, Some(&record())).expect("a record");
    store.map().values.get_mut(&upload.key()).expect("it is there").0 = imported;
    assert_eq!(check_tidy(&store)["b"], b"content");
    // The export may be older than a rename, and the cluster new.
    store.map().values.get_mut(&upload.key()).expect("it is there").0 = exported;
    assert_eq!(check_tidy(&store)["b"], b"content");
}
