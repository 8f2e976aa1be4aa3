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

/// The plugins to which version 4 has moved the sections of the servers. If a file names one of them, containerd no longer
/// reads the section of version 2, and listens on its default socket, which is that of Docker's containerd.
const SERVERS: [(&str, &str); 5] = [
    ("io.containerd.server.v1.grpc", "grpc"),
    ("io.containerd.server.v1.ttrpc", "ttrpc"),
    ("io.containerd.server.v1.debug", "debug"),
    ("io.containerd.server.v1.metrics", "metrics"),
    ("io.containerd.metrics.v1.grpc-prometheus", "metrics"),
];

const TCP_SERVER: &str = "io.containerd.server.v1.grpc-tcp";
/// Keys of [`TCP_SERVER`], with their names in the section `grpc`.
const OF_TCP_SERVER: [(&str, &str); 5] = [
    ("address", "tcp_address"),
    ("tls_ca", "tcp_tls_ca"),
    ("tls_cert", "tcp_tls_cert"),
    ("tls_key", "tcp_tls_key"),
    ("tls_common_name", "tcp_tls_common_name"),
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

    for (plugin, section) in SERVERS {
        if let Some(server) = take(&mut settings, &["plugins", plugin]) {
            merge(&mut settings, nested(&[section], server));
        }
    }

    for (new, old) in OF_TCP_SERVER {
        if let Some(value) = take(&mut settings, &["plugins", TCP_SERVER, new]) {
            merge(&mut settings, nested(&["grpc", old], value));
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
