//! Keeps NetworkManager and systemd-networkd away from the devices, routes and rules of the node. They would give the devices
//! other addresses, and networkd deletes what it has not created.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::fault::HostFault;
use super::files;
use crate::kernel::{feed, tool};

const RELOAD_MAX: Duration = Duration::from_secs(20);
const HEAD: &str = "# Written by Kontiki. `kontiki uninstall` removes this file.\n";
const PROXY_DEVICES: [&str; 1] = [crate::compile::ipvs::DEVICE];

/// The last two match the names that the plugins bridge and bandwidth give to the devices of pods.
const POD_DEVICES: [&str; 5] = [
    super::bridge::DEVICE,
    "kontiki-vxlan",
    "kontiki-wg",
    "veth????????",
    "bwp????????????",
];

struct NetworkDaemon {
    /// Exists once the manager has run.
    sign: &'static str,
    /// The file that names the devices, and the one about routes.
    files: &'static [&'static str],
    reload: &'static [&'static str],
}

const NETWORK_MANAGER: NetworkDaemon = NetworkDaemon {
    sign: "/run/NetworkManager",
    files: &["/etc/NetworkManager/conf.d/zz-kontiki.conf"],
    reload: &["nmcli", "general", "reload", "conf"],
};

const NETWORKD: NetworkDaemon = NetworkDaemon {
    sign: "/run/systemd/netif/state",
    files: &[
        "/etc/systemd/network/00-kontiki.network",
        "/etc/systemd/networkd.conf.d/kontiki.conf",
    ],
    reload: &["networkctl", "reload"],
};

/// Writes the settings for the managers that run. Without `connects_pods`, the node has only the device of IPVS.
pub(super) async fn keep_away(connects_pods: bool) -> Result<(), HostFault> {
    let devices: Vec<&str> = PROXY_DEVICES
        .into_iter()
        .chain(POD_DEVICES.into_iter().filter(|_| connects_pods))
        .collect();

    // The file is read last, and adds to the devices that the others name.
    let unmanaged = format!(
        "[keyfile]\nunmanaged-devices+=interface-name:{}\n",
        devices.join(";interface-name:")
    );

    let mut networkd = vec![format!(
        "[Match]\nName={}\n\n[Link]\nUnmanaged=yes\n",
        devices.join(" ")
    )];

    networkd.extend(
        connects_pods
            .then(|| "[Network]\nManageForeignRoutes=no\nManageForeignRoutingPolicyRules=no\n".to_owned()),
    );

    let written = NETWORK_MANAGER
        .configure(&[unmanaged])
        .await
        .and(NETWORKD.configure(&networkd).await);

    written.map_err(|error| {
        HostFault::new(
            error,
            format!("mark these devices as unmanaged yourself: {}", devices.join(" ")),
        )
        .fatal_if(false)
    })
}

/// Removes the settings.
pub(super) async fn remove() -> io::Result<()> {
    for manager in [NETWORK_MANAGER, NETWORKD] {
        let mut has_changed = false;

        for file in manager.files {
            has_changed |= files::remove(file)?;
        }

        if has_changed {
            manager.reload().await;
        }
    }

    // No package has this directory. It stays if other files are in it.
    let _ = Path::new(NETWORKD.files[1]).parent().map(std::fs::remove_dir);
    Ok(())
}

impl NetworkDaemon {
    async fn configure(&self, texts: &[String]) -> io::Result<()> {
        if !Path::new(self.sign).exists() {
            return Ok(());
        }

        let mut has_changed = false;

        for (file, text) in self.files.iter().zip(texts) {
            has_changed |= files::write(file, &format!("{HEAD}{text}"))?;
        }

        if has_changed {
            tracing::info!(
                file = self.files[0],
                "told the network manager to leave the devices of the node alone"
            );

            self.reload().await;
        }

        Ok(())
    }

    /// A manager that does not run reads the files when it starts.
    async fn reload(&self) {
        let mut command = tool(self.reload[0]);
        let reloaded = tokio::time::timeout(RELOAD_MAX, feed(command.args(&self.reload[1..]), "")).await;

        if let Err(error) = reloaded.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            tracing::warn!(%error, command = self.reload.join(" "), "cannot reload the network manager");
        }
    }
}
