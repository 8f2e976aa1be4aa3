//! The default of the setting `memory-limit`. Every server has all objects, so it follows the server with the least memory.

use mvcc::{Key, View};

use crate::signing::{SERVERS, ServerNames};

/// The value of the setting for a limit that follows the memory.
pub(crate) const AUTOMATIC: &str = "auto";
/// The largest automatic limit. Earlier versions had it on every host.
pub(crate) const MEMORY_BYTES_MAX: u64 = 8 << 30;
/// The smallest automatic limit, which leaves room for the objects of some add-ons.
const MEMORY_BYTES_MIN: u64 = 64 << 20;

/// The key of the ConfigMap in which the servers publish their memory.
pub(crate) fn servers_key() -> Key {
    Key::new("configmaps", "kube-system", SERVERS)
}

/// The automatic limit on this server, which may not have published its present memory yet.
pub(super) fn of_cluster(view: &View) -> usize {
    let (servers, _) = crate::stored::own_config_map(view, SERVERS).unzip();
    let servers = servers.unwrap_or_default();
    let limit = limit_for(published(&servers).chain(process_metrics::memory::host_bytes()));

    usize::try_from(limit).unwrap_or(usize::MAX)
}

fn published(servers: &schema::Tree) -> impl Iterator<Item = u64> {
    kinds::tree::entries_at(servers, "data")
        .into_iter()
        .filter_map(|(_, text)| ServerNames::parse(text).memory)
}

/// A leader takes three to four times the size of pods and their workloads, and little more than the size of other objects.
fn limit_for(memories: impl Iterator<Item = u64>) -> u64 {
    let quarter = memories.min().unwrap_or(u64::MAX) / 4;

    (quarter >> 20 << 20).clamp(MEMORY_BYTES_MIN, MEMORY_BYTES_MAX)
}

#[test]
fn the_limit_is_a_quarter_of_the_smallest_server() {
    let server = |bytes: u64| json_tree::json!({"memory": bytes}).to_string();

    for (data, expected) in [
        (
            json_tree::json!({"1": server(8 << 30), "2": server(2 << 30)}),
            512 << 20,
        ),
        (json_tree::json!({"1": server(8 << 30), "earlier": "{}"}), 2 << 30),
        (json_tree::json!({"1": server(1 << 20)}), MEMORY_BYTES_MIN),
        (json_tree::json!({"1": server(64 << 30)}), MEMORY_BYTES_MAX),
    ] {
        assert_eq!(limit_for(published(&json_tree::json!({"data": data}))), expected);
    }
}
