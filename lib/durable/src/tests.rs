//! What a reader finds after writes that overlap, fail or were interrupted.

use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;

const FIRST_TEMPORARY: &str = ".kontiki-unfinished-0";

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_write_replaces_content_and_mode_and_leaves_other_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    fs::write(directory.path().join("key.new"), "the user's").unwrap();

    write(&path, PUBLIC, "the first").unwrap();
    write(&path, PRIVATE, "second").unwrap();

    assert_eq!(fs::read_to_string(&path).unwrap(), "second");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE);
    assert_eq!(names_in(directory.path()), ["key", "key.new"]);
}

#[test]
fn a_failed_write_keeps_the_old_content() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    write(&path, PRIVATE, "old").unwrap();

    let result: io::Result<()> = write_with(&path, PRIVATE, |file| {
        file.write_all(b"half")?;
        Err(ErrorKind::StorageFull.into())
    });

    assert_eq!(result.unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(fs::read_to_string(&path).unwrap(), "old");
    assert_eq!(names_in(directory.path()), ["key"]);
}

#[test]
fn the_next_write_removes_what_a_crash_has_left() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(FIRST_TEMPORARY), "half of another file").unwrap();

    write(&directory.path().join("key"), PRIVATE, "new").unwrap();

    assert!(is_temporary(FIRST_TEMPORARY));
    assert_eq!(names_in(directory.path()), ["key"]);
}

#[test]
fn a_link_with_the_temporary_name_is_not_followed() {
    let directory = tempfile::tempdir().unwrap();
    let other = directory.path().join("other");
    fs::write(&other, "the user's").unwrap();
    symlink(&other, directory.path().join(FIRST_TEMPORARY)).unwrap();

    write(&directory.path().join("key"), PRIVATE, "secret").unwrap();

    assert_eq!(fs::read_to_string(&other).unwrap(), "the user's");
    assert_eq!(
        fs::read_to_string(directory.path().join("key")).unwrap(),
        "secret"
    );
}

#[test]
fn a_writer_in_the_middle_of_another_does_not_disturb_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");

    write_with(&path, PRIVATE, |file| {
        file.write_all(b"outer, ")?;
        write(&path, PRIVATE, "inner")?;
        assert_eq!(fs::read_to_string(&path)?, "inner");
        file.write_all(b"whole")
    })
    .unwrap();

    assert_eq!(fs::read_to_string(&path).unwrap(), "outer, whole");
    assert_eq!(names_in(directory.path()), ["key"]);
}

/// Writers of different files share the temporary names too, so each also checks a file of its own.
#[test]
fn concurrent_writers_never_mix_their_content() {
    let directory = tempfile::tempdir().unwrap();
    let shared = directory.path().join("shared");

    let run_writer = |letter: char| {
        let own = directory.path().join(letter.to_string());

        for round in 0..25 {
            write(&shared, PRIVATE, letter.to_string().repeat(4096)).unwrap();
            let seen = fs::read(&shared).unwrap();
            assert_eq!(seen, [seen[0]; 4096]);

            let content = format!("{letter} {round}");
            write(&own, PRIVATE, &content).unwrap();
            assert_eq!(fs::read_to_string(&own).unwrap(), content);
        }
    };

    std::thread::scope(|scope| {
        for letter in 'a'..='f' {
            scope.spawn(move || run_writer(letter));
        }
    });

    assert_eq!(
        names_in(directory.path()),
        ["a", "b", "c", "d", "e", "f", "shared"]
    );
}

#[test]
fn a_writer_never_publishes_the_file_of_another() {
    let directory = tempfile::tempdir().unwrap();
    let temporary = directory.path().join(FIRST_TEMPORARY);

    // This is what a host does that does not see the lock.
    let result = write_with(&directory.path().join("key"), PRIVATE, |_| {
        fs::remove_file(&temporary)?;
        fs::write(&temporary, "half of another file")
    });

    assert!(result.is_err());
    assert_eq!(names_in(directory.path()), [FIRST_TEMPORARY]);
}

#[test]
fn a_chosen_temporary_name_must_be_free() {
    let directory = tempfile::tempdir().unwrap();
    let temporary = directory.path().join("next");
    let path = directory.path().join("program");

    write_through(&temporary, &path, PUBLIC, |file| file.write_all(b"first")).unwrap();
    assert_eq!(names_in(directory.path()), ["program"]);

    fs::write(&temporary, "another writer's").unwrap();
    let refused = write_through(&temporary, &path, PUBLIC, |file| file.write_all(b"second"));

    assert_eq!(refused.unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(fs::read_to_string(&path).unwrap(), "first");
    assert_eq!(fs::read_to_string(&temporary).unwrap(), "another writer's");
}
