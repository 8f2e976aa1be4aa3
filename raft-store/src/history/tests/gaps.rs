//! A member without others keeps what precedes a damaged or missing file. It used to remove all of that.

use std::fs;

use super::undeleting::{after_a_deletion, delete, put, selected, within};
use super::*;

/// Three generations. The first has Ann's deletions, and in each, Bob changes one object and deletes another.
fn with_three_generations() -> (Rig, Vec<PathBuf>) {
    let mut rig = after_a_deletion(AMPLE);
    let mut folders = Vec::new();

    for round in ["0", "1", "2"] {
        rig.commit(
            ["changed", round]
                .map(|name| put("secrets", "bob", name, round))
                .into(),
        );
        rig.commit(vec![delete("secrets", "bob", round)]);
        rig.history.write();
        rig.compact();
        rig.clock.0.fetch_add(DAY.as_secs() / 8, Ordering::Relaxed);

        let dir = rig.dir.path().join("history");
        folders.push(HistoryGeneration::folder(&dir, rig.machine.state().revision()));
    }

    rig.restart();
    (rig, folders)
}

/// Checks that Ann's object can be undeleted, and that no read of Bob's objects is wrong.
fn check_after_gap(rig: &mut Rig) {
    for _ in 0..2 {
        rig.history.inventory().is_alone = true;
        rig.history.write();

        let deleted = Key::new("secrets", "ann", "b");
        let undeleted = rig.before_deletion(&deleted, HistoryScope::of(&deleted));
        assert_eq!(undeleted.unwrap(), ["b two"]);

        let mut reader = rig.history.reader();
        reader.include_deletions().unwrap();

        for (_, model) in &rig.states {
            for name in [None, Some("changed"), Some("0"), Some("1"), Some("2")] {
                let scope = HistoryScope {
                    name,
                    ..within("secrets", "bob")
                };

                if let Some(view) = reader.view_at(&[scope], model.revision()).unwrap() {
                    assert!(
                        selected(&view, scope) == selected(model, scope),
                        "{name:?} {}",
                        model.revision()
                    );
                }
            }
        }

        drop(reader);
        rig.restart();
    }
}

#[test]
fn the_deletions_before_a_missing_or_damaged_file_stay() {
    for (generation, file, content) in [
        (1, "extent", None),
        (1, "extent", Some("3 9 1 12 1")),
        (1, "db", None),
        (2, "db", Some("")),
    ] {
        let (mut rig, folders) = with_three_generations();
        let path = folders[generation].join(file);

        match content {
            Some(content) => fs::write(path, content).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }

        rig.restart();
        check_after_gap(&mut rig);
    }
}

#[test]
fn the_deletions_stay_if_the_last_generation_cannot_be_continued() {
    let (mut rig, folders) = with_three_generations();
    fs::write(folders[2].join("conf"), "segment_size: 3\n____").unwrap();

    // With this age, the next change belongs to the same generation.
    rig.retention.age = 100 * DAY;
    rig.restart();
    rig.history.inventory().is_alone = true;
    rig.put("a", "one");
    rig.history.write();
    assert!(rig.history.is_failing());

    check_after_gap(&mut rig);
}
