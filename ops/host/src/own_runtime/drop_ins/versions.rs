//! Renames the settings of containerd 2 to those of version 2 of the configuration, which all supported series read. This
//! reverses containerd's own migration, so a drop-in works before and after an upgrade of the package.

use toml::{Table, Value};

pub(super) const CRI: &str = "io.containerd.grpc.v1.cri";
const RUNTIME: &str = "io.containerd.cri.v1.runtime";
const IMAGES: &str = "io.containerd.cri.v1.images";

/// Paths below [`IMAGES`], with their paths below [`CRI`]. The other settings exist only in containerd 2, and keep their place.
const OF_IMAGES: [(&[&str], &[&str]); 10] = [
    (&["pinned_images", "sandbox"], &["sandbox_image"]),
    (&["registry"], &["registry"]),
    (&["image_decryption"], &["image_decryption"]),
    (&["max_concurrent_downloads"], &["max_concurrent_downloads"]),
    (&["image_pull_progress_timeout"], &["image_pull_progress_timeout"]),
    (&["image_pull_with_sync_fs"], &["image_pull_with_sync_fs"]),
    (&["stats_collect_period"], &["stats_collect_period"]),
    (&["snapshotter"], &["containerd", "snapshotter"]),
    (
        &["disable_snapshot_annotations"],
        &["containerd", "disable_snapshot_annotations"],
    ),
    (
        &["discard_unpacked_layers"],
        &["containerd", "discard_unpacked_layers"],
    ),
];

/// The result has no `version`, because the whole file has one.
pub(super) fn to_version_2(mut settings: Table) -> Table {
    settings.remove("version");

    if let Some(runtime) = take(&mut settings, &["plugins", RUNTIME]) {
        merge(&mut settings, nested(&["plugins", CRI], runtime));
    }

    for (new, old) in OF_IMAGES {
        if let Some(value) = take(&mut settings, &[&["plugins", IMAGES][..], new].concat()) {
            merge(
                &mut settings,
                nested(&[&["plugins", CRI][..], old].concat(), value),
            );
        }
    }

    rename_sandboxers(&mut settings);
    settings
}

fn rename_sandboxers(settings: &mut Table) {
    let path = ["plugins", CRI, "containerd", "runtimes"];

    let Some(mut handlers) = take(settings, &path) else {
        return;
    };

    for (_, handler) in handlers.as_table_mut().into_iter().flatten() {
        if let Some(handler) = handler.as_table_mut()
            && let Some(sandboxer) = handler.remove("sandboxer")
        {
            handler.insert("sandbox_mode".to_owned(), sandboxer);
        }
    }

    merge(settings, nested(&path, handlers));
}

/// Merges tables key by key. Other values of `from` replace those of `into`.
pub(super) fn merge(into: &mut Table, from: Table) {
    for (key, value) in from {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(present)), Value::Table(inner)) => merge(present, inner),
            (_, value) => {
                into.insert(key, value);
            }
        }
    }
}

/// A table that has only this value at this path.
pub(super) fn nested(path: &[&str], value: Value) -> Table {
    let (first, rest) = path.split_first().expect("a path has a key");
    let inner = if rest.is_empty() {
        value
    } else {
        nested(rest, value).into()
    };

    Table::from_iter([((*first).to_owned(), inner)])
}

/// Removes a value, and the tables that have contained only it.
fn take(settings: &mut Table, path: &[&str]) -> Option<Value> {
    let (first, rest) = path.split_first()?;

    if rest.is_empty() {
        return settings.remove(*first);
    }

    let inner = settings.get_mut(*first)?.as_table_mut()?;
    let value = take(inner, rest)?;

    if inner.is_empty() {
        settings.remove(*first);
    }

    Some(value)
}
