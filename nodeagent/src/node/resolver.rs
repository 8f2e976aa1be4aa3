//! The resolver configuration of the node, as its pods can use it. It is read again for each sandbox.

use std::path::Path;

use values::resolv_conf::{BEHIND_STUB, ResolvConf};

/// Reads the configuration for pods.
pub fn read(path: &Path) -> ResolvConf {
    choose(path, Path::new(BEHIND_STUB))
}

/// Reads `path`, or `behind_stub` if `path` names only systemd-resolved. Its address leads a pod to the pod itself.
fn choose(path: &Path, behind_stub: &Path) -> ResolvConf {
    let read = |path: &Path| {
        std::fs::read(path)
            .ok()
            .map(|content| ResolvConf::parse(&content))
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

        let servers = || -> Vec<String> {
            let conf = choose(&own, &behind);
            conf.servers.iter().map(ToString::to_string).collect()
        };

        std::fs::write(&own, "nameserver 127.0.0.53\n").expect("written");
        assert_eq!(servers(), ["127.0.0.53"], "there is nothing better");

        std::fs::write(&behind, "nameserver 192.0.2.1\n").expect("written");
        assert_eq!(servers(), ["192.0.2.1"]);

        std::fs::write(&own, b"# caf\xe9\nnameserver 192.0.2.2\n").expect("written");
        assert_eq!(servers(), ["192.0.2.2"]);
    }
}
