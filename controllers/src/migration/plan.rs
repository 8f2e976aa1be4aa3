//! Decides the status of a migration, and that of the definition of its resource.

use api_objects::tree::list_at;
use jiff::Timestamp;
use json_tree::{Value, json};
use kinds::storage::migration::is;
use values::time;

/// The condition of a CustomResourceDefinition whose objects are migrated.
const MIGRATING: &str = "StorageMigrating";

pub(super) fn has_ended(migration: &Value) -> bool {
    is(migration, "Succeeded") || is(migration, "Failed")
}

fn put(object: &mut Value, (name, status): (&str, &str), (reason, message): (&str, &str), now: Timestamp) {
    let mut all = list_at(object, "status.conditions").to_vec();
    all.retain(|other| other["type"] != name);

    all.push(json!({
        "type": name, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": time::format(now), "observedGeneration": object["metadata"]["generation"],
    }));

    object["status"]["conditions"] = all.into();
}

pub(super) fn begin(migration: &mut Value, now: Timestamp) {
    put(
        migration,
        ("Running", "True"),
        ("MigrationRunning", "The migration is running"),
        now,
    );
}

pub(super) fn end(migration: &mut Value, failure: Option<&str>, now: Timestamp) {
    put(
        migration,
        ("Running", "False"),
        ("MigrationCompleted", "Migration completed"),
        now,
    );

    match failure {
        Some(why) => put(
            migration,
            ("Failed", "True"),
            ("StorageVersionMigrationFailed", why),
            now,
        ),
        None => put(
            migration,
            ("Succeeded", "True"),
            ("StorageVersionMigrationSucceeded", ""),
            now,
        ),
    }
}

/// Records the generation of the definition at which a migration begins.
pub(super) fn begin_definition(definition: &mut Value, migration: &str, now: Timestamp) {
    let message = format!("Migration {migration} is running");

    put(
        definition,
        (MIGRATING, "True"),
        ("MigrationRunning", &message),
        now,
    );
}

/// Leaves only the storage version in `storedVersions`, if all objects were written and the definition has not changed
/// since the migration began.
pub(super) fn end_definition(definition: &mut Value, has_failed: bool, now: Timestamp) {
    let began = list_at(definition, "status.conditions")
        .iter()
        .find(|one| one["type"] == MIGRATING);

    if began.is_none_or(|began| began["status"] != "True") {
        return;
    }

    let is_same =
        began.is_some_and(|began| began["observedGeneration"] == definition["metadata"]["generation"]);

    let why = if has_failed {
        ("MigrationFailed", "The migration has failed")
    } else if is_same {
        let storage = list_at(definition, "spec.versions")
            .iter()
            .filter(|version| version["storage"] == true);

        definition["status"]["storedVersions"] = storage.map(|version| version["name"].clone()).collect();

        (
            "MigrationSucceeded",
            "The migration has succeeded and the stored versions have been updated",
        )
    } else {
        (
            "MigrationSucceeded",
            "The migration has succeeded but the stored versions have not been updated due to a generation mismatch",
        )
    };

    put(definition, (MIGRATING, "False"), why, now);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_stay_listed_after_a_failure_or_a_change_of_the_definition() {
        let stored = |has_failed, generation: i64| {
            let mut definition = json!({
                "metadata": {"generation": 2},
                "spec": {"versions": [{"name": "v1", "storage": false}, {"name": "v2", "storage": true}]},
                "status": {"storedVersions": ["v1", "v2"]},
            });

            begin_definition(&mut definition, "a", Timestamp::UNIX_EPOCH);
            definition["metadata"]["generation"] = generation.into();

            // The end is repeated if the status of the migration could not be written.
            for _ in 0..2 {
                end_definition(&mut definition, has_failed, Timestamp::UNIX_EPOCH);
            }

            definition["status"]["storedVersions"].take()
        };

        assert_eq!(stored(false, 2), json!(["v2"]));
        assert_eq!(stored(true, 2), json!(["v1", "v2"]));
        assert_eq!(stored(false, 3), json!(["v1", "v2"]));
    }
}
