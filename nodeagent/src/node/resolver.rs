//! The resolver configuration of the node, as its pods can use it.

use std::path::Path;

use crate::container::dns::ResolvConf;

/// The file with the name servers that systemd-resolved itself asks.
const BEHIND_STUB: &str = "/run/systemd/resolve/resolv.conf";

/// Reads the configuration for pods.
pub fn read(path: &Path) -> ResolvConf {
    choose(path, Path::new(BEHIND_STUB))
}

/// Reads `path`, or `behind_stub` if `path` names only systemd-resolved. Its address leads a pod to the pod itself.
fn choose(path: &Path, behind_stub: &Path) -> ResolvConf {
    let read = |path: &Path| {
        std::fs::read_to_string(path)
            .ok()
            .map(|text| ResolvConf::parse(&text))
    };

    let found = read(path).unwrap_or_default();

    if found.is_stub() {
        read(behind_stub).unwrap_or(found)
    } else {
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_ask_the_servers_behind_systemd_resolved() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let own = folder.path().join("own");
        let behind = folder.path().join("behind");
        std::fs::write(&own, "nameserver 127.0.0.53\n").expect("written");

        assert_eq!(
            choose(&own, &behind).servers,
            ["127.0.0.53"],
            "there is nothing better"
        );

        std::fs::write(&behind, "nameserver 192.0.2.1\n").expect("written");
        assert_eq!(choose(&own, &behind).servers, ["192.0.2.1"]);
        std::fs::write(&own, "nameserver 192.0.2.2\n").expect("written");
        assert_eq!(choose(&own, &behind).servers, ["192.0.2.2"]);
    }
}
