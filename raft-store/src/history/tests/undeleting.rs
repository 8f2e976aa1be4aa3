//! The deletions that outlast their generations, against the model that keeps every state.

use std::collections::BTreeSet;

use mvcc::{ChangeKind, Entry, StoredObject};

use super::*;

/// sled's smallest files fill a generation, so every write begins a new one.
pub(super) const SMALL: HistoryRetention = HistoryRetention {
    age: DAY,
    bytes: 4 << 20,
};

pub(super) fn put(resource: &str, namespace: &str, name: &str, content: &str) -> WriteOperation {
    WriteOperation::Put(StoredObject {
        key: Key::new(resource, namespace, name),
        ..object(name, content)
    })
}

pub(super) fn delete(resource: &str, namespace: &str, name: &str) -> WriteOperation {
    WriteOperation::Delete(Key::new(resource, namespace, name))
}

pub(super) fn within<'a>(resource: &'a str, namespace: &'a str) -> HistoryScope<'a> {
    HistoryScope {
        resource,
        namespace: Some(namespace),
        name: None,
    }
}

pub(super) fn selected(view: &View, scope: HistoryScope<'_>) -> Vec<Arc<Entry>> {
    let listed = view.list(scope.resource, scope.namespace, None);

    listed
        .filter(|entry| scope.name.is_none_or(|name| *entry.object.key.name == *name))
        .cloned()
        .collect()
}

impl Rig {
    fn undeleting(&self) -> HistoryReader {
        let mut reader = self.history.reader();
        reader.include_deletions().unwrap();
        reader
    }

    /// Creates and deletes large objects in the namespace `eve`, until the present state has left the generations.
    pub(super) fn flood(&mut self) {
        let present = self.machine.state().revision();
        let contents =
            [("x", 1), ("y", 2), ("z", 3)].map(|(name, seed)| (name, noise_of_stored_size(seed, 200 << 10)));

        for round in 0.. {
            assert!(round < 100, "the history does not move");

            for (name, content) in &contents {
                self.commit(vec![put("configmaps", "eve", name, content)]);
                self.commit(vec![delete("configmaps", "eve", name)]);
            }

            self.history.write();
            self.compact();
            assert!(self.history.bytes() <= self.retention.bytes);

            if self.history.oldest().revision > present && round >= 12 {
                return;
            }
        }
    }

    /// The objects of a scope just before the transaction that has deleted an object, by their contents.
    pub(super) fn before_deletion(&self, key: &Key, scope: HistoryScope<'_>) -> Option<Vec<String>> {
        let mut reader = self.undeleting();
        let mut last = None;

        reader
            .changes_of(key, &mut |record| Ok((last = Some(record.clone()), false).1))
            .unwrap();

        let revision = reader.before_transaction(&last?).unwrap();
        let view = reader.view_at(&[scope], revision).unwrap()?;

        Some(
            selected(&view, scope)
                .iter()
                .map(|entry| crate::tests::fixture::text(entry))
                .collect(),
        )
    }

    fn folder(&self) -> PathBuf {
        self.dir.path().join("history/deletions")
    }
}

/// A member on which Ann has deleted two objects in one transaction.
pub(super) fn after_a_deletion(retention: HistoryRetention) -> Rig {
    let mut rig = Rig::new(retention);

    for content in ["one", "two"] {
        rig.commit(
            ["a", "b"]
                .map(|name| put("secrets", "ann", name, &format!("{name} {content}")))
                .into(),
        );
    }

    rig.commit(["a", "b"].map(|name| delete("secrets", "ann", name)).into());
    rig
}

pub(super) fn undeleted(rig: &Rig) -> Option<String> {
    Some(
        rig.before_deletion(&Key::new("secrets", "ann", "b"), within("secrets", "ann"))?
            .join(", "),
    )
}

#[test]
fn a_flood_displaces_only_its_own_deletions_and_the_others_go_with_their_age() {
    let mut rig = after_a_deletion(SMALL);

    rig.commit(vec![
        put("secrets", "eve", "small", "kept"),
        put("configmaps", "eve", "first", "lost"),
    ]);

    rig.commit(vec![
        delete("secrets", "eve", "small"),
        delete("configmaps", "eve", "first"),
    ]);

    rig.flood();
    rig.restart();
    assert_eq!(undeleted(&rig).unwrap(), "a two, b two");
    let own = |resource, name| rig.before_deletion(&Key::new(resource, "eve", name), within(resource, "eve"));

    assert_eq!(
        (own("secrets", "small"), own("configmaps", "first")),
        (Some(vec!["kept".into()]), None)
    );

    let mut secrets = BTreeSet::new();

    let mut collect = |record: &HistoryRecord| {
        secrets.extend((*record.key.resource == *"secrets").then_some(record.revision));
        Ok(true)
    };

    rig.undeleting()
        .changes(Revision(u64::MAX), &mut collect)
        .unwrap();
    assert_eq!(
        secrets.len(),
        8,
        "the removal of encryption keys finds every change"
    );

    let files = std::fs::read_dir(rig.folder())
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len());

    assert!(files.sum::<u64>() <= SMALL.bytes / 8);

    assert!(
        HistoryGeneration::read_extent(&rig.folder()).is_none(),
        "an earlier version removes the folder"
    );

    for (days, is_kept) in [(0.9, true), (0.3, false)] {
        rig.clock
            .0
            .fetch_add(DAY.mul_f64(days).as_secs(), Ordering::Relaxed);

        rig.flood();
        assert_eq!(undeleted(&rig).is_some(), is_kept, "{days}");
    }

    rig.history.retain(HistoryRetention { bytes: 0, ..SMALL });
    rig.history.write();
    assert!(!rig.folder().exists());
}

#[test]
fn a_burst_that_the_disk_is_too_slow_for_keeps_the_deletions_of_others() {
    let mut rig = after_a_deletion(AMPLE);
    rig.history.write();
    rig.commit(vec![put("secrets", "bob", "c", "unwritten")]);
    rig.commit(vec![delete("secrets", "bob", "c")]);

    // The objects share their bytes, and the disk gets only the last few.
    let large = object("", &"x".repeat(1 << 20));

    let keys: Vec<_> = (0..300)
        .map(|number| Key::new("configmaps", "eve", number.to_string()))
        .collect();

    for key in &keys {
        rig.commit(vec![WriteOperation::Put(StoredObject {
            key: key.clone(),
            ..large.clone()
        })]);

        rig.history.oldest();
    }

    rig.commit(keys.into_iter().map(WriteOperation::Delete).collect());
    rig.compact();
    assert_eq!(rig.history.oldest().revision, rig.machine.state().revision());

    let refusal = rig
        .history
        .reader()
        .include_deletions()
        .err()
        .map(|error| error.kind());

    assert_eq!(refusal, Some(io::ErrorKind::WouldBlock));
    rig.history.write();

    for _ in 0..2 {
        assert_eq!(undeleted(&rig).unwrap(), "a two, b two");
        let key = Key::new("secrets", "bob", "c");

        assert_eq!(
            rig.before_deletion(&key, HistoryScope::of(&key)).unwrap(),
            ["unwritten"]
        );

        let last = Key::new("configmaps", "eve", "299");
        assert!(rig.before_deletion(&last, HistoryScope::of(&last)).is_some());

        assert!(
            rig.before_deletion(&last, within("configmaps", "eve")).is_none(),
            "a part is missing"
        );

        rig.restart();
    }
}

#[test]
fn damaged_deletions_and_those_before_a_gap_are_given_up() {
    let mut rig = after_a_deletion(SMALL);
    rig.flood();

    // An earlier version removes this folder when it starts.
    std::fs::remove_dir_all(rig.dir.path().join("history/changes")).unwrap();

    for file in std::fs::read_dir(rig.folder()).unwrap() {
        let path = file.unwrap().path();
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        rig.restart();
        assert_eq!(undeleted(&rig), None, "{path:?}");
        std::fs::write(&path, whole).unwrap();
    }

    rig.restart();
    assert!(undeleted(&rig).is_some());
    rig.put("a", "missed");
    rig.compact();
    rig.machine.replace(rig.machine.state().clone());
    assert_eq!(undeleted(&rig), None);
    rig.history.write();
    assert!(!rig.folder().exists());
}

#[test]
fn an_older_view_is_exact_or_refused_and_a_modest_namespace_can_undelete() {
    const RESOURCES: [&str; 2] = ["configmaps", "persistentvolumeclaims"];
    const NAMESPACES: [&str; 3] = ["ann", "bob", "eve"];
    let mut exact = 0;
    let mut refused = 0;

    for seed in 0..3 {
        let mut rig = Rig::new(SMALL);
        let random = Env::seeded(seed).random;
        let pick = |count: usize| random.next() as usize % count;
        let mut deleted = Vec::new();

        for round in 0..300 {
            let namespace = NAMESPACES[pick(3)];
            let count = 1 + pick(3);
            let names = (0..count).map(|_| Key::new(RESOURCES[pick(2)], namespace, pick(4).to_string()));
            let keys: BTreeSet<_> = names.into_iter().collect();
            let before = rig.machine.state().revision();
            let mut operations = Vec::new();

            for key in keys {
                if rig.machine.state().view().entry(&key).is_some() && pick(3) == 0 {
                    deleted.push((key.clone(), before));
                    operations.push(WriteOperation::Delete(key));
                } else {
                    let bytes = if namespace == "eve" { 60 << 10 } else { 0 };
                    let content = format!("{round}{}", noise_of_stored_size(random.next(), bytes));

                    operations.push(WriteOperation::Put(StoredObject {
                        key,
                        ..object("", &content)
                    }));
                }
            }

            rig.commit(operations);

            match pick(30) {
                0 => rig.restart(),
                1..3 => {
                    rig.history.write();
                    rig.compact();
                }
                _ => {}
            }
        }

        let mut reader = rig.undeleting();
        let oldest = reader.oldest().revision;

        for (_, model) in rig
            .states
            .iter()
            .filter(|(_, model)| model.revision() < oldest)
            .step_by(3)
        {
            for (resource, namespace) in RESOURCES
                .into_iter()
                .flat_map(|one| NAMESPACES.map(|other| (one, other)))
            {
                for name in [None, Some("0")] {
                    let scope = HistoryScope {
                        name,
                        ..within(resource, namespace)
                    };

                    let Some(view) = reader.view_at(&[scope], model.revision()).unwrap() else {
                        assert_eq!(namespace, "eve", "{seed} {scope:?} {}", model.revision());
                        refused += 1;
                        continue;
                    };

                    assert!(
                        selected(&view, scope) == selected(model, scope),
                        "{seed} {scope:?} {}",
                        view.revision()
                    );

                    exact += 1;
                }
            }
        }

        for (key, before) in deleted.iter().filter(|(key, _)| *key.namespace != *"eve") {
            let mut deletion = None;

            let mut visit = |record: &HistoryRecord| {
                if record.kind == ChangeKind::Deleted && record.revision > *before {
                    deletion = Some(record.clone());
                }

                Ok(true)
            };

            reader.changes_of(key, &mut visit).unwrap();

            assert_eq!(
                reader.before_transaction(&deletion.unwrap()).unwrap(),
                *before,
                "{seed} {key}"
            );

            assert!(
                reader
                    .view_at(&[HistoryScope::of(key)], *before)
                    .unwrap()
                    .unwrap()
                    .entry(key)
                    .is_some()
            );
        }
    }

    assert!(
        exact > 500 && refused > 30,
        "{exact} views were exact, and {refused} were refused"
    );
}
