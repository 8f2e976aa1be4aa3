//! The cluster for a client: `kontiki dev` with a data directory, so that it can be killed and started again at the
//! same address, or upstream's control plane.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use tests::cluster::{DevServer, kontiki};
use tests::upstream::{self, UpstreamControlPlane};

/// A running cluster.
pub(crate) enum Target {
    Kontiki(Kontiki),
    /// Upstream's control plane, to verify the checks.
    Upstream(UpstreamControlPlane),
}

/// `kontiki dev`, and the data with which it is started again.
pub(crate) struct Kontiki {
    /// `None` only between a kill and the next start.
    dev: Option<DevServer>,
    folder: tempfile::TempDir,
    port: String,
}

impl Target {
    /// Starts the cluster that `KONTIKI_CLIENTS_ON` names.
    pub(crate) fn start() -> Result<Self> {
        match std::env::var("KONTIKI_CLIENTS_ON").as_deref() {
            Ok("upstream") => {
                let binaries = upstream::folder()
                    .context("the variable UPSTREAM must name the folder of upstream's programs")?;

                Ok(Self::Upstream(UpstreamControlPlane::start(&binaries)?))
            }
            Ok("kontiki") | Err(_) => Ok(Self::Kontiki(Kontiki::start()?)),
            Ok(other) => bail!("KONTIKI_CLIENTS_ON must be kontiki or upstream, not {other:?}"),
        }
    }

    /// The kubeconfig of the administrator. It remains valid after restarts.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        match self {
            Self::Kontiki(kontiki) => kontiki.kubeconfig(),
            Self::Upstream(upstream) => upstream.kubeconfig.clone(),
        }
    }

    /// Whether the cluster can be killed and started again.
    pub(crate) fn restarts(&self) -> bool {
        matches!(self, Self::Kontiki(_))
    }

    /// Kills the server with SIGKILL and starts it again with the same data and address.
    pub(crate) fn restart(&mut self) -> Result<()> {
        match self {
            Self::Kontiki(kontiki) => kontiki.restart(),
            Self::Upstream(_) => bail!("upstream cannot be restarted by this test"),
        }
    }
}

impl Kontiki {
    fn start() -> Result<Self> {
        let mut kontiki = Self {
            dev: None,
            folder: tempfile::tempdir()?,
            port: "0".to_owned(),
        };

        kontiki.run()?;
        kontiki.port = port(&kontiki.kubeconfig())?;
        Ok(kontiki)
    }

    fn restart(&mut self) -> Result<()> {
        self.dev.take().context("it runs")?.kill()?;
        self.run()
    }

    fn kubeconfig(&self) -> PathBuf {
        self.folder.path().join("kubeconfig")
    }

    fn run(&mut self) -> Result<()> {
        let command = Command::new(kontiki()?);
        let folder = self.folder.path();

        self.dev = Some(DevServer::with_data(
            command,
            &folder.join("data"),
            folder,
            &["--port", &self.port],
        )?);

        Ok(())
    }
}

/// The port of the server in a kubeconfig.
fn port(kubeconfig: &Path) -> Result<String> {
    let text = std::fs::read_to_string(kubeconfig)?;

    let server = text
        .lines()
        .find_map(|line| line.trim().strip_prefix("server: "))
        .context("a server")?;

    let (_, port) = server.trim_matches('"').rsplit_once(':').context("a port")?;
    Ok(port.to_owned())
}
