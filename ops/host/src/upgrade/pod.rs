//! The pod of a Job of system-upgrade-controller, and its way to the host.

use std::fs::File;
use std::path::{Path, PathBuf};

use command::failure::{Failure, FailureCode, FailureContext};
use kontiki_cluster::kubeconfig::KubeconfigClient;
use nix::sched::{CloneFlags, setns, unshare};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// What the controller and the node agent tell the pod in its variables.
pub struct UpgradePod {
    /// The name of its node.
    pub node: String,
    /// The name of the Plan, which is in the namespace of the pod.
    pub plan: String,
    /// The controller's digest of the version for which it has created the Job.
    pub hash: String,
    /// The API, with the permissions of the pod's service account.
    pub api: KubeconfigClient,
}

impl UpgradePod {
    /// Reads the variables of this process.
    ///
    /// # Errors
    /// The process does not run in such a pod.
    pub fn read() -> Result<Self, Failure> {
        let node = variable("SYSTEM_UPGRADE_NODE_NAME")?;
        let plan = variable("SYSTEM_UPGRADE_PLAN_NAME")?;
        let hash = variable("SYSTEM_UPGRADE_PLAN_LATEST_HASH")?;

        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;

        let url = if host.contains(':') {
            format!("https://[{host}]:{port}")
        } else {
            format!("https://{host}:{port}")
        };

        let api = KubeconfigClient::with_service_account(&url, &in_container(Path::new(SERVICE_ACCOUNT)))?;

        Ok(Self {
            node,
            plan,
            hash,
            api,
        })
    }

    /// Does some work among the files of the host. The threads and programs that it starts see them too.
    ///
    /// # Errors
    /// The container is not privileged, or the work fails.
    pub fn on_host<T: Send>(&self, work: impl FnOnce() -> Result<T, Failure> + Send) -> Result<T, Failure> {
        let enter = || -> std::io::Result<()> {
            // A thread can only enter a mount namespace if it shares no working directory and root with others.
            unshare(CloneFlags::CLONE_FS)?;
            setns(File::open("/proc/1/ns/mnt")?, CloneFlags::CLONE_NEWNS)?;
            Ok(())
        };

        let entered = || {
            enter()
                .step("cannot reach the files of the host")
                .map_err(|failure| failure.fix("let the container of the Plan be privileged"))?;

            work()
        };

        std::thread::scope(|scope| scope.spawn(entered).join().expect("the thread does not panic"))
    }
}

/// The name of a file of the container that also works in [`UpgradePod::on_host`], because the main thread stays behind.
pub fn in_container(path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(below_root) => PathBuf::from(format!("/proc/{}/root", std::process::id())).join(below_root),
        Err(_) => PathBuf::from(format!("/proc/{}/cwd", std::process::id())).join(path),
    }
}

fn variable(name: &str) -> Result<String, Failure> {
    std::env::var(name).map_err(|_| {
        Failure::new(
            FailureCode::Usage,
            "this command runs only in a Job of system-upgrade-controller",
        )
        .why(format!("the variable {name} is not set"))
        .fix("to upgrade the hosts yourself, run `kontiki upgrade apply`")
    })
}
