//! Finds an existing local cluster for the commands for operators: its kubeconfig, and the data directories of its hosts.

use std::path::PathBuf;

use command::failure::{Failure, FailureCode};
use kontiki_cluster::kubeconfig::{KubeconfigClient, KubeconfigOverrides};

use crate::clusters::start;
use crate::clusters::{DEFAULT_NAME, about, all, existing, hosts, running};
use crate::layout::{ClusterLayout, HostLayout, LocalRole};
use crate::settings::LocalSettings;

/// A cluster that exists on this machine.
#[derive(Debug)]
pub struct ExistingCluster(ClusterLayout);

impl ExistingCluster {
    /// The cluster with this name.
    ///
    /// # Errors
    /// There is none.
    pub fn named(name: &str) -> Result<Self, Failure> {
        existing(name).map(Self)
    }

    /// The cluster of a command that names none: that with the default name, or the only one.
    ///
    /// # Errors
    /// Another cluster runs too, such as a copy, and may be the one that is meant.
    pub fn usual() -> Result<Option<Self>, Failure> {
        let mut clusters: Vec<Self> = all().unwrap_or_default().into_iter().map(Self).collect();
        clusters.retain(|cluster| cluster.kubeconfig().exists());

        if clusters.len() == 1 {
            return Ok(clusters.pop());
        }

        let (mut usual, mut others): (Vec<_>, Vec<_>) = clusters
            .into_iter()
            .partition(|cluster| cluster.name() == DEFAULT_NAME);

        others.retain(|cluster| cluster.running_server().is_some());

        match (usual.pop(), others.first()) {
            (Some(_), Some(other)) => Err(Failure::new(
                FailureCode::Usage,
                "cannot tell which cluster you mean",
            )
            .why(format!(
                "this machine has the local clusters {DEFAULT_NAME} and {}",
                other.name()
            ))
            .fix("add --local NAME")),
            (usual, _) => Ok(usual),
        }
    }

    /// The cluster that a kubeconfig leads to. Stopped clusters may have had the same port, but no two have one authority.
    pub fn behind(remote: &KubeconfigClient) -> Option<Self> {
        let port = remote
            .server()
            .strip_prefix("https://127.0.0.1:")?
            .parse::<u16>()
            .ok()?;

        let is_behind = |cluster: &ClusterLayout| {
            LocalSettings::read(cluster).is_ok_and(|settings| settings.selected_port == Some(port))
                && KubeconfigClient::read(&[cluster.kubeconfig()], KubeconfigOverrides::default())
                    .is_ok_and(|own| own.authority() == remote.authority())
        };

        all().ok()?.into_iter().find(is_behind).map(Self)
    }

    /// The name that `--name` takes.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The path of the kubeconfig that has the permissions of the administrator.
    pub fn kubeconfig(&self) -> PathBuf {
        self.0.kubeconfig()
    }

    /// Fails unless a server runs.
    ///
    /// # Errors
    /// The cluster is stopped.
    pub fn need_running(&self) -> Result<(), Failure> {
        self.running_server().map(drop).ok_or_else(|| {
            Failure::new(
                FailureCode::Unavailable,
                format!("no server of the local cluster {} runs", self.name()),
            )
            .fix(format!("start it: {}", start(self.name())))
        })
    }

    /// The data directory of a server that runs, which has the present keys and tokens; else that of the first one.
    pub fn server_dir(&self) -> PathBuf {
        self.running_server().unwrap_or_else(|| self.0.server()).dir()
    }

    /// The data directory of the first server.
    pub fn first_dir(&self) -> PathBuf {
        self.0.server().dir()
    }

    /// The name and the data directory of each host.
    pub fn host_dirs(&self) -> Vec<(String, PathBuf)> {
        hosts(&self.0)
            .into_iter()
            .map(|host| (host.name.clone(), host.dir()))
            .collect()
    }

    /// The command that starts a host, if it exists and does not run.
    pub fn restart_of(&self, host: &str) -> Option<String> {
        let host = self
            .0
            .named(host)
            .filter(|host| host.dir().exists() && running(host).is_none())?;

        Some(self.restart(&host.name))
    }

    /// The command that restarts a host.
    pub fn restart(&self, host: &str) -> String {
        about(&format!("restart {host}"), self.name())
    }

    /// The command that adds a host with a role.
    pub fn addition(&self, role: &str) -> String {
        about(&format!("node add --role {role}"), self.name())
    }

    /// The command that shows the log.
    pub fn logs(&self) -> String {
        about("logs", self.name())
    }

    fn running_server(&self) -> Option<HostLayout> {
        hosts(&self.0)
            .into_iter()
            .find(|host| host.role == LocalRole::Server && running(host).is_some())
    }
}
