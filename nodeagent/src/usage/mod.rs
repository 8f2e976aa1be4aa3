//! Resource usage of the node, its pods and their containers, read from their cgroups (v1 and v2).
//!
//! [`cgroup`] reads the files of one cgroup and [`measure`] those of the whole node. The other files print the result:
//! [`cadvisor`] and [`resource`] as pages for Prometheus. The cost of a page grows with the number of containers and not with
//! the processes of the machine. [`sandboxed`] asks the runtime about the containers that no cgroup counts.
//!
//! Upstream: `pkg/kubelet/stats`.

pub mod cadvisor;
pub mod cgroup;
pub mod disk;
pub mod machine;
pub mod measure;
pub mod mounted;
pub mod network;
pub mod rates;
pub mod resource;
pub mod sandboxed;

/// The time between two readings for a client that waits for them.
const WINDOW_MIN: std::time::Duration = std::time::Duration::from_secs(1);

#[expect(clippy::cast_precision_loss, reason = "a metric has the precision of a float")]
fn whole(value: u64) -> f64 {
    value as f64
}

/// Cgroups in a temporary directory with the files of cgroup v2, for tests.
#[cfg(test)]
pub mod fixture {
    use std::sync::Arc;

    use json_tree::json;
    use k8s_openapi::api::core::v1::Pod;

    use crate::AgentOptions;
    use crate::cgroups::{CgroupDriver, Cgroups};
    use crate::host::facts::HostFacts;
    use crate::model::observed::{ObservedContainer, ObservedSandbox, RuntimeContainerState, RuntimePod};

    /// The directory, and the cgroups in it as the agent finds them.
    pub struct CgroupFixture {
        mount: tempfile::TempDir,
        pub cgroups: Cgroups,
    }

    impl CgroupFixture {
        pub fn new(driver: CgroupDriver) -> Self {
            let mount = tempfile::tempdir().expect("a temporary directory");
            std::fs::write(mount.path().join("cgroup.controllers"), "cpu memory pids").expect("written");
            let options = AgentOptions::new("n", [10, 0, 0, 1].into());
            let cgroups = Cgroups::below(mount.path(), HostFacts::default().cgroup_config(&options), driver);
            CgroupFixture { mount, cgroups }
        }

        /// Adds a cgroup that has used `cpu` microseconds and uses `memory` bytes, of which 100 are inactive.
        pub fn add(&self, path: &str, cpu: u64, memory: u64) {
            let folder = self.mount.path().join(path.trim_start_matches('/'));
            std::fs::create_dir_all(&folder).expect("created");
            let write = |name: &str, text: String| std::fs::write(folder.join(name), text).expect("written");

            write(
                "cpu.stat",
                format!("usage_usec {cpu}\nuser_usec 1\nsystem_usec 2\n"),
            );

            write("memory.current", format!("{memory}\n"));

            write(
                "memory.stat",
                "anon 300\nfile 200\ninactive_file 100\npgfault 7\npgmajfault 1\n".into(),
            );

            write("memory.max", "4096\n".into());

            write(
                "cpu.pressure",
                "some avg10=1.50 avg60=0.00 avg300=0.00 total=3\n".into(),
            );
        }
    }

    /// A pod `web` with the running container `a` and the ended container `b`. Its cgroup is `/kubepods/besteffort/podu`.
    pub fn pod() -> (Arc<Pod>, Arc<RuntimePod>) {
        let pod = json!({"metadata": {"name": "web", "namespace": "shop", "uid": "u"},
            "spec": {"containers": [{"name": "a"}, {"name": "b"}]}});

        let time = "2026-07-01T10:00:00Z".parse().expect("a time");

        let container = |name: &str, state| ObservedContainer {
            id: format!("id-{name}"),
            name: name.to_owned(),
            sandbox: "s".into(),
            attempt: 0,
            state,
            created: time,
            started: Some(time),
            finished: None,
            exit_code: 0,
            reason: String::new(),
            message: String::new(),
            image: "box:1".into(),
            spec_image: None,
            image_ref: String::new(),
            user: None,
            log_path: String::new(),
            has_recursive_mounts: false,
        };

        let sandbox = ObservedSandbox {
            id: "s".into(),
            attempt: 0,
            ready: true,
            created: time,
            ips: Vec::new(),
        };

        let containers = vec![
            container("a", RuntimeContainerState::Running),
            container("b", RuntimeContainerState::Exited),
        ];

        let pod = json_tree::from_value(pod).expect("a pod");

        (
            Arc::new(pod),
            Arc::new(RuntimePod {
                sandboxes: vec![sandbox],
                containers,
            }),
        )
    }
}
