//! The local storage that a pod uses: its emptyDir volumes, its logs, and what its containers have written, also
//! to the files that are mounted into them.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, Volume};
use values::quantity;

use super::plan::shown;
use crate::AgentOptions;
use crate::metrics::evictions::EvictionCause;
use crate::model::observed::RuntimePod;
use crate::model::{resources, spec};
use crate::tree::TooDeep;
use crate::usage::disk::{self, DiskUsage};

const RESOURCE: &str = "ephemeral-storage";

/// The kind of limit that a pod exceeds, and the message of its eviction.
pub type StorageLimitExcess = (EvictionCause, String);

/// Reads directories, and therefore blocks.
pub struct StorageMeter<'a> {
    pub options: &'a AgentOptions,
    /// What the runtime reports, by container id.
    pub written: &'a BTreeMap<String, DiskUsage>,
    /// The directory in which the runtime keeps the files of each sandbox.
    pub sandboxes: Option<&'a Path>,
}

/// What a pod occupies.
#[derive(Debug, Default)]
pub struct PodStorageUsage {
    pub total: DiskUsage,
    /// The part of the total that lies in writable layers, on the disk of the images.
    pub layers: DiskUsage,
    /// Bytes by the name of the container.
    pub containers: Vec<(String, u64)>,
}

impl PodStorageUsage {
    /// What lies on the disk of the images, on that of the volumes and logs, or on both.
    pub fn on(&self, disks: (bool, bool)) -> DiskUsage {
        let PodStorageUsage { total, layers, .. } = *self;

        match disks {
            (true, false) => layers,
            (false, true) => DiskUsage {
                bytes: total.bytes - layers.bytes,
                inodes: total.inodes - layers.inodes,
            },
            _ => total,
        }
    }
}

/// Whether the pod or one of its volumes has a limit.
pub fn is_limited(pod: &Pod) -> bool {
    on_disk(pod).any(|(_, limit)| limit.is_some()) || limit(pod).is_some()
}

fn limit(pod: &Pod) -> Option<u64> {
    resources::whole(resources::summary(pod).limits.as_ref(), RESOURCE)
}

/// The emptyDir volumes on the node's disk, with their limits.
fn on_disk(pod: &Pod) -> impl Iterator<Item = (&Volume, Option<u64>)> {
    spec::spec(pod).volumes.iter().flatten().filter_map(|volume| {
        let source = volume
            .empty_dir
            .as_ref()
            .filter(|source| source.medium.as_deref().is_none_or(str::is_empty))?;

        let limit = source
            .size_limit
            .as_ref()
            .and_then(|limit| u64::try_from(quantity::whole(&limit.0)?).ok());

        Some((volume, limit.filter(|limit| *limit > 0)))
    })
}

impl StorageMeter<'_> {
    /// What the pod uses, and upstream's message if that exceeds a limit.
    pub fn read(&self, pod: &Pod, observed: &RuntimePod) -> (PodStorageUsage, Option<StorageLimitExcess>) {
        let pod_dir = self.options.pod_dir(spec::uid(pod));
        let mut total = self.shared_files(&pod_dir, observed);
        let mut excess = None::<String>;

        for (volume, limit) in on_disk(pod) {
            let Some(path) = crate::volumes::path(&pod_dir, volume) else {
                continue;
            };

            let used = disk::count(&path, u64::MAX).unwrap_or_else(|(counted, error)| {
                // Otherwise, the levels below would be storage without a limit.
                if error.get_ref().is_some_and(|cause| cause.is::<TooDeep>()) {
                    excess = Some(format!(
                        "Usage of EmptyDir volume {:?} cannot be measured: {error}. ",
                        volume.name
                    ));
                }

                counted
            });

            total = total.plus(used);

            if let Some(limit) = limit.filter(|limit| used.bytes > *limit) {
                excess = Some(format!(
                    "Usage of EmptyDir volume {:?} exceeds the limit \"{}\". ",
                    volume.name,
                    shown(limit)
                ));
            }
        }

        let mut excess = excess.map(|message| (EvictionCause::VolumeLimit, message));

        let logs = self
            .options
            .pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod));

        let mut usage = PodStorageUsage::default();

        for (_, container) in spec::containers(pod) {
            let written = observed
                .latest(&container.name)
                .and_then(|latest| self.written.get(&latest.id));

            let messages = pod_dir.join("containers").join(&container.name);

            let used = size(&logs.join(&container.name))
                .plus(size(&messages))
                .plus(written.copied().unwrap_or_default());

            total = total.plus(used);
            usage.layers = usage.layers.plus(written.copied().unwrap_or_default());
            usage.containers.push((container.name.clone(), used.bytes));

            let limit = resources::whole(
                container.resources.as_ref().and_then(|own| own.limits.as_ref()),
                RESOURCE,
            );

            if let Some(limit) = limit.filter(|limit| used.bytes > *limit) {
                let name = &container.name;
                let limit = shown(limit);

                let message =
                    format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". ");

                excess.get_or_insert((EvictionCause::ContainerLimit, message));
            }
        }

        if let Some(limit) = limit(pod).filter(|limit| total.bytes > *limit) {
            let limit = shown(limit);

            let message =
                format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. ");

            excess.get_or_insert((EvictionCause::PodLimit, message));
        }

        (PodStorageUsage { total, ..usage }, excess)
    }

    /// /etc/hosts, /etc/resolv.conf and /etc/hostname, which all containers of the pod can write.
    fn shared_files(&self, pod_dir: &Path, observed: &RuntimePod) -> DiskUsage {
        let sandboxes = observed
            .sandboxes
            .iter()
            .filter_map(|sandbox| Some(self.sandboxes?.join(&sandbox.id)));

        let files = sandboxes.flat_map(|sandbox| ["resolv.conf", "hostname"].map(|name| sandbox.join(name)));

        files
            .chain([pod_dir.join("etc-hosts")])
            .map(|path| size(&path))
            .fold(DiskUsage::default(), DiskUsage::plus)
    }
}

fn size(path: &Path) -> DiskUsage {
    disk::count(path, u64::MAX).unwrap_or_else(|(counted, _)| counted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::observed::ObservedSandbox;
    use crate::tree::tests::nest;
    use json_tree::json;

    const SCRATCH: &str = "pods/u/volumes/kubernetes.io~empty-dir/scratch";

    /// The reason to evict a pod with a limit of 5 MiB, after a container has written below a directory of the node.
    fn excess(write: impl FnOnce(&Path)) -> Option<String> {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut options = AgentOptions::new("n", [10, 0, 0, 1].into());
        options.pods_dir = folder.path().to_owned();
        options.logs_dir = folder.path().join("logs");

        for directory in [SCRATCH, "pods/u/containers/c", "sandboxes/s"] {
            std::fs::create_dir_all(folder.path().join(directory)).expect("created");
        }

        let container = json!({"name": "c", "resources": {"limits": {"ephemeral-storage": "5Mi"}}});
        let spec = json!({"containers": [container], "volumes": [{"name": "scratch", "emptyDir": {}}]});

        let pod = json_tree::from_value(json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec}))
            .expect("a pod");

        let sandbox = ObservedSandbox {
            id: "s".into(),
            attempt: 0,
            ready: true,
            created: jiff::Timestamp::UNIX_EPOCH,
            ips: Vec::new(),
        };

        let observed = RuntimePod {
            sandboxes: vec![sandbox],
            ..RuntimePod::default()
        };

        write(folder.path());
        let sandboxes = folder.path().join("sandboxes");

        let meter = StorageMeter {
            options: &options,
            written: &BTreeMap::new(),
            sandboxes: Some(&sandboxes),
        };

        let excess = meter.read(&pod, &observed).1.map(|(_, message)| message);
        crate::tree::remove(folder.path()).expect("removed");
        excess
    }

    #[test]
    fn every_file_that_a_container_can_write_counts() {
        for file in [
            "pods/u/etc-hosts",
            "pods/u/containers/c/0",
            "sandboxes/s/resolv.conf",
            "sandboxes/s/hostname",
        ] {
            let with =
                |bytes| excess(|node| std::fs::write(node.join(file), vec![1; bytes]).expect("written"));

            assert_eq!(with(1 << 20), None, "{file}");

            assert!(
                with(6 << 20).is_some_and(|message| message.contains("5Mi")),
                "{file}"
            );
        }
    }

    #[test]
    fn deep_directories_hide_nothing() {
        let with =
            |levels, bytes| excess(|node| nest(&node.join(SCRATCH), levels, bytes)).unwrap_or_default();

        // The path of the file is longer than Linux accepts.
        assert_eq!(with(450, 1), "");
        assert!(with(450, 6 << 20).contains("exceeds the total limit"));
        assert!(with(600, 1).contains("nested more than 512 levels deep"));
    }

    #[test]
    fn layers_and_volumes_lie_on_different_disks() {
        let size = |bytes| DiskUsage { bytes, inodes: 1 };

        let usage = PodStorageUsage {
            total: size(10),
            layers: size(3),
            containers: Vec::new(),
        };

        assert_eq!(
            [(true, false), (false, true), (true, true)].map(|disks| usage.on(disks).bytes),
            [3, 7, 10]
        );
    }
}
