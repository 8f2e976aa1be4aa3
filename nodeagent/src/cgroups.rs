//! The cgroups of pods.
//!
//! ```text
//! kubepods                  what pods may use of the node
//! ├── podUID                a Guaranteed pod, with its containers below
//! ├── burstable             weighs as much as the requests of its pods
//! │   └── podUID
//! └── besteffort            has the lowest weight
//!     └── podUID
//! ```
//!
//! The runtime creates a cgroup for each container below the pod's. This module creates the others. [`names`] computes
//! their paths, [`tree`] writes their files, and [`systemd`] asks systemd for slices if the runtime does the same.
//!
//! Upstream: `pkg/kubelet/cm`.

mod freezer;
mod names;
mod protection;
mod systemd;
mod tree;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::model::limits::CgroupLimits;
use crate::model::resources::{self, HostProperties, QosClass};
use crate::model::spec;
use crate::settings::ReservationPolicy;
pub use freezer::Freezer;
use names::CgroupNames;
use protection::ProtectedPods;
use tree::CgroupHierarchy;

/// The way in which cgroups are created. The runtime and the agent must use the same driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupDriver {
    /// The runtime and the agent write to the file system of cgroups.
    Cgroupfs,
    /// systemd creates slices and scopes on request.
    Systemd,
}

/// The settings and the capacity of the node, as far as its cgroups depend on them.
#[derive(Debug, Clone)]
pub struct CgroupConfig {
    /// The parent of all pods' cgroups. If empty, the agent creates no cgroups.
    pub root: String,
    /// Raises negative OOM scores to zero.
    pub restrict_oom_score_adj: bool,
    pub allocatable_cpu_millis: u64,
    pub memory_bytes: u64,
    /// The part of `memory_bytes` that pods may not use.
    pub reserved_memory_bytes: u64,
    /// Bytes of huge pages by the name of their resource.
    pub huge_pages: BTreeMap<String, u64>,
    /// Processes and threads that each pod may have.
    pub pod_pids_max: Option<i64>,
}

/// The cgroups of all pods of a node.
pub struct Cgroups {
    names: CgroupNames,
    tree: CgroupHierarchy,
    /// What all pods together may use.
    node: CgroupLimits,
    pod_pids_max: Option<i64>,
    host: HostProperties,
    /// Becomes ready when the cgroups above the pods exist.
    levels: OnceCell<()>,
    /// CPU requests of the Burstable pods in thousandths of a core, by uid.
    burstable: Mutex<BTreeMap<String, i128>>,
    protected: Mutex<ProtectedPods>,
}

impl Cgroups {
    /// Describes the cgroups of this host. Creates nothing yet.
    pub fn new(config: CgroupConfig, driver: CgroupDriver) -> Self {
        Self::below(Path::new("/sys/fs/cgroup"), config, driver)
    }

    pub(crate) fn below(mount: &Path, config: CgroupConfig, driver: CgroupDriver) -> Self {
        let tree = CgroupHierarchy::at(mount);
        let pages = config.huge_pages.iter().filter(|_| tree.has("hugetlb"));

        let huge_pages: BTreeMap<String, u64> = pages
            .filter_map(|(name, bytes)| Some((resources::page_size(name)?, *bytes)))
            .collect();

        let host = HostProperties {
            memory_bytes: config.memory_bytes,
            restrict_oom_score_adj: config.restrict_oom_score_adj,
            is_v2: tree.is_v2(),
            limits_swap: tree.limits_swap(),
            page_sizes: huge_pages.keys().cloned().collect(),
        };

        let node = CgroupLimits {
            cpu_shares: Some(resources::shares(config.allocatable_cpu_millis.into())),
            // The threshold for evictions is part of what pods may use: they are evicted before they reach the limit.
            memory: i64::try_from(config.memory_bytes.saturating_sub(config.reserved_memory_bytes)).ok(),
            pids: tree::pids_max(),
            cpu_quota: None,
            protection: None,
            huge_pages,
        };

        // The kernel refuses a limit that is far above its own.
        let pod_pids_max = config
            .pod_pids_max
            .map(|limit| limit.min(node.pids.unwrap_or(limit)));

        let names = CgroupNames {
            root: config.root,
            driver,
            is_cri_o: false,
        };

        Cgroups {
            names,
            tree,
            node,
            pod_pids_max,
            host,
            levels: OnceCell::new(),
            burstable: Mutex::default(),
            protected: Mutex::default(),
        }
    }

    /// Looks for the cgroups of containers where CRI-O creates them, if that is the runtime.
    #[must_use]
    pub fn with_cri_o(mut self, is_cri_o: bool) -> Self {
        self.names.is_cri_o = is_cri_o;
        self
    }

    /// Returns what the limits of containers depend on.
    pub fn host(&self) -> &HostProperties {
        &self.host
    }

    /// Returns the pod's cgroup in the form that the runtime expects; empty if the agent creates no cgroups.
    pub fn parent(&self, pod: &Pod) -> String {
        self.names.for_runtime(resources::qos(pod), spec::uid(pod))
    }

    /// Returns the path of the cgroup that contains all pods.
    pub fn all(&self) -> Option<String> {
        self.is_used().then(|| self.names.level(QosClass::Guaranteed))
    }

    /// Returns the path of a pod's cgroup.
    pub fn pod(&self, pod: &Pod) -> Option<String> {
        self.is_used()
            .then(|| self.names.pod(resources::qos(pod), spec::uid(pod)))
    }

    /// Returns the path of a container's cgroup below the mount point of each hierarchy.
    pub fn container(&self, pod: &Pod, id: &str) -> Option<String> {
        self.is_used()
            .then(|| self.names.container(resources::qos(pod), spec::uid(pod), id))
    }

    /// Returns the directory of a cgroup in the hierarchy of a controller, if it has one.
    pub fn directory(&self, controller: &str, path: &str) -> Option<PathBuf> {
        self.tree.directory(controller, path)
    }

    /// Returns the freezer of the pod with this uid, if the pod has a cgroup and the kernel has a freezer.
    pub fn freezer(&self, uid: &str) -> Option<Freezer> {
        let freezer = |class| {
            let directory = self.tree.directory("freezer", &self.names.pod(class, uid))?;

            Some(Freezer {
                directory,
                is_v2: self.host.is_v2,
            })
            .filter(|freezer| freezer.switch().0.exists())
        };

        QosClass::ALL
            .into_iter()
            .filter(|_| self.is_used())
            .find_map(freezer)
    }

    fn is_used(&self) -> bool {
        !self.names.root.is_empty()
    }

    /// Creates the pod's cgroup or updates its limits. `policy` is `None` without the gate MemoryQoS.
    pub async fn set(&self, pod: &Pod, policy: Option<ReservationPolicy>) -> io::Result<()> {
        if !self.is_used() {
            return Ok(());
        }

        if self.pod_pids_max.is_some() && !self.tree.has("pids") {
            return Err(io::Error::other(
                "cannot apply podPidsLimit: the host has no cgroup controller pids",
            ));
        }

        self.levels.get_or_try_init(|| self.create_levels()).await?;
        let class = resources::qos(pod);

        if class == QosClass::Burstable {
            let request = resources::totals(pod).cpu_request;

            self.weigh_burstable(|pods| pods.insert(spec::uid(pod).to_owned(), request))
                .await?;
        }

        let limits = CgroupLimits {
            pids: self.pod_pids_max,
            protection: self.protect(pod, policy).await?,
            ..resources::pod_limits(pod, &self.host.page_sizes)
        };

        self.apply(&self.names.pod(class, spec::uid(pod)), &limits).await
    }

    /// Creates the pod's cgroup if it is missing, and raises its limits where they are lower than the pod's.
    pub async fn raise(&self, pod: &Pod, policy: Option<ReservationPolicy>) -> io::Result<()> {
        let path = self.names.pod(resources::qos(pod), spec::uid(pod));

        if !self.is_used() || !self.tree.exists(&path) {
            return self.set(pod, policy).await;
        }

        let limits = self
            .tree
            .raised(&path, &resources::pod_limits(pod, &self.host.page_sizes));

        self.apply(&path, &limits).await
    }

    /// Returns the bytes of memory that a cgroup uses.
    pub fn used_memory(&self, path: &str) -> Option<u64> {
        let directory = self.tree.directory("memory", path)?;

        let file = if self.host.is_v2 {
            "memory.current"
        } else {
            "memory.usage_in_bytes"
        };

        std::fs::read_to_string(directory.join(file))
            .ok()?
            .trim()
            .parse()
            .ok()
    }

    /// Returns the bytes of memory that all containers of a pod use together.
    pub fn used_memory_of(&self, pod: &Pod) -> Option<u64> {
        self.used_memory(&self.pod(pod)?)
    }

    /// Removes the pod's cgroup. It remains if processes are left in it.
    pub async fn remove(&self, pod: &Pod) {
        if !self.is_used() {
            return;
        }

        // Only the uid is known of a pod whose object no longer exists, so its class is not.
        for class in QosClass::ALL {
            let path = self.names.pod(class, spec::uid(pod));

            if !self.tree.exists(&path) {
                continue;
            }

            if self.names.driver == CgroupDriver::Systemd
                && let Err(error) = systemd::stop(names::unit(&path)).await
            {
                tracing::debug!(%error, path, "failed to stop slice");
            }

            self.tree.remove(&path);
        }

        if let Err(error) = self.weigh_burstable(|pods| pods.remove(spec::uid(pod))).await {
            tracing::warn!(%error, "failed to update the weight of Burstable pods");
        }

        if let Err(error) = self.unprotect(pod).await {
            tracing::warn!(%error, "failed to update the protected memory of all pods");
        }
    }

    /// Removes the cgroups of all pods and those above them.
    pub async fn remove_all(&self) {
        let Some(root) = self.all() else { return };

        if self.names.driver == CgroupDriver::Systemd
            && let Err(error) = systemd::stop(names::unit(&root)).await
        {
            tracing::debug!(%error, root, "failed to stop slice");
        }

        self.tree.remove(&root);
    }

    /// Creates the cgroups above those of the pods.
    async fn create_levels(&self) -> io::Result<()> {
        let root = self.names.level(QosClass::Guaranteed);

        self.apply(
            &root,
            &CgroupLimits {
                cpu_shares: self.node.cpu_shares,
                ..CgroupLimits::default()
            },
        )
        .await?;

        // Pods that already use more than a reduced limit must not keep others from starting.
        let pages = CgroupLimits {
            huge_pages: self.node.huge_pages.clone(),
            ..CgroupLimits::default()
        };

        let others = CgroupLimits {
            huge_pages: BTreeMap::new(),
            ..self.node.clone()
        };

        for limited in [self.apply(&root, &others).await, self.tree.write(&root, &pages)] {
            if let Err(error) = limited {
                tracing::warn!(%error, "failed to limit the resources of all pods together");
            }
        }

        for class in [QosClass::Burstable, QosClass::BestEffort] {
            let lowest = CgroupLimits {
                cpu_shares: Some(resources::CPU_SHARES_MIN),
                ..CgroupLimits::default()
            };

            self.apply(&self.names.level(class), &lowest).await?;
        }

        Ok(())
    }

    /// Changes the set of Burstable pods, and makes their level weigh as much as their requests.
    async fn weigh_burstable<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<String, i128>) -> Option<T>,
    ) -> io::Result<()> {
        let sum = |pods: &BTreeMap<String, i128>| resources::shares(pods.values().sum());

        let (before, mut shares) = {
            let mut pods = self.burstable.lock();
            let before = sum(&pods);
            change(&mut pods);
            (before, sum(&pods))
        };

        if before == shares {
            return Ok(());
        }

        // Another pod may change the sum in the meantime. The last writer writes the newest sum.
        loop {
            let limits = CgroupLimits {
                cpu_shares: Some(shares),
                ..CgroupLimits::default()
            };

            self.apply(&self.names.level(QosClass::Burstable), &limits)
                .await?;

            let newest = sum(&self.burstable.lock());

            if newest == shares {
                return Ok(());
            }

            shares = newest;
        }
    }

    /// Creates a cgroup and its parents if they are missing, and sets its limits.
    async fn apply(&self, path: &str, limits: &CgroupLimits) -> io::Result<()> {
        let is_slice = self.names.driver == CgroupDriver::Systemd;

        let limits = if is_slice {
            &systemd::storable(limits)
        } else {
            limits
        };

        if is_slice {
            // systemd would overwrite limits that it does not know.
            systemd::set(names::unit(path), limits, self.host.is_v2).await?;
        }

        self.tree.create(path)?;
        self.tree.write(path, limits)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;
    use crate::AgentOptions;
    use crate::host::facts::HostFacts;

    /// Creates the cgroups of `pods` in an empty hierarchy, removes those whose name starts with `-`, and returns the files
    /// that `shown` selects, as `path value`.
    async fn files(version: u8, pods: &[(&str, Value)], shown: &str) -> Vec<String> {
        let mount = tempfile::tempdir().expect("a directory");

        if version == 2 {
            std::fs::write(mount.path().join("cgroup.controllers"), "cpu memory pids hugetlb")
                .expect("written");
        }

        for controller in ["cpu", "memory", "pids", "hugetlb"]
            .into_iter()
            .filter(|_| version == 1)
        {
            std::fs::create_dir(mount.path().join(controller)).expect("created");
            std::fs::write(mount.path().join(controller).join("cgroup.procs"), "").expect("written");
        }

        let mut options = AgentOptions::new("n", [10, 0, 0, 1].into());
        options.kubelet.pod_pids_limit = 100;
        let huge_pages = [("hugepages-2Mi".to_owned(), 128 << 20)].into();

        let facts = HostFacts {
            cpu_millis: 4000,
            memory_bytes: 1 << 30,
            huge_pages,
            ..HostFacts::default()
        };

        let cgroups = Cgroups::below(
            mount.path(),
            facts.cgroup_config(&options),
            CgroupDriver::Cgroupfs,
        );

        for (name, spec) in pods {
            let uid = name.trim_start_matches('-');
            let pod = json_tree::from_value(json!({"metadata": {"uid": uid}, "spec": spec}));
            let pod: Pod = pod.expect("a valid pod");

            match name.starts_with('-') {
                true => cgroups.remove(&pod).await,
                false => cgroups
                    .set(&pod, Some(ReservationPolicy::TieredReservation))
                    .await
                    .expect("created"),
            }
        }

        let mut found = Vec::new();
        collect(mount.path(), mount.path(), &mut found);
        found.retain(|line| line.contains(shown));
        found.sort();
        found
    }

    fn collect(mount: &Path, dir: &Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
            if entry.path().is_dir() {
                collect(mount, &entry.path(), found);
            } else {
                let path = entry.path();
                let name = path.strip_prefix(mount).expect("below it").display().to_string();

                found.push(format!(
                    "{name} {}",
                    std::fs::read_to_string(&path).expect("a file")
                ));
            }
        }
    }

    fn pod(resources: &Value) -> Value {
        json!({"containers": [{"name": "c", "resources": resources}]})
    }

    #[tokio::test]
    async fn pods_with_requests_outweigh_pods_without() {
        let half = pod(&json!({"requests": {"cpu": "500m"}}));

        let one =
            pod(&json!({"limits": {"cpu": "1", "memory": "1Mi"}, "requests": {"cpu": "1", "memory": "1Mi"}}));

        let pods = [
            ("a", half.clone()),
            ("b", half.clone()),
            ("c", one),
            ("d", pod(&json!({}))),
        ];

        let expected = [
            "cpu/kubepods/besteffort/cpu.shares 2",
            "cpu/kubepods/besteffort/podd/cpu.shares 2",
            "cpu/kubepods/burstable/cpu.shares 1024",
            "cpu/kubepods/burstable/poda/cpu.shares 512",
            "cpu/kubepods/burstable/podb/cpu.shares 512",
            "cpu/kubepods/cpu.shares 4096",
            "cpu/kubepods/podc/cpu.shares 1024",
        ];

        assert_eq!(files(1, &pods, "cpu.shares").await, expected);

        let expected = [
            "kubepods/besteffort/cpu.weight 1",
            "kubepods/besteffort/podd/cpu.weight 1",
            "kubepods/burstable/cpu.weight 39",
            "kubepods/burstable/poda/cpu.weight 20",
            "kubepods/burstable/podb/cpu.weight 20",
            "kubepods/cpu.weight 157",
            "kubepods/podc/cpu.weight 39",
        ];

        assert_eq!(files(2, &pods, "cpu.weight").await, expected);

        // The class of a removed pod may be unknown.
        let removed = [
            ("a", half.clone()),
            ("b", half),
            ("-a", json!({"containers": []})),
        ];

        let left = files(1, &removed, "burstable").await;

        assert!(
            left.contains(&"cpu/kubepods/burstable/cpu.shares 512".to_owned()),
            "{left:?}"
        );

        assert!(!left.iter().any(|line| line.contains("poda")), "{left:?}");
    }

    #[tokio::test]
    async fn cgroups_that_the_runtime_creates_beside_version_1_are_removed() {
        let mount = tempfile::tempdir().expect("a directory");

        for hierarchy in ["cpu", "unified"] {
            std::fs::create_dir(mount.path().join(hierarchy)).expect("created");
            std::fs::write(mount.path().join(hierarchy).join("cgroup.procs"), "").expect("written");
        }

        let pods = mount.path().join("unified/kubepods/besteffort");
        std::fs::create_dir_all(pods.join("poda/container")).expect("created");
        let options = AgentOptions::new("n", [10, 0, 0, 1].into());

        let cgroups = Cgroups::below(
            mount.path(),
            HostFacts::default().cgroup_config(&options),
            CgroupDriver::Cgroupfs,
        );

        let pod = json!({"metadata": {"uid": "a"}, "spec": pod(&json!({}))});
        let pod: Pod = json_tree::from_value(pod).expect("a valid pod");
        cgroups.set(&pod, None).await.expect("created");
        cgroups.remove(&pod).await;
        assert!(pods.exists());
        assert!(!pods.join("poda").exists());
    }

    #[tokio::test]
    async fn the_node_and_the_pods_have_limits() {
        let limited = pod(&json!({"limits": {"cpu": "250m", "memory": "64Mi"}}));
        let pods = [("a", limited)];
        let quotas = ["kubepods/poda/cpu.max 25000 100000"];
        assert_eq!(files(2, &pods, "cpu.max").await, quotas);

        let memory = [
            "kubepods/memory.max 1073741824",
            "kubepods/poda/memory.max 67108864",
        ];

        assert_eq!(files(2, &pods, "memory.max").await, memory);

        let memory = [
            "memory/kubepods/memory.limit_in_bytes 1073741824",
            "memory/kubepods/poda/memory.limit_in_bytes 67108864",
        ];

        assert_eq!(files(1, &pods, "memory.limit").await, memory);
        assert_eq!(files(1, &pods, "kubepods/pids.max").await.len(), 1);

        assert_eq!(
            files(2, &pods, "poda/pids.max").await,
            ["kubepods/poda/pids.max 100"]
        );
    }

    #[tokio::test]
    async fn the_levels_protect_as_much_memory_as_their_pods() {
        let burstable = pod(&json!({"requests": {"memory": "20"}}));

        let pods = [
            ("a", pod(&json!({"limits": {"cpu": "1", "memory": "100"}}))),
            ("b", burstable.clone()),
            ("c", burstable.clone()),
            ("-c", burstable),
        ];

        for (file, [of_pod, of_level, of_all, of_guaranteed]) in
            [("memory.min", [0, 0, 120, 100]), ("memory.low", [20, 20, 20, 0])]
        {
            let expected = [
                format!("kubepods/burstable/{file} {of_level}"),
                format!("kubepods/burstable/podb/{file} {of_pod}"),
                format!("kubepods/{file} {of_all}"),
                format!("kubepods/poda/{file} {of_guaranteed}"),
            ];

            assert_eq!(files(2, &pods, file).await, expected);
            assert_eq!(files(1, &pods, file).await, [""; 0]);
        }
    }

    /// Limits are hierarchical. With a limit of 0 for all pods, the first access to a huge page ended with SIGBUS.
    #[tokio::test]
    async fn all_pods_together_may_use_the_huge_pages_of_the_node() {
        let container =
            |name| json!({"name": name, "resources": {"limits": {"memory": "1Mi", "hugepages-2Mi": "4Mi"}}});

        let database = json!({"initContainers": [container("i")], "containers": [container("c")],
            "overhead": {"hugepages-2Mi": "2Mi"}});

        let pods = [("a", database), ("b", pod(&json!({})))];

        for (version, top, file) in [(1, "hugetlb/", "limit_in_bytes"), (2, "", "max")] {
            let expected = [
                ("besteffort/podb/", 0),
                ("burstable/poda/", 6 << 20),
                ("", 128 << 20),
            ]
            .map(|(cgroup, bytes)| format!("{top}kubepods/{cgroup}hugetlb.2MB.{file} {bytes}"));

            assert_eq!(files(version, &pods, "hugetlb.").await, expected);
        }
    }

    #[tokio::test]
    async fn no_pod_starts_if_its_processes_cannot_be_limited() {
        let mount = tempfile::tempdir().expect("a directory");
        std::fs::write(mount.path().join("cgroup.controllers"), "cpu memory").expect("written");
        let mut options = AgentOptions::new("n", [10, 0, 0, 1].into());
        options.kubelet.pod_pids_limit = 100;

        let cgroups = Cgroups::below(
            mount.path(),
            HostFacts::default().cgroup_config(&options),
            CgroupDriver::Cgroupfs,
        );

        let pod = json!({"metadata": {"uid": "a"}, "spec": pod(&json!({}))});

        let refused = cgroups
            .set(&json_tree::from_value(pod).expect("a valid pod"), None)
            .await;

        assert!(
            refused
                .expect_err("no controller")
                .to_string()
                .contains("podPidsLimit")
        );
    }
}
