//! The CNI folders of a host. The manifests of networks and service meshes write to the usual paths, so these lead to the
//! folders that the host's containerd reads.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use command::failure::{Failure, FailureContext};
use kontiki_host::containerd::plugin_folder;
use nix::mount::{MsFlags, mount};

use crate::layout::HostLayout;
use crate::settings::{LocalCni, LocalSettings};

/// The folder of the CNI plugins inside a host.
const PROGRAMS: &str = "/opt/cni/bin";

/// Must be called inside the host's namespaces, where changes of these folders stay.
///
/// # Errors
/// A folder cannot be created or mounted, and the cluster has no built-in network.
pub fn prepare(host: &HostLayout) -> Result<(), Failure> {
    let networks = share(&host.dir().join("cni/net.d"), "/etc/cni/net.d");
    let programs = plugin_folder().map_or(Ok(()), |programs| share(programs, PROGRAMS));

    let Err(failure) = networks.and(programs) else {
        return Ok(());
    };

    if LocalSettings::read(host.cluster())?.cni == LocalCni::None {
        return Err(failure);
    }

    tracing::warn!(
        error = failure.summary(),
        "other programs cannot add CNI plugins to this host"
    );

    Ok(())
}

/// The folder in which the host's containerd looks for plugins. Must be called inside the host's namespaces.
pub(crate) fn programs() -> &'static Path {
    let usual = Path::new(PROGRAMS);

    plugin_folder()
        .filter(|folder| !is_same(folder, usual))
        .unwrap_or(usual)
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |folder: &Path| {
        std::fs::metadata(folder)
            .ok()
            .map(|found| (found.dev(), found.ino()))
    };

    identity(one).is_some_and(|one| identity(other) == Some(one))
}

fn share(source: &Path, target: &str) -> Result<(), Failure> {
    let shared = || -> std::io::Result<()> {
        std::fs::create_dir_all(source)?;
        std::fs::create_dir_all(target)?;

        if !is_same(source, target.as_ref()) {
            mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        }

        Ok(())
    };

    shared().step(&format!("cannot prepare {target} for a CNI plugin"))
}
