//! The CNI folders of a host. The manifests of networks and service meshes write to the usual paths, so these lead to the
//! folders that the host's containerd reads.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use command::failure::{Failure, Step};
use nix::mount::{MsFlags, mount};

use crate::layout::Host;

/// The folder of the CNI plugins inside a host.
pub(crate) const PROGRAMS: &str = "/opt/cni/bin";

/// Must be called inside the host's namespaces, where changes of these folders stay.
///
/// # Errors
/// A folder cannot be created or mounted.
pub fn prepare(host: &Host) -> Result<(), Failure> {
    share(&host.dir().join("cni/net.d"), "/etc/cni/net.d")?;
    kontiki_host::containerd::plugin_folder().map_or(Ok(()), |programs| share(programs, PROGRAMS))
}

fn share(source: &Path, target: &str) -> Result<(), Failure> {
    let shared = || -> std::io::Result<()> {
        let identity = |folder: &Path| {
            std::fs::create_dir_all(folder)?;
            std::fs::metadata(folder).map(|found| (found.dev(), found.ino()))
        };
        if identity(source)? != identity(target.as_ref())? {
            mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        }
        Ok(())
    };
    shared().step(&format!("cannot prepare {target} for a CNI plugin"))
}
