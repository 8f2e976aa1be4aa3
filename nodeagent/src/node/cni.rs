//! The CNI configuration for pods: a bridge on the node and addresses from the node's range.
//!
//! Other programs chain their plugins into the same file and watch it, as the installers of Istio and Linkerd do. The agent
//! therefore sets only its own keys, and writes only if one of them differs. Routes between nodes, Service addresses and
//! masquerading belong to the service proxy.

use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use api_objects::tree::{self, list_at};
use json_tree::{Value, json};

/// File name in the runtime's CNI directory. The runtime uses the first file, hence the number.
pub const FILE: &str = "10-kontiki.conflist";
/// Name of the network. The addresses of its pods are in a directory of this name.
pub const NETWORK: &str = "kontiki";
/// How long a missing or invalid file has to stay unchanged before it is replaced. Linkerd's installer writes it in place.
const WRITER_MAX: Duration = Duration::from_secs(1);

/// The agent's part of the file.
#[derive(Debug, Clone, Copy)]
pub struct CniNetwork<'a> {
    pub pod_cidrs: &'a [String],
    pub state_dir: &'a Path,
    /// The largest packet that pods send.
    pub mtu: Option<u32>,
    /// Whether the plugin bandwidth is found and can work, if that is known. No pod starts while the list names a missing plugin.
    pub has_bandwidth: Option<bool>,
}

/// The file, as the agent has last seen it.
#[derive(Debug, Default)]
pub struct CniConflist {
    /// The last valid content. Its chained plugins outlast damage to the file.
    valid: Option<Value>,
}

impl CniNetwork<'_> {
    /// Returns `present` with the agent's keys. Further keys and plugins stay, in their order.
    fn merged(&self, present: Option<&Value>) -> Value {
        let mut list = present.cloned().unwrap_or_else(|| json!({}));
        let mut plugins = list_at(&list, "plugins").to_vec();
        let bridge = place(&mut plugins, 0, &self.bridge());

        if self.mtu.is_none() {
            tree::remove(&mut plugins[bridge], "mtu");
        }

        // Most pods need neither of the next two, and each takes 2 % of a start. But the runtime reloads the file at a time of its
        // own, so with entries that are added on demand, a pod could start without its host port or its limit.
        let portmap = json!({ "type": "portmap", "capabilities": { "portMappings": true }, "snat": true });
        let portmap = place(&mut plugins, bridge + 1, &portmap);

        // An entry with other keys is an administrator's, and two entries would compete for the device of a pod.
        let bandwidth = json!({ "type": "bandwidth", "capabilities": { "bandwidth": true } });

        match self.has_bandwidth {
            Some(true) if !plugins.iter().any(|plugin| plugin["type"] == "bandwidth") => {
                plugins.insert(portmap + 1, bandwidth);
            }
            Some(false) => plugins.retain(|plugin| *plugin != bandwidth),
            _ => {}
        }

        // A chained plugin may need a later version.
        tree::set_default(&mut list, "cniVersion", "0.4.0");

        // CRI-O sends CHECK after each ADD, and containerd never does. Version 1.1 of the plugin bandwidth crashes in CHECK
        // for a pod without limits, so that no such pod would start.
        tree::set_default(&mut list, "disableCheck", true);
        overlay(&mut list, &json!({ "name": NETWORK, "plugins": plugins }));
        list
    }

    fn bridge(&self) -> Value {
        let ranges: Vec<Value> = self
            .pod_cidrs
            .iter()
            .map(|cidr| json!([{ "subnet": cidr }]))
            .collect();

        let mut bridge = json!({
            "type": "bridge",
            "bridge": "cni0",
            "isGateway": true,
            "isDefaultGateway": true,
            // A node that registers again may get another range, and the bridge has an address of the old one.
            "forceAddress": true,
            "ipMasq": false,
            "hairpinMode": true,
            "ipam": { "type": "host-local", "dataDir": self.state_dir, "ranges": ranges },
        });

        if let Some(mtu) = self.mtu {
            bridge["mtu"] = mtu.into();
        }

        bridge
    }
}

impl CniConflist {
    /// Brings the agent's part of the file in `dir` up to date.
    pub async fn sync(&mut self, dir: &Path, network: CniNetwork<'_>) -> io::Result<()> {
        // Other networks keep their addresses there too, so the mode of an existing directory stays.
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o750)
            .create(network.state_dir)?;

        let path = dir.join(FILE);
        let seen = read(&path)?;
        let present = seen.as_deref().and_then(parse);

        if present.is_none() && (seen.is_some() || self.valid.is_some()) {
            tokio::time::sleep(WRITER_MAX).await;
        }

        // Deleting the file is the way to remove all chained plugins.
        let earlier = self.valid.as_ref().filter(|_| seen.is_some());
        let wanted = network.merged(present.as_ref().or(earlier));

        if present.as_ref() != Some(&wanted) {
            std::fs::create_dir_all(dir)?;

            // Not `durable::write`: the file is compared between the slow sync and the rename, so that another program has the least
            // time for a write that would be lost.
            let next = dir.join(format!(".{FILE}.next"));

            write(
                &next,
                &serde_json::to_vec_pretty(&wanted).map_err(io::Error::other)?,
            )?;

            // The next check starts from what the other program has written.
            if read(&path)? != seen {
                return std::fs::remove_file(next);
            }

            if let Some(damaged) = seen.filter(|_| present.is_none()) {
                let copy = dir.join(format!("{FILE}.damaged"));
                durable::write(&copy, durable::PRIVATE, damaged)?;
                tracing::warn!(copy = %copy.display(), "the CNI configuration was not a valid list, replaced it");
            }

            durable::rename(&next, &path)?;
        }

        self.valid = Some(wanted);
        Ok(())
    }
}

/// Sets the keys of `own` in the first plugin of its type, or inserts it at `at`. Returns its index.
fn place(plugins: &mut Vec<Value>, at: usize, own: &Value) -> usize {
    let Some(index) = plugins.iter().position(|plugin| plugin["type"] == own["type"]) else {
        plugins.insert(at, own.clone());
        return at;
    };

    overlay(&mut plugins[index], own);
    index
}

fn overlay(present: &mut Value, own: &Value) {
    match own.as_object().filter(|_| present.is_object()) {
        Some(keys) => keys
            .iter()
            .for_each(|(key, value)| overlay(&mut present[key.as_str()], value)),
        None => *present = own.clone(),
    }
}

fn parse(text: &[u8]) -> Option<Value> {
    let list: Value = serde_json::from_slice(text).ok()?;

    list["plugins"]
        .as_array()?
        .iter()
        .all(|plugin| plugin["type"].is_string())
        .then_some(list)
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// The CIS benchmark asks for this mode. Without the sync, a power cut could lose the plugins of others.
fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut file = std::fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(durable::PRIVATE)
        .open(path)?;

    file.write_all(text)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn network<'a>(pod_cidrs: &'a [String], state_dir: &'a Path) -> CniNetwork<'a> {
        CniNetwork {
            pod_cidrs,
            state_dir,
            mtu: None,
            has_bandwidth: Some(true),
        }
    }

    fn types(list: &Value) -> String {
        let types = list_at(list, "plugins")
            .iter()
            .map(|plugin| tree::str_at(plugin, "type"));

        types.collect::<Vec<_>>().join(" ")
    }

    fn chained(list: &Value, plugin: Value) -> Value {
        let mut list = list.clone();
        list["plugins"].as_array_mut().expect("a list").push(plugin);
        list
    }

    #[test]
    fn plugins_and_keys_of_others_outlast_changes_of_the_agents_part() {
        let old = ["10.244.1.0/24".to_owned()];
        let new = ["10.244.2.0/24".to_owned()];

        let first = CniNetwork {
            mtu: Some(1460),
            has_bandwidth: None,
            ..network(&old, Path::new("/s"))
        };

        let istio = json!({"type": "istio-cni", "exclude_namespaces": ["kube-system"]});
        let mut list = chained(&first.merged(None), istio.clone());
        assert_eq!(list["plugins"][0]["mtu"], 1460);
        list["plugins"][0]["promiscMode"] = true.into();
        list["plugins"][0]["bridge"] = "other".into();
        list["cniVersion"] = "1.0.0".into();

        list["plugins"]
            .as_array_mut()
            .expect("a list")
            .insert(0, json!({"type": "early"}));

        let list = network(&new, Path::new("/s")).merged(Some(&list));
        assert_eq!(types(&list), "early bridge portmap bandwidth istio-cni");
        let bridge = &list["plugins"][1];
        assert_eq!(bridge["ipam"]["ranges"], json!([[{"subnet": "10.244.2.0/24"}]]));
        assert_eq!((&bridge["bridge"], bridge.get("mtu")), (&json!("cni0"), None));

        assert_eq!(
            (&bridge["promiscMode"], &list["cniVersion"]),
            (&json!(true), &json!("1.0.0"))
        );

        assert_eq!(list["plugins"][4], istio);
    }

    #[test]
    fn checks_are_disabled_unless_the_file_asks_for_them() {
        let network = network(&[], Path::new("/s"));
        let mut list = network.merged(None);
        assert_eq!(list["disableCheck"], true);

        list["disableCheck"] = false.into();
        assert_eq!(network.merged(Some(&list)), list);
    }

    #[test]
    fn the_plugin_bandwidth_is_listed_once_and_only_if_the_runtime_finds_it() {
        let merged = |has_bandwidth, list: Option<&Value>| {
            CniNetwork {
                has_bandwidth,
                ..network(&[], Path::new("/s"))
            }
            .merged(list)
        };

        let with = merged(Some(true), None);
        let without = merged(Some(false), None);

        assert_eq!(
            [types(&with), types(&without)],
            ["bridge portmap bandwidth", "bridge portmap"]
        );

        assert_eq!(merged(Some(false), Some(&with)), without);
        assert_eq!(merged(None, Some(&with)), with);

        let fixed = chained(
            &without,
            json!({"type": "bandwidth", "egressRate": 1000, "egressBurst": 1000}),
        );

        for is_found in [true, false] {
            assert_eq!(merged(Some(is_found), Some(&fixed)), fixed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_file_is_written_only_if_it_is_wrong_and_no_other_program_is_writing_it() {
        let folder = tempfile::tempdir().expect("a directory");
        let dir = folder.path();
        let ranges = ["10.244.1.0/24".to_owned()];
        let path = dir.join(FILE);
        let mut file = CniConflist::default();

        let network = CniNetwork {
            mtu: Some(1400),
            ..network(&ranges, dir)
        };

        let content = || parse(&std::fs::read(&path).expect("a file")).expect("a list");
        file.sync(dir, network).await.expect("written");
        let text = chained(&content(), json!({"type": "linkerd-cni"})).to_string();

        // The other program has truncated the file, and completes it a moment later.
        std::fs::write(&path, "").expect("written");
        let inode = path.metadata().expect("a file").ino();

        let completing = async {
            tokio::time::sleep(WRITER_MAX / 2).await;
            std::fs::write(&path, &text).expect("written");
        };

        tokio::join!(file.sync(dir, network), completing)
            .0
            .expect("left alone");

        // Neither this agent nor the next one touches it, which would make an installer start again.
        file.sync(dir, network).await.expect("left alone");

        CniConflist::default()
            .sync(dir, network)
            .await
            .expect("left alone");

        assert_eq!(std::fs::read_to_string(&path).expect("a file"), text);
        assert_eq!(path.metadata().expect("a file").ino(), inode);

        std::fs::write(&path, "{").expect("written");
        file.sync(dir, network).await.expect("repaired");
        assert_eq!(types(&content()), "bridge portmap bandwidth linkerd-cni");

        assert_eq!(
            std::fs::read(dir.join(format!("{FILE}.damaged"))).expect("a copy"),
            b"{"
        );

        std::fs::remove_file(&path).expect("removed");
        file.sync(dir, network).await.expect("written");
        assert_eq!(types(&content()), "bridge portmap bandwidth");
    }
}
